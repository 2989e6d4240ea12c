//! Settles the sessions that no connection looks after: those of dead gateways, those with a delayed will, and standbys.
//!
//! Every gateway tries, and a conditional write decides. A false suspicion is safe: it disconnects the client.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use braid_devices::registry::GatewayReport;
use braid_devices::table::{TableError, Tag};
use braid_env::random;
use braid_env::time::wall_ms;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, warn};

use super::held::{Held, announce};
use super::saved::Saved;
use crate::bus::Bus;
use crate::bus::routes::{Route, Routes};
use crate::gateway::Gateway;
use crate::refusal::Refusal;

const ROUND: Duration = Duration::from_secs(1);
/// A gateway is dead if its report stays the same for this many rounds in a row. Rounds count only while this gateway can write
/// its own, so an outage of the cluster kills nobody.
const SILENT_ROUNDS: u32 = 12;
const OWN_SILENT_ROUNDS: u32 = 5;
const SESSIONS_AT_ONCE: usize = 64;

/// The routes of all saved sessions.
pub async fn load_routes(table: &braid_devices::table::Table, bus: &Bus) -> Result<Routes, TableError> {
    let mut routes = Routes::default();
    let visit = table.visit::<Saved, TableError>("", |page| {
        page.unreadable.iter().for_each(|session| warn!("{session}"));
        for session in page.readable {
            routes.apply(session.document.upgraded(&session.name, bus).route(&session.name));
        }
        Ok(())
    });
    visit.await.map(|()| routes)
}

pub async fn run(gateway: Arc<Gateway>) {
    let (mut silences, mut tasks, mut busy) = (HashMap::new(), JoinSet::new(), HashSet::new());
    loop {
        let next_round = Instant::now() + ROUND;
        gateway.pages.evict();
        let dead = Arc::new(find_dead(&gateway, &mut silences).await);
        let mut due = gateway.hub.routes().due(&dead, wall_ms());
        due.retain(|session| !busy.contains(session));
        // So that gateways seldom try the same one.
        due.sort_by_cached_key(|_| random::u64());
        loop {
            while tasks.len() < SESSIONS_AT_ONCE
                && let Some(session) = due.pop()
            {
                let (gateway, dead) = (gateway.clone(), dead.clone());
                busy.insert(session);
                tasks.spawn(async move { (session, reap(&gateway, session, &dead).await) });
            }
            let Ok(Some(Ok((session, result)))) = timeout_at(next_round, tasks.join_next()).await else { break };
            busy.remove(&session);
            result.unwrap_or_else(|refusal| debug!("a session is left to the next round: {refusal}"));
        }
        sleep_until(next_round).await;
    }
}

/// `silences`: each gateway's last report, and for how many rounds it has not changed.
async fn find_dead(gateway: &Gateway, silences: &mut HashMap<String, (Option<Tag>, u32)>) -> BTreeSet<String> {
    let mut earlier = std::mem::take(silences);
    let Ok(reports) = gateway.registry.list::<GatewayReport>().await else { return BTreeSet::new() };
    let is_healthy = earlier.get(&gateway.name).is_some_and(|(_, rounds)| *rounds < OWN_SILENT_ROUNDS);
    for name in BTreeSet::from_iter(gateway.hub.routes().holders().into_iter().chain([gateway.name.clone()])) {
        let tag = reports.iter().find(|report| report.name == name).map(|report| report.tag.clone());
        let same = earlier
            .remove(&name)
            .filter(|(last, _)| (*last == tag || tag.is_none()) && (is_healthy || name == gateway.name));
        silences.insert(name, (tag, same.map_or(0, |(_, rounds)| rounds + 1)));
    }
    let dead = silences.iter().filter(|(name, (_, rounds))| *rounds >= SILENT_ROUNDS && **name != gateway.name);
    dead.map(|(name, _)| name.clone()).collect()
}

async fn reap(gateway: &Arc<Gateway>, session: u64, dead: &BTreeSet<String>) -> Result<(), Refusal> {
    let known = gateway.hub.routes().get(session).cloned();
    let Some(known) = known.filter(|known| !known.name.is_empty()) else { return Ok(()) };
    let name = known.name.clone();
    let stored = gateway.table().get::<Saved>(&name).await?.map(|stored| stored.document.upgraded(&name, &gateway.bus));
    let Some(saved) = stored.filter(|saved| saved.id == session) else {
        return announce(gateway, vec![Route::tombstone(session, wall_ms())]).await;
    };
    let has_work = saved.will_due_ms().is_some_and(|due_ms| due_ms <= wall_ms()) || super::standby::is_standby(&name);
    if !saved.holder.as_ref().map_or(has_work, |holder| dead.contains(holder)) {
        // If the new holder dies before it announces the route, this gateway must know whose it was.
        let route = saved.route(&name);
        let route = if route.holder.is_some() { Route { holder: route.holder, ..known } } else { route };
        gateway.hub.routes().apply(route);
    } else {
        Held::take_and_settle(gateway.clone(), name, saved.link, false).await?;
    }
    Ok(())
}
