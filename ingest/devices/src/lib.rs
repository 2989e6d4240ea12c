//! What gateways and the `braid` command share: the registry of things, and the rules, policies and shadows in it.
//!
//! `registry` is the entry. It stores documents through `table`, in a lease table and the device store (ADR 24, ADR 36).
//! `authority`, `certificate`, `own_ca`, `health`, `jobs`, `migration` and `set_aside` use the table too. All other modules are pure.

// Nothing here runs in the simulator.
#![allow(clippy::disallowed_methods)]

pub mod authority;
pub mod certificate;
pub mod credentials;
pub mod features;
pub mod health;
pub mod jobs;
pub mod lwm2m;
mod migration;
pub mod own_ca;
pub mod password;
pub mod policy;
pub mod registry;
pub mod retained;
mod rsa;
pub mod rule;
pub mod set_aside;
pub mod shadow;
pub mod sql;
pub mod table;
pub mod thing_id;
pub mod topic;
pub mod tunnel;
pub mod x509;

/// Unix time in seconds.
pub fn now_s() -> u64 {
    braid_env::time::wall_ms() / 1000
}

/// A random UUID.
pub fn new_uuid() -> String {
    let mut bytes = [0; 16];
    braid_env::random::fill(&mut bytes);
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    uuid_text(&data_encoding::HEXLOWER.encode(&bytes))
}

fn uuid_text(hex: &str) -> String {
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}
