//! An operator who makes backups while clients work and faults strike, and checks each of them.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_backup::{BackupError, Store, create, verify};
use braid_client::{Client, ClientOptions};
use braid_env::bucket::sim::SimBucket;
use braid_env::time::{self, Instant};

use super::{Dice, RETRY};
use crate::history::{Note, Ns, Recorder, ShardKey};

/// Makes a backup now and then until `until`, and notes what is in it. `now_ns`: the time of the history.
pub async fn back_up(recorder: &Recorder, endpoints: Vec<String>, seed: u64, now_ns: impl Fn() -> Ns, until: Instant) {
    let mut dice = Dice::of(seed);
    // The operator's own bucket has no faults.
    let bucket = SimBucket::default();
    let pause_us = dice.between(1_000_000, 8_000_000);
    loop {
        time::sleep(Duration::from_micros(dice.about(pause_us))).await;
        if Instant::now() >= until {
            return;
        }
        let Ok(client) = Client::connect(endpoints.clone(), ClientOptions::default()).await else { continue };
        let began_ns = now_ns();
        match one(recorder, &client, &bucket, until).await {
            Ok(Some(ends)) => recorder.note(Note::Backup { began_ns, holds: Ok(ends) }),
            Ok(None) => time::sleep(RETRY).await,
            Err(why) => recorder.note(Note::Backup { began_ns, holds: Err(why.to_string()) }),
        }
    }
}

/// The end of each shard's log in a new backup. `None` if none could be made.
async fn one(
    recorder: &Recorder,
    client: &Client,
    bucket: &SimBucket,
    until: Instant,
) -> Result<Option<BTreeMap<ShardKey, u64>>, BackupError> {
    let open = || Store::in_bucket(bucket.clone(), "s3://backups");
    let Ok(made) = time::timeout_at(until, create(client, open(), Some(2), |_, _, _| ())).await else {
        return Ok(None);
    };
    match made {
        Ok(_) => {}
        // No node served the call, or the log was trimmed too soon.
        Err(BackupError::Call(_) | BackupError::Refused(_)) => return Ok(None),
        // This includes `Diverged`: no simulated fault undoes a committed entry.
        Err(broken) => return Err(broken),
    }
    let store = open();
    let contents = verify(&store, &store.open(None).await?).await?;
    if !contents.erased.is_empty() {
        return Err(BackupError::Refused(format!("it lacks records of the streams {:?}", contents.erased)));
    }
    let ends = contents.shards.into_iter().map(|it| {
        let stream = recorder.intern(it.stream.as_str());
        (ShardKey { stream, index: it.shard.id.index, created_s: it.shard.created_s }, it.shard.next.0)
    });
    Ok(Some(ends.collect()))
}
