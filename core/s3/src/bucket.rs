//! The requests behind [`Bucket`]. Each object is one PUT, so a crash leaves no multipart upload that is billed but not listed.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::task::{Context, Poll, Waker};

use async_trait::async_trait;
use braid_env::bucket::{Bucket, IfExists, WHOLE, found};
use braid_env::task;
use bytes::Bytes;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::{ListResult, ObjectStore, ObjectStoreExt, PutMode, PutPayload};

use crate::{S3, explain};

/// Hashing a payload of this size takes at least a millisecond.
const LARGE_PAYLOAD_BYTES: usize = 1 << 20;

#[async_trait]
impl Bucket for S3 {
    async fn put(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()> {
        let mode = match if_exists {
            IfExists::Replace => PutMode::Overwrite,
            IfExists::Fail => PutMode::Create,
        };
        let client = self.client.clone();
        let key = self.key(key)?;
        let payload = PutPayload::from_iter(content);
        let is_large = payload.content_length() >= LARGE_PAYLOAD_BYTES;
        let put = async move { client.put_opts(&key, payload, mode.into()).await };
        let result = if is_large { begin_off_the_worker(put).await } else { put.await };
        result.map(drop).map_err(explain)
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let key = self.key(key)?;
        if range == WHOLE {
            return self.client.get(&key).await.map_err(explain)?.bytes().await.map_err(explain);
        }
        let start = range.start;
        match self.client.get_range(&key, range).await.map_err(explain) {
            // Servers differ in how they refuse a range beyond the end.
            Err(error) if error.kind() != ErrorKind::NotFound => {
                let is_shorter = self.client.head(&key).await.is_ok_and(|object| object.size <= start);
                if is_shorter { Ok(Bytes::new()) } else { Err(error) }
            }
            result => result,
        }
    }

    async fn exists(&self, key: &str) -> io::Result<bool> {
        let object = self.client.head(&self.key(key)?).await.map_err(explain);
        Ok(found(object)?.is_some())
    }

    async fn list(&self, folder: &str, prefix: &str) -> io::Result<Vec<String>> {
        let mut listing = Listing::new(self, folder, prefix, "");
        let mut names = Vec::new();
        while let Some(page) = listing.next_page().await? {
            names.extend(page);
        }
        names.sort_unstable();
        Ok(names)
    }

    async fn list_page(&self, folder: &str, after: &str) -> io::Result<Vec<String>> {
        let mut listing = Listing::new(self, folder, "", after);
        while let Some(page) = listing.next_page().await? {
            // A versioned bucket may return a page of nothing but delete markers.
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }

    async fn list_folders(&self, folder: &str) -> io::Result<Vec<String>> {
        let mut listing = Listing::new(self, folder, "", "");
        let mut names = Vec::new();
        while let Some(page) = listing.next_result().await? {
            names.extend(page.common_prefixes.iter().filter_map(|path| path.filename()).map(String::from));
        }
        names.sort_unstable();
        Ok(names)
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<bool> {
        if let Err(error) = self.client.copy(&self.key(from)?, &self.key(to)?).await {
            // Servers differ in their error for a missing source.
            let is_missing = matches!(self.exists(from).await, Ok(false));
            return if is_missing { Ok(false) } else { Err(explain(error)) };
        }
        self.delete(from).await?;
        Ok(true)
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        found(self.client.delete(&self.key(key)?).await.map_err(explain)).map(drop)
    }
}

/// Polls `request` for the first time on a thread of its own. It stays cancellable.
///
/// That poll hashes the whole payload for the signature. On a node's only worker thread, a few such hashes in a row delay its
/// answers to probes. The node then counts as badly connected, hands its leaderships over, and its uploads are lost.
async fn begin_off_the_worker<T: Send + 'static>(request: impl Future<Output = T> + Send + 'static) -> T {
    let mut request = Box::pin(request);
    let first_poll = move || {
        let poll = request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        (poll, request)
    };
    match task::blocking(first_poll).await {
        (Poll::Ready(output), _) => output,
        (Poll::Pending, request) => request.await,
    }
}

/// The server's pages of the names in one folder.
struct Listing<'a> {
    s3: &'a S3,
    /// How the keys in the folder begin.
    folder: String,
    prefix: &'a str,
    after: &'a str,
    /// The next request, or `None` after the last page.
    next: Option<PaginatedListOptions>,
}

impl<'a> Listing<'a> {
    fn new(s3: &'a S3, folder: &str, prefix: &'a str, after: &'a str) -> Listing<'a> {
        let folder = if folder.is_empty() { s3.base.clone() } else { format!("{}{folder}/", s3.base) };
        let offset = (!after.is_empty()).then(|| format!("{folder}{after}"));
        let first = PaginatedListOptions { offset, delimiter: Some("/".into()), ..PaginatedListOptions::default() };
        Listing { s3, folder, prefix, after, next: Some(first) }
    }

    async fn next_page(&mut self) -> io::Result<Option<Vec<String>>> {
        let Some(page) = self.next_result().await? else { return Ok(None) };
        let names = page.objects.iter().filter_map(|object| object.location.as_ref().strip_prefix(&self.folder));
        Ok(Some(names.filter(|name| *name > self.after).map(String::from).collect()))
    }

    async fn next_result(&mut self) -> io::Result<Option<ListResult>> {
        let Some(options) = self.next.take() else { return Ok(None) };
        let prefix = format!("{}{}", self.folder, self.prefix);
        let prefix = (!prefix.is_empty()).then_some(prefix.as_str());
        let page = self.s3.client.list_paginated(prefix, options.clone()).await.map_err(explain)?;
        if page.page_token.as_ref().is_some_and(|token| !token.is_empty()) {
            self.next = Some(PaginatedListOptions { page_token: page.page_token, ..options });
        }
        Ok(Some(page.result))
    }
}
