//! Retained messages in the cluster, and the quota that keeps one thing from filling it with them.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_devices::now_s;
use braid_devices::retained::{KIND, Usage, cost, name};
use braid_devices::table::{Document, Stored, TableError, Write};
use braid_devices::topic::matches;
use braid_table_client::BATCH_MAX;
use serde::{Deserialize, Serialize};

use crate::gateway::Gateway;
use crate::message::Message;
use crate::refusal::Refusal;

/// With its properties and in base64, it must fit a lease table's item of 64 KiB. The device store takes any payload.
const SINGLE_BYTES_MAX: usize = 32 << 10;
/// What a connection's new subscriptions may match. It waits in memory.
const MATCHING_BYTES_MAX: usize = 128 << 20;
/// A recount reads all of a thing's messages.
const RECOUNT_EVERY_S: u64 = 10;
/// A thing's connections conflict over its sum.
const ATTEMPTS_MAX: usize = 200;

#[derive(Serialize, Deserialize)]
struct Retained {
    /// In base64. Empty if it is the item's attachment.
    frame: String,
    expires_s: Option<u64>,
    #[serde(default)]
    stored_ms: Option<u64>,
}

impl Document for Retained {
    const KIND: &'static str = KIND;

    fn expires_s(&self) -> Option<u64> {
        self.expires_s
    }
}

fn decode(stored: &Stored<Retained>) -> Option<Arc<Message>> {
    Message::decode(&stored.attachment().or_else(|| BASE64_STANDARD.decode(&stored.document.frame).ok())?)
}

fn cost_of(message: &Message) -> u64 {
    cost(message.topic.len() + message.payload.len() + message.properties.bytes())
}

/// An empty payload removes the topic's retained message. A will may take a thing over its quota.
pub async fn store(gateway: &Gateway, message: &Arc<Message>, is_will: bool) -> Result<(), Refusal> {
    let bytes = message.payload.len();
    if bytes == 0 {
        return remove(gateway, message).await;
    }
    if bytes > SINGLE_BYTES_MAX && !gateway.bus.is_sharded() {
        return Err(Refusal::Quota(format!("a retained payload has at most {SINGLE_BYTES_MAX} bytes, not {bytes}")));
    }
    if let Some(thing) = &message.thing {
        match reserve(gateway, thing, message, is_will).await {
            Err(Refusal::Quota(_)) => {
                recount(gateway, thing).await?;
                reserve(gateway, thing, message, is_will).await?;
            }
            reserved => reserved?,
        }
    }
    let expires_s = message.properties.expires_ms.map(|ms| ms.div_ceil(1000));
    let put = |frame| {
        Write::put(&name(&message.topic), &Retained { frame, expires_s, stored_ms: Some(braid_env::time::wall_ms()) })
    };
    let frame = message.encode();
    let put = if gateway.bus.is_sharded() {
        put(String::new()).with_attachment(&frame)
    } else {
        put(BASE64_STANDARD.encode(frame))
    };
    Ok(gateway.table().write([put]).await?)
}

/// Removes the retained message of this message's topic.
pub async fn remove(gateway: &Gateway, message: &Message) -> Result<(), Refusal> {
    gateway.table().write([Write::delete(KIND, &name(&message.topic))]).await?;
    let Some(thing) = &message.thing else { return Ok(()) };
    set_cost(gateway, thing, &message.topic, |_, _| Ok(0)).await
}

/// Counts a message against a thing's quota, before the message is written.
async fn reserve(gateway: &Gateway, thing: &str, message: &Message, is_will: bool) -> Result<(), Refusal> {
    let (quota, cost) = (gateway.config.retained_quota(gateway.bus.is_sharded()), cost_of(message));
    let decide = |reserved, others: Usage| match others.plus(cost).check(quota) {
        _ if reserved >= cost => Ok(reserved),
        Err(limit) if !(is_will && others.check(quota).is_ok()) => {
            Err(Refusal::Quota(format!("the retained messages of {thing} have reached their {limit}")))
        }
        _ => Ok(cost),
    };
    set_cost(gateway, thing, &message.topic, decide).await
}

