//! The calls of AWS's `iot-data`: Publish, the shadows, and the way to `retained`.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_devices::shadow::{Operation, Request, Shadow};
use braid_devices::topic::check_name;
use bytes::Bytes;
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::json;

use super::{HttpError, Response, header, invalid, jobs_data, query, respond, retained};
use crate::access::Way;
use crate::gateway::Gateway;
use crate::message::{Message, Properties};
use crate::principal::Principal;
use crate::refusal::Refusal;
use crate::router::{self, Route, Sender};

/// AWS's default.
const PAGE_SIZE: usize = 25;
const NOT_SERVED: &str = "this call is not supported: the gateway serves POST /, POST /topics/TOPIC, \
                          /things/THING/shadow, /things/THING/jobs, /retainedMessage, /mqtt and a part of AWS's iot API";

pub async fn call(
    gateway: &Arc<Gateway>,
    caller: &Principal,
    head: &Parts,
    body: Bytes,
) -> Result<Response, HttpError> {
    let path = percent_decode_str(head.uri.path()).decode_utf8().map_err(|_| invalid("the path is not UTF-8"))?;
    if let Some(topic) = path.strip_prefix("/retainedMessage/").filter(|_| head.method == "GET") {
        return retained::get(gateway, caller, topic).await;
    }
    if let Some((thing, way, operation)) = jobs_data::find(&head.method, &path) {
        caller.authorize(&*gateway.rights().await?, way, thing)?;
        return jobs_data::call(gateway, caller, operation, head, &body).await;
    }
    let shadow_of = path.strip_prefix("/things/").and_then(|rest| rest.strip_suffix("/shadow"));
    let list_of = path.strip_prefix("/api/things/shadow/ListNamedShadowsForThing/");
    let (thing, operation, way) = match (head.method.as_str(), path.strip_prefix("/topics/"), shadow_of, list_of) {
        ("POST", Some(topic), ..) => {
            router::publish(gateway, caller, message(topic, head, body)?, Sender::Refusable, None)
                .await
                .receipt
                .await?;
            return Ok(respond(200, &json!({ "message": "OK" })));
        }
        ("GET", ..) if path == "/retainedMessage" => return retained::list(gateway, caller, query(head)?).await,
        ("GET", _, _, Some(thing)) => return list_shadows(gateway, caller, thing, query(head)?).await,
        ("GET", _, Some(thing), _) => (thing, Operation::Get, Way::GetShadow),
        ("POST", _, Some(thing), _) => (thing, Operation::Update, Way::UpdateShadow),
        ("DELETE", _, Some(thing), _) => (thing, Operation::Delete, Way::DeleteShadow),
        _ => return Err(invalid(NOT_SERVED)),
    };
    let request = Request::new(thing, query::<ShadowQuery>(head)?.name.as_deref(), operation).map_err(invalid)?;
    let rights = gateway.rights().await?;
    let identity = caller.authorize(&rights, way, thing)?;
    // As on AWS, reading over HTTP tells no subscriber.
    let response = if operation == Operation::Get {
        crate::stored::shadow(gateway, &request, &body).await?
    } else {
        let route = Route::new(gateway, rights, identity, Sender::Refusable);
        let (response, receipt) = route.shadow(&request, &body).await?;
        receipt.await?;
        response
    };
    match response.body["message"].as_str().filter(|_| response.code != 200) {
        Some(message) => Err(HttpError::new(response.code, message)),
        None => Ok(respond(200, &response.body)),
    }
}

#[derive(Deserialize)]
struct ShadowQuery {
    name: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PublishQuery {
    #[serde(default)]
    qos: u8,
    #[serde(default)]
    retain: bool,
    content_type: Option<String>,
    response_topic: Option<String>,
    message_expiry: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListQuery {
    next_token: Option<String>,
    page_size: Option<std::num::NonZeroUsize>,
}

fn message(topic: &str, head: &Parts, payload: Bytes) -> Result<Message, HttpError> {
    let query: PublishQuery = query(head)?;
    if query.qos > 1 {
        return Err(invalid("qos must be 0 or 1"));
    }
    if query.response_topic.as_ref().is_some_and(|topic| topic.contains(['+', '#'])) {
        return Err(invalid("responseTopic may not have a wildcard"));
    }
    let decode = |name: &str| {
        let decoded = header(head, name).map(|text| BASE64_STANDARD.decode(text)).transpose();
        decoded.map_err(|_| invalid(format!("{name} must be base64")))
    };
    let user = decode("x-amz-mqtt5-user-properties")?.unwrap_or_else(|| "[]".into());
    let user: Vec<BTreeMap<String, String>> =
        serde_json::from_slice(&user).map_err(|_| invalid(r#"user properties are a list like [{"name": "value"}]"#))?;
    let properties = Properties {
        expires_ms: query.message_expiry.filter(|seconds| *seconds > 0).map(Properties::expiry_after),
        is_utf8: header(head, "x-amz-mqtt5-payload-format-indicator") == Some("UTF8_DATA"),
        content_type: query.content_type,
        response_topic: query.response_topic,
        correlation_data: decode("x-amz-mqtt5-correlation-data")?.map(Bytes::from),
        user: user.into_iter().flatten().collect(),
    };
    Ok(Message { qos: query.qos, retain: query.retain, properties, ..Message::new(topic.to_owned(), payload) })
}

async fn list_shadows(
    gateway: &Gateway,
    caller: &Principal,
    thing: &str,
    query: ListQuery,
) -> Result<Response, HttpError> {
    check_name(thing).map_err(invalid)?;
    caller.authorize(&*gateway.rights().await?, Way::ListShadows, thing)?;
    let prefix = format!("{thing}/");
    let shadows = gateway.table().list::<Shadow>(&prefix).await.map_err(Refusal::from)?;
    // The classic shadow's empty name sorts first, and is left out with it.
    let after = query.next_token.unwrap_or_default();
    let names =
        shadows.iter().filter(|shadow| !shadow.document.is_deleted()).map(|shadow| &shadow.name[prefix.len()..]);
    let mut names = names.filter(|name| *name > after.as_str());
    let page = Vec::from_iter(names.by_ref().take(query.page_size.map_or(PAGE_SIZE, usize::from)));
    let mut body = json!({ "results": page, "timestamp": braid_devices::now_s() });
    if names.next().is_some() {
        body["nextToken"] = json!(page.last());
    }
    Ok(respond(200, &body))
}
