//! A delivery's destination as one URL.

use crate::{Delivery, Destination, Files, Http, OpenSearch, Postgres, RemoteStream, SpecError};

impl Delivery {
    /// Changes the destination's address, and keeps its other settings.
    pub fn set_url(&mut self, url: &str) -> Result<(), SpecError> {
        match (&mut self.destination, parse(url)?) {
            (none @ None, new) => *none = Some(new),
            (Some(Destination::Files(old)), Destination::Files(new)) => old.url = new.url,
            (Some(Destination::Postgres(old)), Destination::Postgres(new)) => old.url = new.url,
            (Some(Destination::OpenSearch(old)), Destination::OpenSearch(new)) => {
                (old.url, old.index) = (new.url, new.index)
            }
            (Some(Destination::Http(old)), Destination::Http(new)) => old.url = new.url,
            (Some(Destination::RemoteStream(old)), Destination::RemoteStream(new)) => {
                old.cluster.get_or_insert_default().endpoints = new.cluster.unwrap_or_default().endpoints;
                old.stream = new.stream;
            }
            _ => {
                return Err(SpecError::new("url", "the type of destination can't be changed: create another delivery"));
            }
        }
        Ok(())
    }
}

/// The errors don't repeat the URL, which may hold a password.
fn parse(text: &str) -> Result<Destination, SpecError> {
    let url = text.to_owned();
    Ok(match text.split_once("://").unwrap_or_default() {
        ("file" | "s3", _) => Destination::Files(Files { url, ..Default::default() }),
        ("postgres" | "postgresql", _) => Destination::Postgres(Postgres { url, ..Default::default() }),
        ("http" | "https", _) => Destination::Http(Http { url, ..Default::default() }),
        (scheme @ ("opensearch+http" | "opensearch+https"), rest) => {
            let no_index = || SpecError::new("url", format!("names no index: {scheme}://HOST:PORT/INDEX"));
            let (server, index) = rest.trim_end_matches('/').rsplit_once('/').ok_or_else(no_index)?;
            let url = format!("{}://{server}", scheme.trim_start_matches("opensearch+"));
            Destination::OpenSearch(OpenSearch { url, index: index.to_owned(), ..Default::default() })
        }
        ("braid+http", rest) => Destination::RemoteStream(RemoteStream::parse("http", rest)?),
        ("braid+https", rest) => Destination::RemoteStream(RemoteStream::parse("https", rest)?),
        _ => {
            let schemes = "file://, s3://, postgres://, braid+http(s)://, opensearch+http(s):// or http(s)://";
            return Err(SpecError::new("url", format!("must begin with {schemes}")));
        }
    })
}
