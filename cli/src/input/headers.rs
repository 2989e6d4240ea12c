//! Keeps `put` from storing lines under a CSV header that contradicts the stream's schema.
//!
//! Each line becomes a record of its own, so no reader could tell later which lines were under that header.

use std::time::Duration;

use braid_client::Client;
use braid_schema::{Declaration, Decoder, Target};
use tokio::sync::OnceCell;

use super::csv::DELIMITERS;
use super::{Item, malformed};
use crate::exit::Failure;

/// An outage must not hold up the records for long. They then go unchecked.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(2);

const HINT: &str = "Put the columns in the order of `braid schema show`, or the file into another stream.";

pub struct HeaderCheck<'a> {
    client: &'a Client,
    stream: &'a str,
    /// Fetched at the first line that could be a header. `None` without a schema that the caller may read.
    decoder: OnceCell<Option<Decoder>>,
}

impl<'a> HeaderCheck<'a> {
    pub fn new(client: &'a Client, stream: &'a str) -> HeaderCheck<'a> {
        HeaderCheck { client, stream, decoder: OnceCell::new() }
    }

    pub async fn check(&self, item: &Item) -> Result<(), Failure> {
        let starts_with_name = item.data.first().is_some_and(|byte| !byte.is_ascii_digit() && !b"{[".contains(byte));
        if !starts_with_name || !item.data.iter().any(|byte| DELIMITERS.contains(byte)) {
            return Ok(());
        }
        match self.decoder.get_or_init(|| self.fetch()).await {
            Some(decoder) => decoder.check_header(&item.data).map_err(|why| malformed(&item.label, why).hint(HINT)),
            None => Ok(()),
        }
    }

    async fn fetch(&self) -> Option<Decoder> {
        let schemas = self.client.schemas();
        let stored = tokio::time::timeout(SCHEMA_TIMEOUT, schemas.get(self.stream)).await.ok()?.ok()??;
        Decoder::new(&Declaration::parse(&stored.body).ok()?, Target::Json).ok()
    }
}
