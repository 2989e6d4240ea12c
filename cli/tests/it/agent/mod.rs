//! `braid agent` with real nodes, real files and the real logrotate.

mod faults;
mod formats;
mod gaps;
mod generations;
mod host;
mod origin;
mod restore;
mod rotation;
