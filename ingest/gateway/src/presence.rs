//! What the cluster learns about who is there: when things were last seen, which are silent, and which gateways run.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_devices::registry::{GatewayReport, Thing, Watch};
use braid_devices::table::{Revision, Table, TableError, Tag, Write};
use braid_devices::{features, now_s};
use braid_env::time::wall_ms;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::access::Identity;
use crate::gateway::Gateway;
use crate::message::Message;
use crate::refusal::Refusal;
use crate::router::{self, Sender};

const ROUND: Duration = Duration::from_secs(1);
/// A thing's last seen costs a write, so it may be this much behind.
const SEEN_PRECISION_S: u64 = 60;
/// When a fleet connects, the writes wait longer, so that more things share a partition's transaction.
const SEEN_PAUSE_PER_THING: Duration = Duration::from_millis(50);
const SEEN_PAUSE_MAX: Duration = Duration::from_secs(15);
const REPORT_EVERY: Duration = Duration::from_secs(3);
const REPORT_VALID_S: u64 = 15;

/// For each thing: when it was last seen here, and the last such time that went to the registry.
#[derive(Default)]
pub struct LastSeen(Mutex<HashMap<String, (u64, u64)>>);

impl LastSeen {
    pub fn note(&self, thing: &str) {
        let mut things = self.0.lock().unwrap();
        match things.get_mut(thing) {
            Some((seen_s, _)) => *seen_s = now_s(),
            None => drop(things.insert(thing.to_owned(), (now_s(), 0))),
        }
    }

    /// Writes what has changed, if its last write was before this time. Returns the number of these things.
    async fn write_older(&self, table: &Table, before_s: u64) -> usize {
        let mut due = HashMap::new();
        self.0.lock().unwrap().retain(|thing, (seen_s, written_s)| {
            let (is_recent, has_changed) = (*written_s >= before_s, seen_s != written_s);
            if !is_recent && has_changed {
                due.insert(thing.clone(), *seen_s);
                *written_s = *seen_s;
            }
            is_recent || has_changed
        });
        if due.is_empty() {
            return 0;
        }
        let newer = |name: &str, thing: &Thing| {
            let seen_s = due.get(name).copied();
            (thing.seen_s < seen_s).then(|| Thing { seen_s, ..thing.clone() })
        };
        if let Err(error) = table.update_many(&Vec::from_iter(due.keys().cloned()), newer).await {
            debug!("the last seen of up to {} things is not stored: {error}", due.len());
        }
        due.len()
    }

    pub async fn write(&self, table: &Table) {
        self.write_older(table, u64::MAX).await;
    }
}

pub async fn record_last_seen(gateway: Arc<Gateway>) {
    loop {
        let things = gateway.last_seen.write_older(gateway.table(), now_s() - SEEN_PRECISION_S).await;
        sleep((SEEN_PAUSE_PER_THING * things as u32).clamp(ROUND, SEEN_PAUSE_MAX)).await;
    }
}

/// Tells `braid thing create` where to connect, `braid rule create` what it understands, and `braid doctor` what is wrong.
pub async fn report_self(gateway: &Gateway, mqtt_port: u16) -> std::convert::Infallible {
    let mut checks = gateway.checked.subscribe();
    loop {
        let connections = gateway.config.connections as usize - gateway.slots.available_permits();
        metrics::gauge!("braid_gateway_connections").set(connections as f64);
        let (host, fights) = (gateway.config.hosts[0].clone(), gateway.hub.fights());
        let (features, checked) = (Some(features::understood()), Some(checks.borrow_and_update().clone()));
        let expires_s = now_s() + REPORT_VALID_S;
        let report = GatewayReport {
            host,
            mqtt_port,
            connections,
            fights,
            expires_s,
            features,
            checked,
            lane: Some(gateway.bus.lane),
            files: gateway.config.files.as_ref().map(|files| files.location.clone()),
        };
        if let Err(error) = gateway.table().write([Write::put(&gateway.name, &report)]).await {
            debug!("the gateway's report is not stored: {error}");
        }
        let _ = timeout(REPORT_EVERY, checks.changed()).await;
    }
}

struct Watched {
    silent_after_s: u64,
    /// A new watch gives the thing its whole time.
    known_since_s: u64,
    /// The last message before the silence that is dealt with.
    settled: Option<Option<u64>>,
}

/// Every gateway hears of each watched thing's messages on the bus. A conditional write decides which gateway reports a silence.
pub async fn report_silence(gateway: Arc<Gateway>) {
    let (mut watched, mut loaded) = (HashMap::new(), None);
    loop {
        sleep(ROUND).await;
        if load_watches(&gateway, &mut watched, &mut loaded).await.is_err() {
            continue; // the refresh of the rules logs an outage
        }
        for (thing, watch) in &mut watched {
            let (heard_s, listening) = gateway.hub.heard(thing);
            let since_s = heard_s.unwrap_or(0).max(*listening.start()).max(watch.known_since_s);
            if since_s.saturating_add(watch.silent_after_s) >= *listening.end() || watch.settled == Some(heard_s) {
                continue;
            }
            match report(&gateway, thing, heard_s).await {
                Ok(()) => watch.settled = Some(heard_s),
                Err(error) => warn!("the silence of {thing} is not reported yet: {error}"),
            }
        }
    }
}

async fn load_watches(
    gateway: &Gateway,
    watched: &mut HashMap<String, Watched>,
    loaded: &mut Option<Option<Tag>>,
) -> Result<(), TableError> {
    let table = gateway.table();
    let revision = Some(table.revision(Revision::WATCHES).await?);
    if revision != *loaded {
        let watches = table.list_each::<Watch>("").await?.readable.into_iter().map(|watch| {
            let silent_after_s = watch.document.silent_after_s;
            let known = watched.remove(&watch.name).filter(|known| known.silent_after_s == silent_after_s);
            (watch.name, known.unwrap_or(Watched { silent_after_s, known_since_s: now_s(), settled: None }))
        });
        (*watched, *loaded) = (watches.collect(), revision);
        gateway.hub.watch(watched.keys().cloned().collect());
    }
    Ok(())
}

async fn report(gateway: &Arc<Gateway>, name: &str, heard_s: Option<u64>) -> Result<(), Refusal> {
    let table = gateway.table();
    let Some(thing) = table.get::<Thing>(name).await? else { return Ok(()) };
    let last_s = heard_s.or(thing.document.seen_s);
    let began_s = Some(last_s.unwrap_or(thing.document.created_s));
    let claim = |watch: Option<Watch>| {
        let unreported = watch.filter(|watch| watch.reported_s < began_s);
        (unreported.clone().map(|watch| Watch { reported_s: began_s, ..watch }), unreported)
    };
    let Some(unreported) = table.update(name, claim).await? else { return Ok(()) };
    let event = json!({
        "eventType": "silent",
        "thingName": name,
        "lastSeen": last_s.map(|last_s| last_s * 1000),
        "silentAfterSeconds": unreported.silent_after_s,
        "timestamp": wall_ms(),
    });
    let message = Message::new(format!("$braid/events/silent/{name}"), event.to_string());
    let emitted = router::emit(gateway, Identity::GATEWAY, message, Sender::Refusable).await;
    if emitted.is_err() {
        let release =
            |watch: Option<Watch>| (watch.map(|watch| Watch { reported_s: unreported.reported_s, ..watch }), ());
        table.update(name, release).await?;
    }
    emitted
}
