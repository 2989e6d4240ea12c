//! Page tokens: where a listing continues.
//!
//! ```text
//! version u8 = 1 | mac 16 | postcard (issued_ms, page)      as lower-case hexadecimal
//! ```
//! Invariant: a token that decodes was issued by this cluster at most five minutes ago. The same key signs iterators;
//! the MAC's prefix keeps the two apart.

use braid_stream::catalog::{ResourceKey, TokenKey};
use braid_stream::limits::ITERATOR_MS_MAX;
use data_encoding::HEXLOWER;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use crate::call::{Error, Reason};

const VERSION: u8 = 1;
const MAC: usize = 16;

/// Where a listing continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Page {
    /// In a list of streams.
    Streams {
        /// The last name on the previous page.
        after: String,
    },
    /// In a list of a stream's shards.
    Shards {
        /// The stream's id: deleting the stream makes the token invalid.
        stream: u32,
        /// The last shard index on the previous page.
        after: u32,
        /// The filter's kind, as a number.
        filter: i32,
        /// The filter's shard index, if it has one.
        filter_shard: u32,
        /// The filter's time, if it has one.
        filter_ms: u64,
    },
    /// In a list of a stream's registered consumers.
    Consumers {
        /// The stream's name.
        stream: String,
        /// The last name on the previous page.
        after: String,
    },
    /// In a list of resources.
    Resources {
        /// The last one on the previous page.
        after: ResourceKey,
    },
}

/// Why a page token is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageTokenError {
    /// Older than five minutes.
    #[error("page token expired: it is {age_ms} ms old, at most {ITERATOR_MS_MAX} are allowed")]
    Expired {
        /// The token's age.
        age_ms: u64,
    },
    /// Not issued by this cluster, or issued for another call.
    #[error("page token was not given out by this cluster for this call")]
    Invalid,
}

impl From<PageTokenError> for Error {
    fn from(error: PageTokenError) -> Error {
        match error {
            PageTokenError::Expired { .. } => Error::new(Reason::PageTokenExpired, error.to_string()),
            PageTokenError::Invalid => Error::new(Reason::PageTokenInvalid, error.to_string()).of_field("next_token"),
        }
    }
}

impl Page {
    /// The error for a token that was issued for another call.
    pub fn invalid() -> Error {
        PageTokenError::Invalid.into()
    }

    /// Encodes the token. It is opaque to clients.
    pub fn encode(&self, key: &TokenKey, now_ms: u64) -> String {
        let body = postcard::to_vec(&(now_ms, self)).expect("encoding into memory cannot fail");
        let mac = mac(key, &body).finalize().into_bytes();
        HEXLOWER.encode(&[&[VERSION], &mac[..MAC], &body].concat())
    }

    /// Decodes a token; checks its MAC and its age.
    pub fn decode(text: &str, key: &TokenKey, now_ms: u64) -> Result<Page, PageTokenError> {
        let bytes = HEXLOWER.decode(text.as_bytes()).map_err(|_| PageTokenError::Invalid)?;
        let Some((&VERSION, rest)) = bytes.split_first() else { return Err(PageTokenError::Invalid) };
        let Some((given, body)) = rest.split_at_checked(MAC) else { return Err(PageTokenError::Invalid) };
        mac(key, body).verify_truncated_left(given).map_err(|_| PageTokenError::Invalid)?;
        let (issued_ms, page): (u64, Page) = postcard::from_bytes(body).map_err(|_| PageTokenError::Invalid)?;
        let age_ms = now_ms.saturating_sub(issued_ms);
        if age_ms > ITERATOR_MS_MAX { Err(PageTokenError::Expired { age_ms }) } else { Ok(page) }
    }
}

fn mac(key: &TokenKey, body: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(&key.0).expect("hmac takes keys of any length");
    mac.update(b"braid page token\0");
    mac.update(body);
    mac
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: TokenKey = TokenKey([7; 32]);

    #[test]
    fn comes_back_until_it_is_five_minutes_old() {
        let page = Page::Shards { stream: 1, after: 999, filter: 4, filter_shard: 0, filter_ms: 0 };
        let text = page.encode(&KEY, 1_000);
        assert_eq!(Page::decode(&text, &KEY, 301_000), Ok(page));
        assert_eq!(Page::decode(&text, &KEY, 301_001), Err(PageTokenError::Expired { age_ms: 300_001 }));
    }

    #[test]
    fn anything_else_is_refused() {
        let text = Page::Streams { after: "a".into() }.encode(&KEY, 0);
        for n in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[n] = if changed[n] == b'0' { b'1' } else { b'0' };
            let changed = String::from_utf8(changed).unwrap();
            assert_eq!(Page::decode(&changed, &KEY, 0), Err(PageTokenError::Invalid), "{n}");
            assert_eq!(Page::decode(&text[..n], &KEY, 0), Err(PageTokenError::Invalid), "{n}");
        }
        assert_eq!(Page::decode(&text, &TokenKey([8; 32]), 0), Err(PageTokenError::Invalid));
        assert_eq!(Page::decode("ÄÖ", &KEY, 0), Err(PageTokenError::Invalid));
    }
}
