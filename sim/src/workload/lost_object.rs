//! Reads all streams before and after the object store has lost an object. A reader must get all records, or an error that names the object.
//!
//! The history has none of these reads: its checkers allow no error that says that records are lost.

use std::time::Duration;

use braid_client::{Client, ConsumerOptions, Error, Position};
use bytes::Bytes;

use super::liveness::Answering;
use super::upkeep::{Failure, retry_until_done};
use crate::history::Recorder;

/// A consumer tries again after any error, also after this one.
const GIVE_UP_AFTER: Duration = Duration::from_secs(2);

/// The data of all readable records, sorted. `None` if they can't be read within `bound`, which it records.
pub async fn read_all(recorder: &Recorder, answering: &Answering, bound: Duration) -> Option<Vec<Bytes>> {
    let read = |client| async move { Ok(read_streams(&client).await?) };
    retry_until_done(recorder, answering, "a read of all streams", bound, read).await
}

/// Reads again after the loss of `key`. `expected` is what [`read_all`] has returned, and no record has expired since.
pub async fn read_despite_loss(
    recorder: &Recorder,
    answering: &Answering,
    bound: Duration,
    key: &str,
    expected: &[Bytes],
) {
    let read = |client| async move { check_read(&client, key, expected).await };
    retry_until_done(recorder, answering, &format!("a read without object {key}"), bound, read).await;
}

async fn check_read(client: &Client, key: &str, expected: &[Bytes]) -> Result<(), Failure> {
    match read_streams(client).await {
        Ok(found) if found == expected => Ok(()),
        Ok(found) => Err(format!("{} records differ from the earlier {}", found.len(), expected.len()).into()),
        Err(error) if error.to_string().contains(key) => {
            let is_reported = client.storage().await?.group_errors.values().any(|why| why.contains(key));
            if is_reported { Ok(()) } else { Err("the operator is not told of the loss".into()) }
        }
        Err(error) => Err(error.into()),
    }
}

async fn read_streams(client: &Client) -> Result<Vec<Bytes>, Error> {
    let mut records = Vec::new();
    for stream in client.list_streams().await? {
        let mut options = ConsumerOptions::default().until_tip(true);
        options.start = Position::TrimHorizon;
        options.give_up_after = Some(GIVE_UP_AFTER);
        let mut consumer = client.consumer(&stream.name, options).await?;
        while let Some(batch) = consumer.next().await {
            records.extend(batch?.records.iter().map(|record| record.data.clone()));
        }
    }
    records.sort();
    Ok(records)
}
