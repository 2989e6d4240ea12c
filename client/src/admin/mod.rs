//! The admin calls: create, change and list streams, shards and the cluster itself.
//!
//! Each file has the calls of one noun, with their arguments and results. `wire.rs` converts them to messages, and
//! `caller` retries them. Deliberately not here: writing (`producer`) and reading (`consumer`).

pub(crate) mod access;
pub(crate) mod balancer;
pub(crate) mod cluster;
pub(crate) mod contents;
pub(crate) mod copies;
pub(crate) mod documents;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod keyed;
mod mirrors;
pub(crate) mod procedures;
pub(crate) mod resources;
pub(crate) mod roles;
pub(crate) mod shards;
pub(crate) mod storage;
pub(crate) mod streams;
pub(crate) mod verify;
pub(crate) mod workers;

use std::future::Future;

use crate::error::{Error, ErrorKind};

/// Shards or streams requested per page: the API's maximum.
const PAGE: u32 = 1_000;

/// Maximum number of pages in one listing: ten times the shards a stream can have. Without it, a server that repeats a
/// token would hold the call forever.
const PAGES_MAX: usize = 100;

/// Reads a listing to its end. `page` returns the items at a token and the next token, which is empty on the last page.
async fn all_pages<T, Fut>(call: &str, page: impl Fn(String) -> Fut) -> Result<Vec<T>, Error>
where
    Fut: Future<Output = Result<(Vec<T>, String), Error>>,
{
    let (mut all, mut token) = (Vec::new(), String::new());
    for _ in 0..PAGES_MAX {
        let (items, next) = page(token).await?;
        all.extend(items);
        if next.is_empty() {
            return Ok(all);
        }
        token = next;
    }
    Err(Error::new(ErrorKind::Internal, format!("{call} had no last page after {PAGES_MAX} pages")))
}
