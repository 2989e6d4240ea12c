//! The log on a simulated disk.

mod check;
mod damage;
mod faults;
mod hollow;
mod model;
mod parts;
mod power_cut;
mod read_buffers;
mod readers;
mod readers_apart;
mod repair;
mod salvage;
mod start;
mod support;
