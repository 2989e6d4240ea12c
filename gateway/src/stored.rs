//! Shadows and retained messages in the cluster's table, and the quota that keeps one thing from filling it.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_devices::now_s;
use braid_devices::registry::{Owned, Thing};
use braid_devices::shadow::{Operation, Request, Response, Shadow};
use braid_devices::table::{Document, Write};
use braid_devices::topic::matches;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

use crate::gateway::Gateway;
use crate::message::{Frame, Message};
use crate::refusal::Refusal;

/// With its properties and in base64, it must fit an item of 64 KiB.
const RETAINED_BYTES_MAX: usize = 32 << 10;

#[derive(Serialize, Deserialize)]
struct Retained {
    /// In base64.
    frame: String,
    expires_s: Option<u64>,
}

impl Document for Retained {
    const KIND: &'static str = "retained";

    fn expires_s(&self) -> Option<u64> {
        self.expires_s
    }
}

/// Begins with the second level, so that a device's `+/NAME/#` reads only its own.
fn retained_name(topic: &str) -> String {
    format!("{}/{topic}", topic.split('/').nth(1).unwrap_or_default())
}

/// An empty payload removes the topic's retained message.
pub async fn retain(gateway: &Gateway, message: &Arc<Message>) -> Result<(), Refusal> {
    let (name, bytes) = (retained_name(&message.topic), message.payload.len());
    if bytes == 0 {
        return Ok(gateway.table().write([Write::delete(Retained::KIND, &name)]).await?);
    }
    if bytes > RETAINED_BYTES_MAX {
        return Err(Refusal::Quota(format!("a retained payload has at most {RETAINED_BYTES_MAX} bytes, not {bytes}")));
    }
    if let Some(thing) = &message.thing {
        reserve::<Retained>(gateway, thing, &name).await?;
    }
    let frame = BASE64_STANDARD.encode(Frame::Message(message.clone()).encode());
    let expires_s = message.properties.expires_ms.map(|ms| ms.div_ceil(1000));
    Ok(gateway.table().write([Write::put(&name, &Retained { frame, expires_s })]).await?)
}

pub async fn retained(gateway: &Gateway, filter: &str) -> Result<Vec<Arc<Message>>, Refusal> {
    if filter.starts_with("$aws/") {
        return Ok(Vec::new());
    }
    let name = if filter == "#" { String::new() } else { retained_name(filter) };
    let prefix = name.split(['+', '#']).next().unwrap_or_default();
    // `a/b/#` also matches `a/b`.
    let prefix = if filter.ends_with("/#") { prefix.strip_suffix('/').unwrap_or(prefix) } else { prefix };
    let stored = gateway.table().list::<Retained>(prefix).await?;
    let messages =
        stored.iter().filter_map(|stored| match Frame::decode(&BASE64_STANDARD.decode(&stored.document.frame).ok()?) {
            Some(Frame::Message(message)) if matches(filter, &message.topic) => Some(message),
            _ => None,
        });
    Ok(messages.collect())
}

pub async fn shadow(gateway: &Gateway, request: &Request, payload: &[u8]) -> Result<Response, Refusal> {
    let key = request.key();
    if request.operation == Operation::Update {
        match reserve::<Shadow>(gateway, &request.thing, &key).await {
            Err(Refusal::Invalid(why)) => return Ok(Response::rejected(404, &why, payload, now_s())),
            Err(Refusal::Quota(why)) => return Ok(Response::rejected(429, &why, payload, now_s())),
            reserved => reserved?,
        }
    }
    Ok(gateway.table().update(&key, |old| request.apply(old, payload, now_s())).await?)
}

/// Counts an item against a thing's quota, before the item is written.
pub async fn reserve<D: Document>(gateway: &Gateway, thing: &str, name: &str) -> Result<(), Refusal> {
    let (table, item) = (gateway.table(), (D::KIND.to_owned(), name.to_owned()));
    let max = gateway.config.stored_items_per_thing as usize;
    let owned = table.get::<Owned>(thing).await?.map(|stored| stored.document).unwrap_or_default();
    if owned.0.contains(&item) {
        return Ok(());
    }
    if !table.exists(Thing::KIND, thing).await? {
        return Err(Refusal::Invalid(format!("there is no thing {thing:?}")));
    }
    let mut gone = Vec::new();
    if owned.0.len() >= max {
        for other in &owned.0 {
            gone.extend((!table.exists(&other.0, &other.1).await?).then_some(other));
        }
    }
    let add = |owned: Option<Owned>| {
        let mut owned = owned.unwrap_or_default();
        owned.0.retain(|other| !gone.contains(&other));
        owned.0.insert(item.clone());
        if owned.0.len() <= max { (Some(owned), true) } else { (None, false) }
    };
    if table.update(thing, add).await? {
        return Ok(());
    }
    Err(Refusal::Quota(format!("{thing} has {max} shadows, sessions and retained messages, which is the limit")))
}
