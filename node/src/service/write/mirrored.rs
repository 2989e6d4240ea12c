//! Appends a [mirror](braid_stream::mirror)'s slices on their group's leader.
//!
//! The shards' limits don't apply: the source has applied them, and a backlog must drain faster than it grew.

use std::time::Duration;

use braid_env::time;
use braid_stream::batch::{Part, Terms};
use braid_stream::ids::{ShardId, StreamId};
use braid_stream::mirror::calls::MirroredSlice;
use braid_stream::record::Stored;
use braid_stream::slice::EncodedRecords;

use super::Writes;
use crate::call::{Error, Reason};
use crate::replication::{AppendOutcome, GroupHandle};

/// How long an append waits for this cluster's clock to reach its records' arrival times.
const CLOCK_WAIT: Duration = Duration::from_secs(1);

impl Writes {
    /// Succeeds if all slices are appended. After an error, some may be. Each has the index of its shard.
    pub async fn append_mirrored(
        &self,
        group: &GroupHandle,
        stream: StreamId,
        slices: &[(u32, MirroredSlice)],
        needs_key: bool,
    ) -> Result<(), Error> {
        if let Some(why) = self.space.full() {
            return Err(Error::disk_full(why));
        }
        let cipher = self.cipher(stream, group, &[]).await?;
        if needs_key && cipher.is_none() {
            return Err(Error::new(Reason::NotPossible, "the source is encrypted, and its mirror is not yet"));
        }
        let mut parts = Vec::with_capacity(slices.len());
        let mut terms = Vec::with_capacity(slices.len());
        for (index, slice) in slices {
            let shard = ShardId { stream, index: *index };
            let (records, slice_terms) = parse(slice)?;
            let before = parts.len();
            match &cipher {
                None => parts.push((shard, Part::Encoded(records))),
                Some(cipher) => {
                    let sealed = records.records().map(|record| Stored::Sealed(cipher.seal(shard, &record)));
                    parts.extend(sealed.map(|record| (shard, Part::Record(record))));
                }
            }
            terms.push((parts.len() - before, slice_terms));
        }

        let newest_ms = slices.iter().map(|(_, slice)| slice.arrival_ms).max().unwrap_or_default();
        if let Some(ahead_ms @ 1..) = newest_ms.checked_sub(self.cluster.now_ms()) {
            time::sleep(CLOCK_WAIT.min(Duration::from_millis(ahead_ms.saturating_add(1)))).await;
        }
        let is_compressed = self.cluster.in_catalog(|catalog| catalog.is_compressed(stream));
        let appended = group.append_parts(parts, terms, is_compressed).await;
        for outcome in appended.map_err(|error| self.cluster.not_proposed(group.id(), error))? {
            if let AppendOutcome::Refused(refused) = outcome {
                return Err(refused.into());
            }
        }
        Ok(())
    }
}

/// A slice comes from another cluster, and nothing of it may reach the log unchecked.
fn parse(slice: &MirroredSlice) -> Result<(EncodedRecords, Terms), Error> {
    let records = EncodedRecords::parse_received(slice.records.clone(), slice.plain_bytes);
    let records = records.map_err(|error| Error::invalid("slices", error.to_string()))?;
    let terms = Terms { next: Some(slice.first), numbered: slice.numbered.clone(), arrival_ms: Some(slice.arrival_ms) };
    if records.count() != slice.count || !terms.are_valid() {
        return Err(Error::invalid("slices", "a slice's count or numbers don't fit its records"));
    }
    Ok((records, terms))
}
