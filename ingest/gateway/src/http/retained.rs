//! `iot-data`'s GetRetainedMessage and ListRetainedMessages.
//!
//! Invariant: a Deny of `iot:Receive` hides a topic here too. A policy with `iot:*` may be older than these calls.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_devices::topic::{TOPIC_BYTES_MAX, check_topic};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{HttpError, Response, invalid, respond};
use crate::access::Way;
use crate::gateway::Gateway;
use crate::message::Message;
use crate::principal::Principal;
use crate::retained;

/// AWS's limit.
const PAGE_SIZE_MAX: usize = 200;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListQuery {
    next_token: Option<String>,
    max_results: Option<usize>,
}

pub async fn get(gateway: &Gateway, caller: &Principal, topic: &str) -> Result<Response, HttpError> {
    check_topic(topic).map_err(invalid)?;
    let rights = gateway.rights().await?;
    caller.authorize(&rights, Way::GetRetained, topic)?;
    caller.authorize(&rights, Way::SeeRetained, topic)?;
    let found = retained::get(gateway, topic).await?;
    let (message, stored_ms) =
        found.ok_or_else(|| HttpError::new(404, format!("{topic:?} has no retained message")))?;
    let mut body = summary(&message, stored_ms);
    body["payload"] = BASE64_STANDARD.encode(&message.payload).into();
    if !message.properties.user.is_empty() {
        let user = Value::from_iter(message.properties.user.iter().map(|(name, value)| json!({ name: value })));
        body["userProperties"] = BASE64_STANDARD.encode(user.to_string()).into();
    }
    Ok(respond(200, &body))
}

pub async fn list(gateway: &Gateway, caller: &Principal, query: ListQuery) -> Result<Response, HttpError> {
    let rights = gateway.rights().await?;
    caller.authorize(&rights, Way::ListRetained, "*")?;
    let size = query.max_results.unwrap_or(PAGE_SIZE_MAX);
    if !(1..=PAGE_SIZE_MAX).contains(&size) {
        return Err(invalid(format!("maxResults must be 1 to {PAGE_SIZE_MAX}")));
    }
    let is_token = |token: &String| token.len() <= 2 * TOPIC_BYTES_MAX;
    if !query.next_token.iter().all(is_token) {
        return Err(invalid("nextToken is not valid"));
    }
    let (mut page, mut next) = (Vec::new(), query.next_token);
    // The token names the last topic that was read, so a page must not end at a hidden one.
    loop {
        let messages;
        (messages, next) = retained::page(gateway, next.as_deref(), size - page.len()).await?;
        let shown = messages.iter().filter(|(message, _)| caller.allows(&rights, Way::SeeRetained, &message.topic));
        page.extend(shown.map(|(message, stored_ms)| summary(message, *stored_ms)));
        if page.len() == size || next.is_none() {
            break;
        }
    }
    Ok(respond(200, &json!({ "retainedTopics": page, "nextToken": next })))
}

fn summary(message: &Message, stored_ms: Option<u64>) -> Value {
    json!({ "topic": message.topic, "payloadSize": message.payload.len(), "qos": message.qos, "lastModifiedTime": stored_ms })
}
