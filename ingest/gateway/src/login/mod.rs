//! Checks the user name and password of a CONNECT. The user name is a thing's name.
//!
//! Invariant: hashes take at most half of the cores, and no thread that serves connections.

mod attempts;

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use braid_devices::now_s;
use braid_devices::password::{PASSWORD_BYTES_MAX, PasswordHash};
use braid_devices::registry::Thing;
use braid_devices::topic::{check_name, thing_name};
use braid_env::random;
use ring::hmac;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::attempts::{Attempt, Attempts, Verdict};
use crate::gateway::Gateway;
use crate::principal::Credential;
use crate::refusal::Refusal;

pub struct Logins {
    attempts: Mutex<Attempts>,
    /// For the digests by which `attempts` knows passwords again.
    key: hmac::Key,
    /// Permits: one per hash or RSA key in progress.
    pub cores: Arc<Semaphore>,
}

impl Default for Logins {
    fn default() -> Logins {
        let mut key = [0; 32];
        random::fill(&mut key);
        let cores = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1));
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        Logins { attempts: Mutex::default(), key, cores: Arc::new(Semaphore::new(cores)) }
    }
}

/// `transport` is what the client has proved before its CONNECT. A certificate or a signature wins, because AWS's SDKs send
/// their version as the user name. An anonymous client stays so, unless it names a thing that has a password.
pub async fn credential(
    gateway: &Gateway,
    transport: Option<Credential>,
    user_name: Option<&str>,
    password: Option<&[u8]>,
    address: IpAddr,
) -> Result<Credential, Refusal> {
    let (None | Some(Credential::Anonymous { .. }), Some(user)) = (&transport, user_name) else {
        return transport.ok_or_else(|| Refusal::Denied("it needs a certificate, or a user name and password".into()));
    };
    let wrong = || Refusal::Denied(format!("the user name {user:.130?} or its password is wrong"));
    let user = &thing_name(user);
    let thing = if check_name(user).is_ok() { gateway.table().get::<Thing>(user).await? } else { None };
    let Some(hash) = thing.and_then(|thing| thing.document.password()) else { return transport.ok_or_else(wrong) };
    let password = password.filter(|password| password.len() <= PASSWORD_BYTES_MAX).ok_or_else(wrong)?;
    let id = hash.id();
    match verify(gateway, hash, password.to_vec(), address).await? {
        Verdict::Right => Ok(Credential::Password { thing: user.to_owned(), id }),
        Verdict::Wrong => Err(wrong()),
        Verdict::Throttled => Err(Refusal::Quota(format!("too many wrong passwords: {user} must wait a minute"))),
    }
}

async fn verify(gateway: &Gateway, hash: PasswordHash, password: Vec<u8>, address: IpAddr) -> Result<Verdict, Refusal> {
    let Logins { attempts, key, cores } = &gateway.logins;
    let digest = |bytes: &[u8]| *hmac::sign(key, bytes).as_ref().first_chunk().expect("it has 32 bytes");
    let account = digest(hash.id().as_bytes());
    let attempt = Attempt::new(account, digest(&[&account[..], &password].concat()), address);
    let recall = || attempts.lock().unwrap().recall(&attempt, now_s());
    if let Some(verdict) = recall() {
        return Ok(verdict);
    }
    let busy = |_| Refusal::Unavailable("too many passwords are waiting to be checked".into());
    let core = timeout(gateway.config.packet_timeout(), cores.clone().acquire_owned()).await.map_err(busy)?;
    // The attempts that were ahead in the queue may have settled it.
    if let Some(verdict) = recall() {
        return Ok(verdict);
    }
    let hashed = tokio::task::spawn_blocking(move || (hash.matches(&password), core)).await;
    let (is_right, _core) = hashed.map_err(|error| Refusal::Unavailable(error.to_string()))?;
    Ok(attempts.lock().unwrap().record(&attempt, is_right))
}
