//! The `braid` program against real nodes. All modules are one test program, because each program takes long to link.

#![allow(clippy::disallowed_methods)] // real time, files and processes

mod agent;
mod backup;
mod chart;
mod check;
mod copies;
mod devices;
mod doctor;
mod exactly_once;
mod exit_codes;
mod firehose;
mod groups;
#[cfg(target_os = "linux")]
mod hardening;
mod kills;
mod operator;
mod pipeline;
mod procedures;
mod resources;
mod secured;
mod sql;
mod streams;
mod sums;
mod tls;
mod upgrade;
mod version;
mod workspace;