/// Changes a topic's cost and the thing's sum together. `decide` gets the old cost, and the usage of the other topics.
async fn set_cost(
    gateway: &Gateway,
    thing: &str,
    topic: &str,
    decide: impl Fn(u64, Usage) -> Result<u64, Refusal>,
) -> Result<(), Refusal> {
    let names = [format!("{thing}/"), format!("{thing}/{topic}")];
    for _ in 0..ATTEMPTS_MAX {
        let found = gateway.table().get_many::<Usage>(&names).await?;
        let [sum, own] = names.each_ref().map(|name| found.readable.iter().find(|stored| stored.name == *name));
        let old = own.map_or(0, |own| own.document.bytes);
        let others = sum.map(|sum| sum.document).unwrap_or_default().minus(old);
        let new = decide(old, others)?;
        if new == old {
            return Ok(());
        }
        // An unreadable item stays as it is, and a write would conflict with it for ever. A cost may stay too high, but not too low.
        if let Some(unreadable) = found.unreadable.first() {
            return if new < old { Ok(()) } else { Err(Refusal::Failed(unreadable.to_string())) };
        }
        let cost = if new > 0 {
            Write::put(&names[1], &Usage::default().plus(new))
        } else {
            Write::delete(Usage::KIND, &names[1])
        };
        let writes = [(Write::put(&names[0], &others.plus(new)), sum), (cost, own)];
        match gateway.table().write(writes.map(|(write, old)| write.if_still(old.map(|old| &old.tag)))).await {
            Err(TableError::Conflict) => tokio::time::sleep(Duration::from_millis(braid_env::random::below(50))).await,
            written => return Ok(written?),
        }
    }
    Err(TableError::Conflict.into())
}

/// Frees what has expired or shrunk, and what another client has replaced or removed.
async fn recount(gateway: &Gateway, thing: &str) -> Result<(), Refusal> {
    let (table, prefix) = (gateway.table(), format!("{thing}/"));
    let begin = |sum: Option<Usage>| {
        let due = sum.filter(|sum| sum.recounted_s + RECOUNT_EVERY_S <= now_s());
        (due.map(|sum| Usage { recounted_s: now_s(), ..sum }), due.is_some())
    };
    if !table.update(&prefix, begin).await? {
        return Ok(());
    }
    let mut costs = table.list_each::<Usage>(&prefix).await?.readable;
    costs.retain(|cost| cost.name != prefix);
    for costs in costs.chunks(BATCH_MAX) {
        let names = Vec::from_iter(costs.iter().map(|cost| name(&cost.name[prefix.len()..])));
        let messages = Vec::from_iter(table.get_many::<Retained>(&names).await?.readable.iter().filter_map(decode));
        for cost in costs {
            let (topic, counted) = (&cost.name[prefix.len()..], cost.document.bytes);
            let own = messages.iter().find(|message| message.topic == topic && message.thing.as_deref() == Some(thing));
            let actual = own.map_or(0, |message| cost_of(message));
            if actual != counted {
                // What has changed meanwhile stays as it is.
                set_cost(gateway, thing, topic, |now, _| Ok(if now == counted { actual } else { now })).await?;
            }
        }
    }
    Ok(())
}

pub fn check_total(bytes: usize) -> Result<(), Refusal> {
    let refusal = || Refusal::Quota(format!("it matches over {MATCHING_BYTES_MAX} bytes of retained messages"));
    if bytes > MATCHING_BYTES_MAX { Err(refusal()) } else { Ok(()) }
}

/// A message, and when it was retained. Gateways of the release 0c94f23 don't note that.
pub type Dated = (Arc<Message>, Option<u64>);

fn dated(stored: &Stored<Retained>) -> Option<Dated> {
    Some((decode(stored)?, stored.document.stored_ms))
}

pub async fn get(gateway: &Gateway, topic: &str) -> Result<Option<Dated>, Refusal> {
    Ok(gateway.table().get_many(&[name(topic)]).await?.readable.first().and_then(dated))
}

/// Also returns what the next page follows.
pub async fn page(
    gateway: &Gateway,
    after: Option<&str>,
    most: usize,
) -> Result<(Vec<Dated>, Option<String>), Refusal> {
    let page = gateway.table().page::<Retained>(after, most).await?;
    Ok((page.readable.iter().filter_map(dated).collect(), page.continues_after(most)))
}

/// In the order of their names in the table.
pub async fn matching(gateway: &Gateway, filter: &str) -> Result<Vec<Arc<Message>>, Refusal> {
    if filter.starts_with("$aws/") {
        return Ok(Vec::new());
    }
    let pattern = if filter == "#" { String::new() } else { name(filter) };
    if !filter.contains(['+', '#']) {
        return Ok(Vec::from_iter(get(gateway, filter).await?.map(|(message, _)| message)));
    }
    let prefix = pattern.split(['+', '#']).next().unwrap_or_default();
    // `a/b/#` also matches `a/b`.
    let is_parent = filter.ends_with("/#") && !filter.contains('+');
    let prefix = if is_parent { prefix.strip_suffix('/').unwrap_or(prefix) } else { prefix };
    let (mut messages, mut bytes) = (Vec::new(), 0);
    let visit = gateway.table().visit(prefix, |page| {
        for message in page.readable.iter().filter_map(decode).filter(|message| matches(filter, &message.topic)) {
            bytes += message.bytes();
            messages.push(message);
        }
        check_total(bytes)
    });
    visit.await?;
    messages.sort_by_cached_key(|message| name(&message.topic));
    Ok(messages)
}
