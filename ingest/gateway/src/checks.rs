//! Finds the rules that this gateway can't carry out, before a message does. Its report tells the `braid` command.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use braid_client::Reason;
use braid_devices::registry::Checked;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::gateway::Gateway;
use crate::refusal::shortened;
use crate::set_aside;
use crate::snapshot::Rights;

/// Nothing tells a gateway that its rights to streams have changed.
const CHECK_EVERY: Duration = Duration::from_secs(30);
const CHECKS_AT_ONCE: usize = 4;
/// Of each kind of problem. The report is one item of at most 64 KiB.
const PROBLEMS_MAX: usize = 20;

pub async fn check_forever(gateway: Arc<Gateway>) {
    let mut writable = HashMap::<String, Instant>::new();
    loop {
        let rights = gateway.snapshot.borrow().rights.clone();
        writable.retain(|_, checked| checked.elapsed() < CHECK_EVERY);
        let due = BTreeSet::from_iter(rights.streams.iter().filter(|stream| !writable.contains_key(*stream)).cloned());
        let check = |name: String| {
            let gateway = gateway.clone();
            async move { (write_refusal(&gateway, &name).await, name) }
        };
        let verdicts: Vec<_> = stream::iter(due).map(check).buffered(CHECKS_AT_ONCE).collect().await;
        let mut refused_streams = BTreeMap::new();
        for (refusal, name) in verdicts {
            match refusal {
                Some(why) if refused_streams.len() < PROBLEMS_MAX => drop(refused_streams.insert(name, why)),
                Some(_) => {}
                None => drop(writable.insert(name, Instant::now())),
            }
        }
        let unparsable = rights.unparsable.iter().map(|(name, rule)| (name.clone(), shortened(&rule.why)));
        let unparsable_rules = unparsable.take(PROBLEMS_MAX).collect();
        gateway.checked.send_replace(Checked { revision: rights.revision.clone(), unparsable_rules, refused_streams });
        next_change(&gateway, &rights).await;
    }
}

pub async fn drain_backlog_forever(gateway: Arc<Gateway>) {
    loop {
        let rights = gateway.snapshot.borrow().rights.clone();
        if let Err(refusal) = set_aside::drain_backlog(&gateway).await {
            debug!("the backlog is not drained: {refusal}");
        }
        next_change(&gateway, &rights).await;
    }
}

/// Returns after `CHECK_EVERY` at the latest.
async fn next_change(gateway: &Gateway, rights: &Arc<Rights>) {
    let mut snapshots = gateway.snapshot.subscribe();
    let _ = timeout(CHECK_EVERY, snapshots.wait_for(|snapshot| !Arc::ptr_eq(&snapshot.rights, rights))).await;
}

/// Why the gateway may not write a stream. It makes a producer's calls, but appends no record. A missing stream or an outage
/// is no refusal.
pub async fn write_refusal(gateway: &Gateway, stream: &str) -> Option<String> {
    let client = &gateway.registry.client;
    let (described, listed, appended) = tokio::join!(
        client.describe_stream(stream),
        client.list_shards(stream),
        client.append(stream, Vec::new(), None)
    );
    if let Some(producer) = described.as_ref().ok().and_then(|found| found.only_producer.as_ref()) {
        return Some(format!("it takes records only from the producer {producer}"));
    }
    let mut errors = [described.err(), listed.err(), appended.err()].into_iter().flatten();
    errors.find(|error| error.reason() == Some(Reason::PermissionDenied)).map(|error| shortened(&error.to_string()))
}
