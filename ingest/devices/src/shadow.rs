//! A shadow: the state that a device should have, and the state that it reports. Documents and topics are AWS's.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::table::Document;
use crate::topic::check_name;

const STATE_BYTES_MAX: usize = 8 << 10;
const DEPTH_MAX: usize = 8;
const TOKEN_BYTES_MAX: usize = 64;
/// A shadow that is made again within this time continues its versions, so devices don't discard it as old.
const VERSION_KEPT_S: u64 = 48 * 3_600;

type Object = Map<String, Value>;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Shadow {
    state: Object,
    metadata: Object,
    version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted_s: Option<u64>,
}

impl Document for Shadow {
    const KIND: &'static str = "shadow";

    fn expires_s(&self) -> Option<u64> {
        Some(self.deleted_s? + VERSION_KEPT_S)
    }
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    Get,
    Update,
    Delete,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Request {
    pub thing: String,
    /// Empty for the classic shadow.
    pub name: String,
    pub operation: Operation,
}

/// The result of a request.
pub struct Response {
    /// HTTP's status.
    pub code: u16,
    pub body: Value,
    delta: Option<Value>,
    documents: Option<Value>,
}

impl Request {
    pub fn new(thing: &str, name: Option<&str>, operation: Operation) -> Result<Request, String> {
        check_name(thing)?;
        name.map(check_name).transpose()?;
        Ok(Request { thing: thing.into(), name: name.unwrap_or_default().into(), operation })
    }

    pub fn from_topic(topic: &str) -> Option<Request> {
        let (thing, name, operation) = match Vec::from_iter(topic.strip_prefix("$aws/things/")?.split('/'))[..] {
            [thing, "shadow", operation] => (thing, None, operation),
            [thing, "shadow", "name", name, operation] => (thing, Some(name), operation),
            _ => return None,
        };
        let operation = match operation {
            "get" => Operation::Get,
            "update" => Operation::Update,
            "delete" => Operation::Delete,
            _ => return None,
        };
        Request::new(thing, name, operation).ok()
    }

    /// The shadow's name in the table.
    pub fn key(&self) -> String {
        format!("{}/{}", self.thing, self.name)
    }

    /// The topics and payloads that tell subscribers of the response.
    pub fn messages(&self, response: &Response) -> Vec<(String, String)> {
        let name = if self.name.is_empty() { String::new() } else { format!("/name/{}", self.name) };
        let operation = format!("{:?}", self.operation).to_lowercase();
        let verdict = if response.code == 200 { "accepted" } else { "rejected" };
        let bodies = [
            (verdict, Some(&response.body)),
            ("delta", response.delta.as_ref()),
            ("documents", response.documents.as_ref()),
        ];
        let topic = |last| format!("$aws/things/{}/shadow{name}/{operation}/{last}", self.thing);
        bodies.into_iter().filter_map(|(last, body)| Some((topic(last), body?.to_string()))).collect()
    }

    /// Returns the shadow to store, if it has changed.
    pub fn apply(&self, old: Option<Shadow>, payload: &[u8], now_s: u64) -> (Option<Shadow>, Response) {
        let old = old.unwrap_or(Shadow { deleted_s: Some(0), ..Shadow::default() });
        let parsed = if payload.is_empty() { Ok(Object::new()) } else { serde_json::from_slice::<Object>(payload) };
        let Ok(body) = parsed else { return (None, Response::rejected(400, "Invalid JSON", payload, now_s)) };
        let result = match self.operation {
            _ if body.get("clientToken").is_some() && token(payload).is_none() => {
                Err((400, "Invalid clientToken".into()))
            }
            Operation::Update => update(old, &body, now_s),
            _ if old.deleted_s.is_some() => {
                let name =
                    if self.name.is_empty() { self.thing.clone() } else { format!("{}~{}", self.thing, self.name) };
                Err((404, format!("No shadow exists with name: '{name}'")))
            }
            Operation::Get => Ok((None, Response::accepted(old.with_delta()))),
            Operation::Delete => {
                let deleted = Shadow { version: old.version, deleted_s: Some(now_s), ..Shadow::default() };
                Ok((Some(deleted), Response::accepted(json!({ "version": old.version }))))
            }
        };
        match result {
            Ok((new, response)) => (new, response.stamped(payload, now_s)),
            Err((code, message)) => (None, Response::rejected(code, &message, payload, now_s)),
        }
    }
}

impl Response {
    fn accepted(body: Value) -> Response {
        Response { code: 200, body, delta: None, documents: None }
    }

    /// `request` is the payload, whose client token is echoed.
    pub fn rejected(code: u16, message: &str, request: &[u8], now_s: u64) -> Response {
        Response { code, ..Response::accepted(json!({ "code": code, "message": message })) }.stamped(request, now_s)
    }

