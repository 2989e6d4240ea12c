//! Appends records to one shard together: all of them, or none.
//!
//! Not here: the batching [`Producer`](super::Producer), whose records succeed or fail one by one.

use braid_proto::v1;
use braid_stream::SequenceNumber;

use super::record::{Ack, PutRecord};
use crate::caller::Repeat;
use crate::client::Client;
use crate::error::Error;
use crate::wire;

impl Client {
    /// Appends 1 to 500 records to one shard: all of them or none, in this order, with nothing in between. They must belong to
    /// the same shard, as records with one partition key do.
    ///
    /// With `after`, they are appended only if this is the shard's last record. If the shard has none yet, that is its
    /// [starting number](crate::Shard::starting_number). So of several programs that have read the same records, only one can go
    /// on from there:
    ///
    /// ```no_run
    /// # use braid_client::{Client, PutRecord, Reason, SequenceNumber};
    /// # async fn run(client: Client, last: SequenceNumber) -> Result<(), braid_client::Error> {
    /// match client.append("ledger", vec![PutRecord::new("alice", "-5"), PutRecord::new("alice", "+5")], Some(last)).await {
    ///     Ok(acks) => println!("the last record is {} now", acks[1].sequence_number),
    ///     Err(error) if error.reason() == Some(Reason::NotLast) && error.certainly_not_done() => {
    ///         println!("somebody was faster: read up to {:?}, and decide again", error.last_sequence_number());
    ///     }
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// Not cancel-safe: if it is dropped, the records may be in the stream, or may still get there.
    ///
    /// # Errors
    /// Refused: no such stream, the records belong to several shards, or the stream takes another producer's records only. Without
    /// `after`, also if the cluster's feature level is below 6. Unknown: all records may be there, or none.
    ///
    /// [`Reason::NotLast`](crate::Reason::NotLast): the shard has another last record, which
    /// [`last_sequence_number`](Error::last_sequence_number) names. If that is in another shard, there was a split or merge: first read
    /// the old shard, and all that lead to the new one, to their ends. If an answer is lost, this client asks again. It stores nothing
    /// twice, but may then find its own records: so `NotLast` is not [certain](Error::certainly_not_done) then.
    pub async fn append(
        &self,
        stream: &str,
        records: Vec<PutRecord>,
        after: Option<SequenceNumber>,
    ) -> Result<Vec<Ack>, Error> {
        if records.iter().any(|record| !record.metadata().is_empty()) {
            let takes_metadata = self.describe_stream(stream).await?.takes_metadata;
            records.iter().try_for_each(|record| record.check_metadata(takes_metadata))?;
        }
        let request = v1::PutRecordsRequest {
            stream_name: stream.to_owned(),
            records: records.iter().map(PutRecord::entry).collect(),
            after_sequence_number: after.map(|number| number.to_string()).unwrap_or_default(),
            // `after_sequence_number` implies it, and older nodes know only that field.
            all_or_nothing: after.is_none(),
            ..v1::PutRecordsRequest::default()
        };
        let repeat = if after.is_some() { Repeat::Idempotent } else { Repeat::Harmful };
        let call =
            self.caller.call(repeat, request, |mut node, request| async move { node.put_records(request).await });
        let places = call.await?.records;
        let acks = places.iter().map(|it| {
            let (shard, sequence_number) = wire::appended_at(it)?;
            Ok(Ack { shard, sequence_number })
        });
        acks.collect::<Result<_, wire::Unreadable>>().map_err(|e| e.in_answer_to("PutRecords").not_done(false))
    }
}
