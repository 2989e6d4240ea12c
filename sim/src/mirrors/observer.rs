//! Reads both sites as any consumer would, and hands what it sees to the ledger.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use braid_client::{Client, ConsumerOptions, Position, Record, ShardId};
use braid_env::time::{self, unix_ms};
use braid_mirror::Site;

use super::clients::GROUP;
use super::{Connections, Role, STREAM, Sites, retry};

/// Until the promotion begins.
pub async fn compare_regularly(sites: Arc<Sites>, clients: Connections) {
    loop {
        time::sleep(Duration::from_millis(1_500)).await;
        // A fault may keep a comparison from ending.
        let _ = time::timeout(Duration::from_secs(4), Box::pin(compare(&sites, &clients))).await;
    }
}

/// The mirror comes first: the source may only have grown since.
async fn compare(sites: &Sites, clients: &Connections) -> Option<()> {
    let groups = clients.mirror.consumer_groups(STREAM, Some(GROUP)).await.unwrap_or_default();
    let site = Site::new(&clients.mirror, STREAM);
    let described = site.describe().await.ok()?;
    let ends = site.ends(&described).await.ok()?;
    for position in groups.iter().flat_map(|group| &group.shards) {
        let end = ends.get(&position.shard.0);
        sites.ledger().check_position(position, end);
    }
    let mirrored = read(&clients.mirror, ConsumerOptions::default()).await.ok()?;
    let original = read(&clients.source, ConsumerOptions::default()).await.ok()?;
    let mut ledger = sites.ledger();
    ledger.note_read(&mirrored);
    ledger.note_read(&original);
    if !sites.is_promotion_begun.load(Ordering::Relaxed) && sites.plan.retention_ms.is_none() {
        ledger.check_prefix(&mirrored, &original);
    }
    Some(())
}

/// After all faults and writes.
pub async fn judge(sites: &Sites, clients: &Connections) {
    let source = retry(|| read(&clients.source, ConsumerOptions::default())).await;
    let mirror = retry(|| read(&clients.mirror, ConsumerOptions::default())).await;
    let plan = &sites.plan;
    {
        let mut ledger = sites.ledger();
        for records in [&source, &mirror] {
            ledger.note_read(records);
        }
        if plan.retention_ms.is_some() {
            return;
        } else if plan.is_forced {
            ledger.check_has_all(&mirror, Some(Role::Mirror));
            if sites.has_true_clocks {
                ledger.check_completeness(&mirror);
            }
        } else {
            ledger.check_has_all(&source, None);
            ledger.check_prefix(&mirror, &source);
        }
    }
    find_by_time(sites, &clients.mirror, &mirror).await;
}

/// A mirror's shards lag by different times, which its log and its objects must not confuse.
async fn find_by_time(sites: &Sites, client: &Client, records: &[Record]) {
    let mut rng = sites.rng("times");
    for _ in 0..4 {
        let Some(wanted) = rng.pick(records) else { return };
        let shard = wanted.sequence_number.shard_index;
        let options = || {
            let mut options = ConsumerOptions::default();
            options.positions.insert(ShardId(shard), Position::AtTimestamp(wanted.arrival));
            options.shards = Some(BTreeSet::from([ShardId(shard)]));
            options
        };
        let found = retry(|| read(client, options())).await;
        let is_first =
            |record: &&Record| record.sequence_number.shard_index == shard && record.arrival >= wanted.arrival;
        let [found, expected] =
            [found.first(), records.iter().find(is_first)].map(|record| Some(record?.sequence_number));
        if found != expected {
            let at_ms = unix_ms(wanted.arrival);
            sites
                .ledger()
                .report("mirror's times", format!("shard {shard} at {at_ms} begins with {found:?}, not {expected:?}"));
        }
    }
}

/// Parents come before their children.
async fn read(client: &Client, mut options: ConsumerOptions) -> Result<Vec<Record>, braid_client::Error> {
    options.start = Position::TrimHorizon;
    options.until_tip = true;
    let mut consumer = client.stream(STREAM).consumer(options).await?;
    let mut records = Vec::new();
    while let Some(page) = consumer.next().await {
        records.extend(page?.records);
    }
    Ok(records)
}
