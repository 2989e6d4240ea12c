//! The pages, embedded in the program.
//!
//! `dist/` is built from `web/` and committed, so that cargo needs no Node.js. `scripts/console lint` checks that it is current.

use std::io::Write;
use std::sync::OnceLock;

use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::error::{ApiError, Cause};

struct Asset {
    path: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
    gzipped: OnceLock<Vec<u8>>,
}

macro_rules! asset {
    ($file:literal, $content_type:literal) => {
        Asset {
            path: concat!("/", $file),
            content_type: concat!($content_type, "; charset=utf-8"),
            bytes: include_bytes!(concat!("../dist/", $file)),
            gzipped: OnceLock::new(),
        }
    };
}

static ASSETS: [Asset; 5] = [
    asset!("index.html", "text/html"),
    asset!("app.js", "text/javascript"),
    asset!("app.css", "text/css"),
    asset!("icon.svg", "image/svg+xml"),
    asset!("licenses.txt", "text/plain"),
];

pub async fn serve(uri: Uri, headers: HeaderMap) -> Response {
    // The browser routes between pages. Their paths have no dot, because names go into the query.
    let path = if uri.path().contains('.') { uri.path() } else { "/index.html" };
    let Some(asset) = ASSETS.iter().find(|asset| asset.path == path) else {
        return ApiError::new(Cause::NotFound, "there is no such file").into_response();
    };
    let etag = format!("W/\"{:08x}\"", crc32fast::hash(asset.bytes));
    let lists = |name, item: &str| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .is_some_and(|list| list.split(',').any(|one| one.trim() == item))
    };
    let common = [
        (header::CONTENT_TYPE, asset.content_type),
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "accept-encoding"),
        (header::ETAG, &etag),
    ];
    if lists(header::IF_NONE_MATCH, &etag) {
        (StatusCode::NOT_MODIFIED, common).into_response()
    } else if lists(header::ACCEPT_ENCODING, "gzip") {
        let gzipped = asset.gzipped.get_or_init(|| gzip(asset.bytes));
        (common, [(header::CONTENT_ENCODING, "gzip")], gzipped.as_slice()).into_response()
    } else {
        (common, asset.bytes).into_response()
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("a vector grows")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_assets_fit_into_300_kb_compressed() {
        let bytes: usize = ASSETS.iter().map(|asset| gzip(asset.bytes).len()).sum();
        assert!(bytes <= 300_000, "{bytes} bytes");
    }
}
