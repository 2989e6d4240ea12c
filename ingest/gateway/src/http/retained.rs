//! `iot-data`'s GetRetainedMessage and ListRetainedMessages.
//!
//! Invariant: a Deny of `iot:Receive` hides a topic here too. A policy with `iot:*` may be older than these calls.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_devices::policy::Action;
use braid_devices::topic::check_topic;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{HttpError, Response, invalid, respond};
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
    caller.authorize(&rights, Action::GetRetainedMessage, topic)?;
    if caller.is_denied(&rights, Action::Receive, topic) {
        return Err(HttpError::new(403, format!("{} is denied iot:Receive on {topic:?}", caller.name())));
    }
    let found = retained::matching(gateway, topic).await?.pop();
    let message = found.ok_or_else(|| HttpError::new(404, format!("{topic:?} has no retained message")))?;
    let mut body = summary(&message);
    body["payload"] = BASE64_STANDARD.encode(&message.payload).into();
    if !message.properties.user.is_empty() {
        let user = Value::from_iter(message.properties.user.iter().map(|(name, value)| json!({ name: value })));
        body["userProperties"] = BASE64_STANDARD.encode(user.to_string()).into();
    }
    Ok(respond(200, &body))
}

pub async fn list(gateway: &Gateway, caller: &Principal, query: ListQuery) -> Result<Response, HttpError> {
    let rights = gateway.rights().await?;
    caller.authorize(&rights, Action::ListRetainedMessages, "*")?;
    let size = query.max_results.unwrap_or(PAGE_SIZE_MAX);
    if !(1..=PAGE_SIZE_MAX).contains(&size) {
        return Err(invalid(format!("maxResults must be 1 to {PAGE_SIZE_MAX}")));
    }
    let (mut messages, after) = (retained::matching(gateway, "#").await?, query.next_token.unwrap_or_default());
    messages.retain(|message| message.topic > after && !caller.is_denied(&rights, Action::Receive, &message.topic));
    messages.sort_by(|one, other| one.topic.cmp(&other.topic));
    let next = (messages.len() > size).then(|| &messages[size - 1].topic);
    let page = Vec::from_iter(messages.iter().take(size).map(|message| summary(message)));
    Ok(respond(200, &json!({ "retainedTopics": page, "nextToken": next })))
}

fn summary(message: &Message) -> Value {
    json!({ "topic": message.topic, "payloadSize": message.payload.len(), "qos": message.qos })
}