    fn stamped(mut self, request: &[u8], now_s: u64) -> Response {
        let token = token(request);
        for body in [&mut self.body].into_iter().chain(&mut self.delta).chain(&mut self.documents) {
            body["timestamp"] = now_s.into();
            if let Some(token) = &token {
                body["clientToken"] = token.as_str().into();
            }
        }
        self
    }
}

fn token(request: &[u8]) -> Option<String> {
    let request: Value = serde_json::from_slice(request).ok()?;
    request["clientToken"].as_str().filter(|token| token.len() <= TOKEN_BYTES_MAX).map(str::to_owned)
}

impl Shadow {
    pub fn is_deleted(&self) -> bool {
        self.deleted_s.is_some()
    }

    /// The document that a get returns.
    pub fn with_delta(&self) -> Value {
        let (mut document, delta) = (self.document(), self.delta());
        if !delta.is_empty() {
            document["state"]["delta"] = delta.into();
        }
        document
    }

    fn document(&self) -> Value {
        json!({ "state": self.state, "metadata": self.metadata, "version": self.version })
    }

    fn delta(&self) -> Object {
        let desired = self.state.get("desired").and_then(Value::as_object);
        desired
            .map(|desired| difference(desired, self.state.get("reported").unwrap_or(&Value::Null)))
            .unwrap_or_default()
    }
}

fn update(old: Shadow, body: &Object, now_s: u64) -> Result<(Option<Shadow>, Response), (u16, String)> {
    let patch = check_update(body).map_err(|message| (400, message))?;
    if body.get("version").is_some_and(|version| !old.is_deleted() && *version != old.version) {
        return Err((409, "Version conflict".into()));
    }
    let mut new = Shadow { version: old.version + 1, deleted_s: None, ..old.clone() };
    merge(&mut new.state, &mut new.metadata, &patch, now_s);
    // AWS keeps an empty object anywhere but at the top.
    new.state.retain(|_, part| *part != json!({}));
    new.metadata.retain(|name, _| new.state.contains_key(name));
    if json!(new.state).to_string().len() > STATE_BYTES_MAX {
        return Err((413, format!("The state exceeds the maximum size of {STATE_BYTES_MAX} bytes")));
    }
    let accepted = json!({ "state": body["state"], "metadata": stamps(&body["state"], now_s), "version": new.version });
    let mut documents = json!({ "current": new.document() });
    if !old.is_deleted() {
        documents["previous"] = old.document();
    }
    let delta = Some(Value::from(new.delta())).filter(|delta| *delta != json!({})).map(
        |delta| json!({ "metadata": select(&new.metadata["desired"], &delta), "state": delta, "version": new.version }),
    );
    Ok((Some(new), Response { delta, documents: Some(documents), ..Response::accepted(accepted) }))
}

/// Returns the changes to the state.
fn check_update(body: &Object) -> Result<Object, String> {
    if body.get("version").is_some_and(|version| !version.is_u64()) {
        return Err("Invalid version".into());
    }
    let patch = match body.get("state").ok_or("Missing required node: state")? {
        Value::Null => Object::from_iter(["desired", "reported"].map(|part| (part.into(), Value::Null))),
        Value::Object(patch) => patch.clone(),
        _ => return Err("State node must be an object".into()),
    };
    for (name, part) in &patch {
        if name != "desired" && name != "reported" {
            return Err("State contains an invalid node".into());
        } else if !part.is_object() && !part.is_null() {
            return Err(format!("The {name} node must be an object"));
        } else if depth(part) > DEPTH_MAX {
            return Err(format!("JSON contains too many levels of nesting; maximum is {DEPTH_MAX}"));
        } else if has_null_item(part) {
            return Err("Arrays can't contain null values".into());
        }
    }
    Ok(patch)
}

fn has_null_item(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.values().any(has_null_item),
        Value::Array(items) => items.iter().any(|item| item.is_null() || has_null_item(item)),
        _ => false,
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Objects merge, null removes, and all else replaces. An object that loses its last member goes too.
fn merge(state: &mut Object, metadata: &mut Object, patch: &Object, now_s: u64) {
    for (name, change) in patch {
        let (value, stamp) = match (change, state.remove(name), metadata.remove(name)) {
            (Value::Null, ..) => continue,
            (Value::Object(changes), value, stamp) => {
                let (mut value, mut stamp) = match (value, stamp) {
                    (Some(Value::Object(value)), Some(Value::Object(stamp))) => (value, stamp),
                    _ => Default::default(),
                };
                merge(&mut value, &mut stamp, changes, now_s);
                if value.is_empty() && !changes.is_empty() {
                    continue;
                }
                (value.into(), stamp.into())
            }
            (leaf, ..) => (leaf.clone(), stamps(leaf, now_s)),
        };
        state.insert(name.clone(), value);
        metadata.insert(name.clone(), stamp);
    }
}

/// The shape of `value`, with a timestamp for each leaf.
fn stamps(value: &Value, now_s: u64) -> Value {
    match value {
        Value::Object(members) => members.iter().map(|(name, member)| (name.clone(), stamps(member, now_s))).collect(),
        Value::Array(items) => items.iter().map(|item| stamps(item, now_s)).collect(),
        _ => json!({ "timestamp": now_s }),
    }
}

/// The parts of `metadata` that describe `shape`.
fn select(metadata: &Value, shape: &Value) -> Value {
    match shape.as_object() {
        Some(members) => members.iter().map(|(name, member)| (name.clone(), select(&metadata[name], member))).collect(),
        None => metadata.clone(),
    }
}

fn difference(desired: &Object, reported: &Value) -> Object {
    let differing = desired.iter().filter_map(|(name, wanted)| match (wanted, &reported[name]) {
        (Value::Object(wanted), present @ Value::Object(_)) => Some(difference(wanted, present))
            .filter(|inner| !inner.is_empty())
            .map(|inner| (name.clone(), inner.into())),
        // A device that is told 20 may report 20.0.
        (wanted, present) => (!crate::sql::equal(wanted, present)).then(|| (name.clone(), wanted.clone())),
    });
    differing.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(shadow: &mut Option<Shadow>, operation: &str, payload: Value, now_s: u64) -> Response {
        let request = Request::from_topic(&format!("$aws/things/pump/shadow/{operation}")).unwrap();
        let (new, response) = request.apply(shadow.clone(), payload.to_string().as_bytes(), now_s);
        *shadow = new.or(shadow.take());
        response
    }

    #[test]
    fn the_delta_has_all_that_is_not_reported_yet() {
        let shadow = &mut None;
        call(shadow, "update", json!({ "state": { "desired": { "on": true, "a": { "b": 20, "c": [1, 2] } } } }), 1);
        let reported = json!({ "state": { "reported": { "a": { "b": 20.0, "c": [1] } } }, "clientToken": "t" });
        let stamp = json!({ "timestamp": 1 });
        let expected = json!({
            "state": { "on": true, "a": { "c": [1, 2] } },
            "metadata": { "on": stamp, "a": { "c": [stamp, stamp] } },
            "version": 2, "timestamp": 2, "clientToken": "t",
        });
        assert_eq!(call(shadow, "update", reported, 2).delta, Some(expected));
        assert_eq!(call(shadow, "update", json!({ "state": { "desired": { "on": null, "a": null } } }), 3).delta, None);
        assert_eq!(
            call(shadow, "get", json!({}), 4).body["state"],
            json!({ "reported": { "a": { "b": 20.0, "c": [1] } } })
        );
    }

    #[test]
    fn an_empty_object_counts_only_inside_of_a_part() {
        let shadow = &mut None;
        call(shadow, "update", json!({ "state": { "desired": {}, "reported": { "a": 1 } } }), 1);
        assert_eq!(call(shadow, "get", json!({}), 2).body["state"], json!({ "reported": { "a": 1 } }));
        let wanted = json!({ "a": {}, "d": {} });
        let response = call(shadow, "update", json!({ "state": { "desired": wanted } }), 3);
        assert_eq!(response.delta.unwrap()["state"], wanted);
        assert_eq!(call(shadow, "update", json!({ "state": { "reported": wanted } }), 4).delta, None);
    }

    #[test]
    fn equal_numbers_in_arrays_leave_no_delta() {
        let state = json!({ "desired": { "plan": [18, { "t": 21 }] }, "reported": { "plan": [18.0, { "t": 21.0 }] } });
        let response = call(&mut None, "update", json!({ "state": state }), 1);
        assert_eq!((response.code, response.delta), (200, None));
    }

    #[test]
    fn versions_are_checked_and_outlive_a_deletion() {
        let (shadow, state) = (&mut None, json!({ "desired": { "a": 1 } }));
        assert_eq!(call(shadow, "get", json!({}), 1).code, 404);
        call(shadow, "update", json!({ "state": state }), 1);
        assert_eq!(call(shadow, "update", json!({ "state": state, "version": 2 }), 1).code, 409);
        assert_eq!(call(shadow, "delete", json!({}), 1).body["version"], 1);
        assert_eq!(call(shadow, "delete", json!({}), 1).code, 404);
        assert_eq!(call(shadow, "update", json!({ "state": state }), 1).body["version"], 2);
    }

    #[test]
    fn a_rejected_update_changes_nothing() {
        let deep = (0..9).fold(json!(1), |inner, _| json!({ "a": inner }));
        for (payload, code) in [
            (json!([]), 400),
            (json!({}), 400),
            (json!({ "state": { "wanted": {} } }), 400),
            (json!({ "state": { "desired": 1 } }), 400),
            (json!({ "state": { "desired": deep } }), 400),
            (json!({ "state": { "desired": { "a": { "b": [1, null] } } } }), 400),
            (json!({ "state": {}, "clientToken": "t".repeat(65) }), 400),
            (json!({ "state": { "desired": { "a": "x".repeat(8_192) } } }), 413),
        ] {
            let shadow = &mut None;
            assert_eq!(call(shadow, "update", payload.clone(), 1).code, code, "{payload}");
            assert!(shadow.is_none());
        }
    }
}
