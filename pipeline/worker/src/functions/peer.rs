//! Keeps the machine's other users away from a function's events.
//!
//! The Runtime API has no authentication, runtimes take only a TCP address, and any local user can connect to
//! loopback. TCP has no `SO_PEERCRED`, but Linux lists the owner of each socket in `/proc/net`.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};

/// Java connects to IPv4 addresses from IPv6 sockets.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// A table is no snapshot: a read can miss a socket while others close.
const READS_MAX: usize = 3;
/// A socket that its owner has closed is listed as root's, so no other state counts.
const ESTABLISHED: &str = "01";

/// Accepts a connection from root or from `user`. Blocks. Other systems than Linux accept everybody.
pub fn authorize(client: SocketAddr, server: SocketAddr, user: u32) -> Result<(), String> {
    if !cfg!(target_os = "linux") {
        return Ok(());
    }
    let tables = TABLES.repeat(READS_MAX).into_iter().filter_map(|path| File::open(path).ok());
    authorize_by(tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok)), client, server, user)
}

fn authorize_by(
    mut sockets: impl Iterator<Item = String>,
    client: SocketAddr,
    server: SocketAddr,
    user: u32,
) -> Result<(), String> {
    let owner = sockets.find_map(|line| {
        let [_, local, remote, ESTABLISHED, _, _, _, owner, ..] = line.split_ascii_whitespace().collect::<Vec<_>>()[..]
        else {
            return None;
        };
        (address(local)? == client && address(remote)? == server).then(|| owner.parse::<u32>().ok())?
    });
    match owner {
        Some(owner) if owner == user || owner == 0 => Ok(()),
        Some(owner) => Err(format!("it comes from user {owner}, and the worker runs as user {user}")),
        None => Err(format!("{} does not show its user", TABLES[0])),
    }
}

/// An IPv4 address, perhaps mapped to IPv6. The kernel prints 32-bit words in the machine's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let ip = u128::from_str_radix(ip, 16).ok()?;
    let is_v4 = text.len() == "00000000:0000".len() || ip >> 32 == u128::from(0xffff_u32.to_be());
    is_v4.then_some((Ipv4Addr::from((ip as u32).to_ne_bytes()), u16::from_str_radix(port, 16).ok()?).into())
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    fn verdict(ip: &str, state: &str, owner: u32) -> Result<(), String> {
        let sockets = [
            "0: 0100007F:0050 0100007F:1000 01 0:0 0:0 0  1000 0 7".to_owned(),
            format!("1: {ip}:1000 {ip}:0050 {state} 0:0 0:0 0  {owner} 0 8"),
        ];
        authorize_by(sockets.into_iter(), (Ipv4Addr::LOCALHOST, 4096).into(), (Ipv4Addr::LOCALHOST, 80).into(), 1000)
    }

    #[test]
    fn only_root_and_the_workers_user_may_connect() {
        for ip in ["0100007F", "0000000000000000FFFF00000100007F"] {
            assert_eq!((verdict(ip, "01", 1000), verdict(ip, "01", 0)), (Ok(()), Ok(())));
            assert!(verdict(ip, "01", 1001).unwrap_err().contains("user 1001"));
            assert!(verdict(ip, "05", 0).is_err(), "a closed socket");
        }
        assert!(verdict("0200007F", "01", 1000).is_err(), "the same ports on another address");
    }
}
