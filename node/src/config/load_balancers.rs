//! The setting `load_balancer_names`, which `braid cluster init` also checks and writes.

use std::net::IpAddr;

use serde_json::Value;

use super::error::Mistake;

/// Names of load balancers in a certificate. Every handshake carries them.
const NAMES_MAX: usize = 16;

/// Checks the names of load balancers: each must be an IP address or a DNS name, without a scheme or port.
pub fn check_load_balancer_names(hosts: &[String]) -> Result<(), String> {
    if hosts.len() > NAMES_MAX {
        return Err(format!("{} names; the limit is {NAMES_MAX}", hosts.len()));
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len()) && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let is_host = |host: &str| host.parse::<IpAddr>().is_ok() || host.len() <= 253 && host.split('.').all(is_label);
    match hosts.iter().find(|host| !is_host(host)) {
        Some(host) => Err(format!("{host:?} is not a host name or IP address; give it without a scheme or port")),
        None => Ok(()),
    }
}

pub(super) fn parse(text: &str) -> Result<Value, Mistake> {
    if ["", "none"].contains(&text) {
        return Ok(Value::Array(Vec::new()));
    }
    let hosts: Vec<String> = text.split(',').map(|host| host.trim().into()).collect();
    check_load_balancer_names(&hosts).map_err(|_| Mistake::Value)?;
    Ok(hosts.into())
}
