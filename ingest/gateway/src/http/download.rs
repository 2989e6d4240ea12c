//! `GET /files/JOB/THING`: streams a job's file, or a range of it. The URL's signature is the only credential.

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use braid_devices::jobs::JobFile;
use braid_devices::now_s;
use braid_devices::topic::check_name;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::{Either, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::http::request::Parts;
use hyper::{Method, Request};
use tokio::time::timeout;
use tracing::warn;

use super::{HttpConnection, HttpError, header, query};
use crate::access::Way;
use crate::gateway::Gateway;
use crate::jobs::files::{self, Grant};
use crate::jobs::{self, Assignment};
use crate::refusal::Refusal;

/// A download holds one such read in memory, and briefly two.
const READ_BYTES: u64 = 512 << 10;
/// Small, so that a slow device shows progress.
const FRAME_BYTES: usize = 32 << 10;
const DOWNLOADS_MAX: usize = 512;
const DOWNLOADS_PER_THING: usize = 8;
/// In packet timeouts. A slow link takes long to drain the socket's buffer.
const STALL_TIMEOUTS: u32 = 6;

type Response = hyper::Response<Either<String, StreamBody<BoxStream<'static, Result<Frame<Bytes>, Refusal>>>>>;

/// Counts against the limits until it is dropped.
struct Download {
    connection: Arc<HttpConnection>,
    thing: String,
    file: JobFile,
    unread: Range<u64>,
    buffer: Bytes,
}

impl HttpConnection {
    pub(super) async fn route(self: Arc<Self>, request: Request<Incoming>) -> Response {
        let response = if request.uri().path().starts_with("/files/") {
            self.download(&request.into_parts().0).await
        } else {
            self.handle(request).await.map(|response| response.map(Either::Left))
        };
        response.unwrap_or_else(|error| error.into_response().map(Either::Left))
    }

    /// Returns when a download has begun, and has then stopped moving.
    pub(super) async fn download_stalled(&self) {
        let (mut frames, limit) = (self.frames_sent.subscribe(), self.gateway.config.packet_timeout() * STALL_TIMEOUTS);
        let _ = frames.wait_for(|frames| *frames > 0).await.map(drop);
        while timeout(limit, frames.changed()).await.is_ok() {}
    }

    async fn download(self: Arc<Self>, head: &Parts) -> Result<Response, HttpError> {
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err(HttpError::new(405, "a file takes GET and HEAD"));
        }
        {
            let mut quota = self.quota.lock().await;
            quota.wait().await;
            quota.charge(&self.gateway.config, 0);
        }
        let denied = || HttpError::new(403, "the URL is not valid, or no longer: describe the execution for a new one");
        let (thing, file) = authorize(&self.gateway, head, self.address).await?.ok_or_else(denied)?;
        let (size, tag) = (file.size, format!("\"{}\"", file.sha256.escape_default()));
        let wanted = header(head, "range").filter(|_| header(head, "if-range").is_none_or(|known| known == tag));
        let range = wanted.and_then(|wanted| parse_range(wanted, size));
        let mut response = hyper::Response::builder().header("accept-ranges", "bytes").header("etag", tag);
        if let Some(Range { start, end }) = range {
            if start >= end {
                let response = response.status(416).header("content-range", format!("bytes */{size}"));
                return Ok(response.body(Either::Left(String::new())).expect("valid headers"));
            }
            response = response.status(206).header("content-range", format!("bytes {start}-{}/{size}", end - 1));
        }
        let range = range.unwrap_or(0..size);
        let response = response
            .header("content-length", range.end - range.start)
            .header("content-type", "application/octet-stream")
            .header("x-content-type-options", "nosniff");
        let mut download = Download::new(self, thing, file, range)?;
        // Before the status is sent.
        download.fill().await?;
        let frames = stream::try_unfold(download, Download::next).inspect_err(|why| warn!("a download broke: {why}"));
        Ok(response.body(Either::Right(StreamBody::new(frames.boxed()))).expect("valid headers"))
    }
}

/// A URL is good until it expires, its execution ends, or a credential that it was made for is revoked.
async fn authorize(gateway: &Gateway, head: &Parts, address: IpAddr) -> Result<Option<(String, JobFile)>, Refusal> {
    let names = head.uri.path().strip_prefix("/files/").and_then(|rest| rest.split_once('/'));
    let names = names.filter(|(job, thing)| check_name(job).and(check_name(thing)).is_ok());
    let grant = query::<Grant>(head).ok().filter(|grant| grant.expires > now_s());
    let Some(((job, name), grant)) = names.zip(grant) else { return Ok(None) };
    let Some(thing) = gateway.table().thing(name).await?.map(|stored| stored.document) else { return Ok(None) };
    let found = jobs::find(gateway, name, &thing, job).await?;
    let Some(Assignment { job, .. }) = found.filter(|found| found.job.admits(found.execution.status)) else {
        return Ok(None);
    };
    let Some(file) = job.file.filter(|file| grant.is_signed(file, name, thing.id())) else { return Ok(None) };
    let rights = gateway.rights().await?;
    let mut valid = Vec::new();
    for principal in jobs::valid_principals(gateway, name, &thing, address).await? {
        if principal.allows(&rights, Way::Download, name) {
            valid.push(principal.credential.tag());
        }
    }
    let is_valid = grant.credentials.split('.').all(|tag| valid.iter().any(|known| known == tag));
    Ok(is_valid.then(|| (name.to_owned(), file)))
}

/// `None`: not one range of bytes, so the header is ignored (RFC 9110, 14.2). An empty result can't be satisfied.
fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    Some(match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", suffix) => size.saturating_sub(suffix.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(size),
    })
}

impl Download {
    fn new(connection: Arc<HttpConnection>, thing: String, file: JobFile, unread: Range<u64>) -> Result<Self, Refusal> {
        if let Some(files) = &connection.gateway.config.files {
            let mut downloads = files.downloads.lock().unwrap();
            if downloads.values().sum::<usize>() >= DOWNLOADS_MAX || downloads.get(&thing) >= Some(&DOWNLOADS_PER_THING)
            {
                return Err(Refusal::Quota("too many downloads are running; try again".into()));
            }
            *downloads.entry(thing.clone()).or_default() += 1;
        }
        Ok(Download { connection, thing, file, unread, buffer: Bytes::new() })
    }

    async fn fill(&mut self) -> Result<(), Refusal> {
        if self.buffer.is_empty() {
            let end = self.unread.end.min(self.unread.start.saturating_add(READ_BYTES));
            self.buffer = files::read(&self.connection.gateway, &self.file, self.unread.start..end).await?;
            self.unread.start = end;
        }
        Ok(())
    }

    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Download)>, Refusal> {
        self.fill().await?;
        self.connection.frames_sent.send_modify(|frames| *frames += 1);
        let frame = self.buffer.split_to(self.buffer.len().min(FRAME_BYTES));
        Ok((!frame.is_empty()).then(|| (Frame::data(frame), self)))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        if let Some(files) = &self.connection.gateway.config.files {
            files.downloads.lock().unwrap().retain(|thing, count| {
                *count -= usize::from(*thing == self.thing);
                *count > 0
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    #[test]
    fn no_range_ends_beyond_the_file() {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let pieces = ["", "-", "-", "0", "7", ",", " ", "é", "18446744073709551615"];
        for _ in 0..10_000 {
            let text = String::from_iter((0..4).map(|_| pieces[rng.random_range(0..pieces.len())]));
            assert!(super::parse_range(&format!("bytes={text}"), 50).is_none_or(|range| range.end <= 50), "{text}");
        }
    }
}
