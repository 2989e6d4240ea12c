//! Where a delivery writes files, in the one spelling that policies are compared with.
//!
//! Invariant: the key or path of every file that a worker publishes begins with the location's `start`. So this file decodes a
//! URL as workers do, and assumes that a prefix's expressions can become anything.

use percent_encoding::percent_decode_str;
use prost::Message;

use crate::kind::url;
use crate::{Delivery, Destination, Files, Kind, Spec, SpecError};

/// The files whose keys or paths begin with `start`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Location {
    /// `None`: the workers' file system, and `start` follows its root.
    pub bucket: Option<String>,
    /// Without a slash at its beginning.
    pub start: String,
}

impl Location {
    /// The location of a `file://` or `s3://` URL, followed by a prefix.
    pub fn parse(text: &str, prefix: &str) -> Result<Location, SpecError> {
        let url = url("url", text, &["s3", "file"])?;
        // Decoding comes first: `%2F` separates directories too.
        let path = percent_decode_str(url.path()).decode_utf8_lossy();
        let mut directories = Vec::new();
        for name in path.split('/') {
            match name {
                "" | "." => {}
                ".." => drop(directories.pop()),
                _ => directories.push(name),
            }
        }
        directories.push(prefix.split_once("!{").map_or(prefix, |(text, _)| text));
        Ok(Location { bucket: url.host_str().map(Into::into), start: directories.join("/") })
    }
}

impl Kind {
    /// Whether its specs are those of a [`Delivery`].
    pub fn writes_files(&self) -> bool {
        [Delivery::KIND, "channel"].contains(&self.name)
    }

    /// Where a complete spec writes files. Cheaper than `check`.
    pub fn locations(&self, spec: &[u8]) -> Result<Vec<Location>, SpecError> {
        if self.writes_files() { of_delivery(spec) } else { Ok(Vec::new()) }
    }
}

fn of_delivery(spec: &[u8]) -> Result<Vec<Location>, SpecError> {
    let delivery = Delivery::decode(spec).map_err(|error| SpecError::new("spec", error))?;
    let destination = match delivery.destination {
        Some(Destination::Files(files)) => Some(files),
        Some(
            Destination::Postgres(_) | Destination::OpenSearch(_) | Destination::Http(_) | Destination::RemoteStream(_),
        )
        | None => None,
    };
    let outputs = [destination, delivery.backup, delivery.error_files].into_iter().flatten();
    outputs.map(|files: Files| Location::parse(&files.url, files.prefix())).collect()
}
