//! Who is signed in: each session is a random token in a cookie, and a client that holds the user's key.
//!
//! Invariant: a key stays in this process's memory, and never goes back to the browser. The cluster checks it on every
//! call, so a deleted key ends its sessions' rights at once.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use braid_client::{AccessKey, Client, ClientOptions, Reason};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::OnceCell;

use crate::error::{ApiError, Cause};

/// A shift on call.
const LIFETIME: Duration = Duration::from_secs(12 * 3_600);

/// Each holds a connection to every node. Beyond this limit, a new session evicts the least recently used one.
const SESSIONS_MAX: usize = 256;

const OPEN_CLUSTER: &str = "this cluster asks for no access keys, and other machines can reach the console: \
    secure the cluster, serve the console on loopback, or start it with --insecure";

pub struct Sessions {
    endpoints: Vec<String>,
    options: ClientOptions,
    /// Refuse to serve a cluster that admits everybody.
    requires_keys: bool,
    /// Browsers share cookies between ports, so two consoles on one host need different names.
    cookie_name: String,
    anonymous: OnceCell<Client>,
    table: Mutex<Table<Client>>,
}

/// The sessions by token. Generic, so that its tests need no cluster.
struct Table<T>(HashMap<String, Session<T>>);

struct Session<T> {
    client: T,
    started: Instant,
    used: Instant,
}

impl Sessions {
    pub fn new(endpoints: Vec<String>, options: ClientOptions, requires_keys: bool, port: u16) -> Sessions {
        let cookie_name = format!("braid-console-{port}");
        let table = Mutex::new(Table(HashMap::new()));
        Sessions { endpoints, options, requires_keys, cookie_name, anonymous: OnceCell::new(), table }
    }

    /// The client of the request's session. Without a session it has no key, which a secured cluster refuses.
    pub async fn client(&self, headers: &HeaderMap) -> Result<Client, ApiError> {
        let signed_in = self.token(headers).and_then(|token| self.lock().find(token, Instant::now()));
        match signed_in {
            Some(client) => Ok(client),
            None => self.anonymous().await,
        }
    }

    /// Checks the key with the cluster. Returns the `Set-Cookie` header of a new session.
    pub async fn sign_in(&self, key: AccessKey, headers: &HeaderMap) -> Result<String, ApiError> {
        // An open cluster accepts any key, which would prove nothing.
        match self.connect(None).await {
            Err(error) if error.cause() == Cause::Unauthenticated => {}
            Err(error) => return Err(error),
            Ok(_) => return Err(ApiError::new(Cause::Refused, "this cluster asks for no access key")),
        }
        let client = self.connect(Some(key)).await?;
        let mut random = [0; 32];
        SystemRandom::new().fill(&mut random).map_err(|_| ApiError::new(Cause::Internal, "no random numbers"))?;
        let token = BASE64_URL_SAFE_NO_PAD.encode(random);
        self.sign_out(headers);
        self.lock().insert(token.clone(), client, Instant::now());
        Ok(self.cookie(&token, LIFETIME, headers))
    }

    /// Ends the request's session. Returns the `Set-Cookie` header that removes its cookie.
    pub fn sign_out(&self, headers: &HeaderMap) -> String {
        if let Some(token) = self.token(headers) {
            self.lock().0.remove(token);
        }
        self.cookie("", Duration::ZERO, headers)
    }

    async fn anonymous(&self) -> Result<Client, ApiError> {
        if self.requires_keys {
            self.connect(None).await?;
            return Err(ApiError::new(Cause::Denied, OPEN_CLUSTER));
        }
        self.anonymous.get_or_try_init(|| self.connect(None)).await.cloned()
    }

    async fn connect(&self, key: Option<AccessKey>) -> Result<Client, ApiError> {
        let mut options = self.options.clone();
        options.key = key;
        Client::connect(self.endpoints.clone(), options).await.map_err(|error| match error.reason() {
            Some(Reason::NoLeader) => {
                ApiError::new(Cause::Unavailable, format!("a node answers, but waits for the other nodes: {error}"))
            }
            _ => error.into(),
        })
    }

    fn token<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        // Other programs on this host may have set cookies that are not ASCII.
        let lines = headers.get_all(header::COOKIE).into_iter();
        let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut cookies = cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='));
        cookies.find(|(name, _)| *name == self.cookie_name).map(|(_, token)| token)
    }

    fn cookie(&self, token: &str, lifetime: Duration, headers: &HeaderMap) -> String {
        // The guard has checked the origin. It also shows the TLS of a proxy.
        let has_tls = headers.get(header::ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
        let secure = if has_tls { "; Secure" } else { "" };
        format!(
            "{}={token}; Path=/api; Max-Age={}; HttpOnly; SameSite=Strict{secure}",
            self.cookie_name,
            lifetime.as_secs()
        )
    }

    fn lock(&self) -> MutexGuard<'_, Table<Client>> {
        self.table.lock().expect("nothing panics under this lock")
    }
}

impl<T: Clone> Table<T> {
    fn find(&mut self, token: &str, now: Instant) -> Option<T> {
        self.0.retain(|_, session| now - session.started < LIFETIME);
        let session = self.0.get_mut(token)?;
        session.used = now;
        Some(session.client.clone())
    }

    fn insert(&mut self, token: String, client: T, now: Instant) {
        if self.0.len() >= SESSIONS_MAX
            && let Some(idlest) = self.0.iter().min_by_key(|(_, session)| session.used).map(|(token, _)| token.clone())
        {
            self.0.remove(&idlest);
        }
        self.0.insert(token, Session { client, started: now, used: now });
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn use_does_not_prolong_a_session() {
        let (mut table, start) = (Table(HashMap::new()), Instant::now());
        table.insert("token".into(), "ann", start);
        assert_eq!(table.find("other", start), None);
        assert_eq!(table.find("token", start + LIFETIME - Duration::from_secs(1)), Some("ann"));
        assert_eq!(table.find("token", start + LIFETIME), None);
    }

    #[test]
    fn a_full_table_ends_the_idlest_session() {
        let (mut table, start) = (Table(HashMap::new()), Instant::now());
        for user in 0..SESSIONS_MAX {
            table.insert(user.to_string(), user, start + Duration::from_secs(user as u64));
        }
        let later = start + LIFETIME / 2;
        table.find("0", later);
        table.insert("new".into(), SESSIONS_MAX, later);
        assert_eq!(["0", "1", "new"].map(|token| table.find(token, later)), [Some(0), None, Some(SESSIONS_MAX)]);
    }

    #[test]
    fn the_token_is_found_among_other_cookies() {
        let sessions = Sessions::new(Vec::new(), ClientOptions::default(), false, 7080);
        let line = HeaderValue::from_bytes(b"name=J\xf6rg; braid-console-4579=other; braid-console-7080=own").unwrap();
        assert_eq!(sessions.token(&HeaderMap::from_iter([(header::COOKIE, line)])), Some("own"));
    }
}
