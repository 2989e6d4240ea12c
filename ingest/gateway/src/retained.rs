//! Retained messages in the cluster's table, and the quota that keeps one thing from filling it with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_devices::now_s;
use braid_devices::retained::{KIND, Usage, cost, name};
use braid_devices::table::{Document, Write};
use braid_devices::topic::matches;
use braid_tables::BATCH_MAX;
use serde::{Deserialize, Serialize};

use crate::gateway::Gateway;
use crate::message::{Frame, Message};
use crate::refusal::Refusal;

/// With its properties and in base64, it must fit an item of 64 KiB.
const RETAINED_BYTES_MAX: usize = 32 << 10;
/// A recount reads all of a thing's messages.
const RECOUNT_EVERY_S: u64 = 10;

#[derive(Serialize, Deserialize)]
struct Retained {
    /// In base64.
    frame: String,
    expires_s: Option<u64>,
}

impl Document for Retained {
    const KIND: &'static str = KIND;

    fn expires_s(&self) -> Option<u64> {
        self.expires_s
    }
}

impl Retained {
    fn message(&self) -> Option<Arc<Message>> {
        match Frame::decode(&BASE64_STANDARD.decode(&self.frame).ok()?)? {
            Frame::Message(message) => Some(message),
            _ => None,
        }
    }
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
    if bytes > RETAINED_BYTES_MAX {
        return Err(Refusal::Quota(format!("a retained payload has at most {RETAINED_BYTES_MAX} bytes, not {bytes}")));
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
    let frame = BASE64_STANDARD.encode(Frame::Message(message.clone()).encode());
    let expires_s = message.properties.expires_ms.map(|ms| ms.div_ceil(1000));
    Ok(gateway.table().write([Write::put(&name(&message.topic), &Retained { frame, expires_s })]).await?)
}

/// Removes the retained message of this message's topic.
pub async fn remove(gateway: &Gateway, message: &Message) -> Result<(), Refusal> {
    gateway.table().write([Write::delete(KIND, &name(&message.topic))]).await?;
    let Some(thing) = &message.thing else { return Ok(()) };
    let release =
        |usage: Option<Usage>| (usage.and_then(|mut usage| usage.topics.remove(&message.topic).map(|_| usage)), ());
    Ok(gateway.table().update(thing, release).await?)
}

/// Counts a message against a thing's quota, before the message is written.
async fn reserve(gateway: &Gateway, thing: &str, message: &Message, is_will: bool) -> Result<(), Refusal> {
    let (quota, cost) = (gateway.config.retained_quota(), cost_of(message));
    let add = |usage: Option<Usage>| {
        let mut usage = usage.unwrap_or_default();
        if usage.topics.remove(&message.topic).is_some_and(|reserved| reserved >= cost) {
            return (None, Ok(()));
        }
        let is_exempt = is_will && usage.check(quota).is_ok();
        usage.topics.insert(message.topic.clone(), cost);
        match usage.check(quota) {
            Err(limit) if !is_exempt => (None, Err(limit)),
            _ => (Some(usage), Ok(())),
        }
    };
    let reserved = gateway.table().update(thing, add).await?;
    reserved.map_err(|limit| Refusal::Quota(format!("the retained messages of {thing} have reached their {limit}")))
}

/// Frees what has expired or shrunk, and what another client has replaced or removed.
async fn recount(gateway: &Gateway, thing: &str) -> Result<(), Refusal> {
    let table = gateway.table();
    let Some(old) = table.get::<Usage>(thing).await?.map(|stored| stored.document) else { return Ok(()) };
    if now_s() < old.recounted_s + RECOUNT_EVERY_S {
        return Ok(());
    }
    let mut costs = BTreeMap::new();
    for names in Vec::from_iter(old.topics.keys().map(|topic| name(topic))).chunks(BATCH_MAX) {
        for stored in table.get_many::<Retained>(names).await?.readable {
            let own = stored.document.message().filter(|message| message.thing.as_deref() == Some(thing));
            costs.extend(own.map(|message| (message.topic.clone(), cost_of(&message))));
        }
    }
    // What has changed meanwhile stays as it is.
    let correct = |usage: Option<Usage>| {
        let Some(mut usage) = usage else { return (None, ()) };
        usage.recounted_s = now_s();
        usage.topics.retain(|topic, cost| {
            if old.topics.get(topic) == Some(&*cost) {
                *cost = costs.get(topic).copied().unwrap_or(0);
            }
            *cost > 0
        });
        (Some(usage), ())
    };
    Ok(table.update(thing, correct).await?)
}

/// In the order of their names in the table.
pub async fn matching(gateway: &Gateway, filter: &str) -> Result<Vec<Arc<Message>>, Refusal> {
    if filter.starts_with("$aws/") {
        return Ok(Vec::new());
    }
    let name = if filter == "#" { String::new() } else { name(filter) };
    let prefix = name.split(['+', '#']).next().unwrap_or_default();
    // `a/b/#` also matches `a/b`.
    let prefix = if filter.ends_with("/#") { prefix.strip_suffix('/').unwrap_or(prefix) } else { prefix };
    let stored = gateway.table().list_each::<Retained>(prefix).await?.readable;
    let messages = stored.iter().filter_map(|stored| stored.document.message());
    Ok(messages.filter(|message| matches(filter, &message.topic)).collect())
}
