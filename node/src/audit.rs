//! The audit log: who changed something, and who was refused. Each node appends its part to the stream
//! [`AUDIT_STREAM`](braid_stream::name::AUDIT_STREAM).
//!
//! ```text
//!  a call ends ─▶ Event ─▶ a line of JSON, chained to the node's line before it ─▶ queue ─▶ the stream
//!  {… "chain":"9f2c…","nth":17,"previous":SHA-256 of the line before it,"signature":HMAC-SHA256 of all that comes first}
//! ```
//! Names of fields are CloudTrail's where it has them.
//!
//! Invariant: a line that was changed, added or left out shows, because the next one names it, and because only a node can
//! sign. A call never waits for the audit log. If the queue is full, events are lost, and the next one says how many.
//!
//! Not here: sending (`service/controllers/audit_log.rs`), and checking (`braid audit verify`).

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use braid_env::random;
use braid_stream::ids::NodeId;
use braid_stream::name::StreamName;
use chrono::{DateTime, SecondsFormat};
use data_encoding::HEXLOWER;
use serde::Serialize;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::access::{ClusterKeys, Operation, Principal, Who};

/// Events that wait until the stream takes them: ten seconds' worth of a shard.
const QUEUE_MAX: usize = 10_000;

/// Of these, calls that read or write records, at most. Nobody can fill the queue with them, to hide something else.
const USES_MAX: usize = QUEUE_MAX / 2;

/// Bytes of a request's fields, and of an error's message, after which an event cuts them off. They bound the queue's memory.
const PARAMETER_BYTES_MAX: usize = 4_096;
const MESSAGE_BYTES_MAX: usize = 1_024;

/// One call, as the audit log has it.
#[derive(Clone, Debug)]
pub struct Event {
    pub principal: Principal,
    /// Such as `kinesis:CreateStream`.
    pub action: String,
    pub request: Parameters,
    pub response: Parameters,
    /// The error's name and message, if the call failed.
    pub failed: Option<(String, String)>,
}

impl Event {
    /// A call that succeeded.
    pub fn new(principal: &Principal, operation: &Operation, request: Parameters) -> Event {
        let (principal, action) = (principal.clone(), operation.action.into());
        Event { principal, action, request, response: Parameters::new(), failed: None }
    }

    /// The same call, but it failed.
    pub fn failed(self, code: &str, message: &str) -> Event {
        Event { failed: Some((code.into(), truncated(message, MESSAGE_BYTES_MAX))), ..self }
    }

    /// A call that has written or read `records` of a stream, or has begun to read it.
    pub fn of_use(principal: &Principal, action: &str, stream: &StreamName, records: Option<usize>) -> Event {
        let request = Parameters::new().with("streamName", stream.as_str()).with("records", records);
        Event::new(principal, Operation::get(&format!("kinesis:{action}")), request)
    }
}

/// The chosen fields of a request or a response: a JSON object of bounded size.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Parameters {
    fields: Map<String, Value>,
    #[serde(skip)]
    bytes: usize,
}

impl Parameters {
    /// No fields.
    pub fn new() -> Parameters {
        Parameters::default()
    }

    /// These members of a JSON object.
    pub fn from_json(object: &[u8], members: &[&str]) -> Parameters {
        let object: Value = serde_json::from_slice(object).unwrap_or_default();
        members.iter().fold(Parameters::new(), |chosen, name| chosen.with(name, &object[name]))
    }

    /// Adds a field under CloudTrail's spelling of its name, unless it is empty. A value that does not fit becomes a text that
    /// ends with `…`.
    pub fn with(mut self, name: &str, value: impl Serialize) -> Parameters {
        let mut value = json!(value);
        let text = value.to_string();
        if ["null", "\"\"", "[]", "{}"].contains(&text.as_str()) {
            return self;
        }
        // A long value must not push out the names and numbers after it.
        let room = PARAMETER_BYTES_MAX.saturating_sub(self.bytes).max(256);
        if text.len() > room {
            value = truncated(value.as_str().unwrap_or(&text), room).into();
        }
        self.bytes += text.len();
        self.fields.insert(camel_case(name), value);
        self
    }
}

/// `stream_name` and `StreamName` become `streamName`.
fn camel_case(name: &str) -> String {
    let words = name.split('_').enumerate().map(|(nth, word)| {
        let (first, rest) = word.split_at(1);
        (if nth == 0 { first.to_lowercase() } else { first.to_uppercase() }) + rest
    });
    words.collect()
}

fn truncated(text: &str, bytes: usize) -> String {
    match text.char_indices().find(|(at, _)| *at >= bytes) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text.into(),
    }
}

/// The events of one node's process that are not in the stream yet.
pub struct AuditLog {
    node: NodeId,
    cluster_keys: Option<ClusterKeys>,
    chain: Mutex<Chain>,
}

struct Chain {
    /// Tells the chains of a node's processes apart.
    id: String,
    nth: u64,
    previous: String,
    lost: u64,
    waiting: VecDeque<String>,
}

impl AuditLog {
    /// Begins a new chain.
    pub fn new(node: NodeId, cluster_keys: Option<ClusterKeys>) -> AuditLog {
        let (id, previous) = (format!("{:016x}", random::u64()), String::new());
        let chain = Mutex::new(Chain { id, nth: 0, previous, lost: 0, waiting: VecDeque::new() });
        AuditLog { node, cluster_keys, chain }
    }

    /// Adds an event.
    pub fn add(&self, at_ms: u64, event: Event) {
        self.add_within(QUEUE_MAX, at_ms, event);
    }

    /// Adds a call that has read or written records, or one of a role's subject.
    pub fn add_use(&self, at_ms: u64, event: Event) {
        self.add_within(USES_MAX, at_ms, event);
    }

    fn add_within(&self, most: usize, at_ms: u64, event: Event) {
        let mut chain = self.locked();
        if chain.waiting.len() >= most {
            chain.lost += 1;
            return;
        }
        let line = self.line(&chain, at_ms, event);
        chain.previous = hash_of(&line);
        chain.nth += 1;
        chain.lost = 0;
        chain.waiting.push_back(line);
    }

    fn line(&self, chain: &Chain, at_ms: u64, event: Event) -> String {
        let time = DateTime::from_timestamp_millis(at_ms.cast_signed()).unwrap_or_default();
        let kind = if event.principal.session().is_some() { "AssumedRole" } else { "IAMUser" };
        let identity = match &event.principal.who {
            Who::User(user) => json!({ "type": kind, "arn": user.arn(), "accessKeyId": user.key() }),
            Who::Anybody => json!({ "type": "Anybody" }),
            Who::Node => json!({ "type": "Node" }),
        };
        let mut it = json!({
            "eventTime": time.to_rfc3339_opts(SecondsFormat::Millis, true),
            "eventName": event.action,
            "userIdentity": identity,
            "node": self.node.0,
            "chain": chain.id,
            "nth": chain.nth,
            "previous": chain.previous,
        });
        if let Some(from) = event.principal.from {
            it["sourceIPAddress"] = from.to_string().into();
        }
        for (name, parameters) in [("requestParameters", event.request), ("responseElements", event.response)] {
            if !parameters.fields.is_empty() {
                it[name] = parameters.fields.into();
            }
        }
        if let Some((code, message)) = event.failed {
            (it["errorCode"], it["errorMessage"]) = (code.into(), message.into());
        }
        if chain.lost > 0 {
            it["lostBefore"] = chain.lost.into();
        }
        let text = it.to_string();
        match &self.cluster_keys {
            None => text,
            Some(keys) => keys.signed(&text),
        }
    }

    /// The oldest events, at most `most` of them. They stay until [`AuditLog::written`].
    pub fn waiting(&self, most: usize) -> Vec<String> {
        self.locked().waiting.iter().take(most).cloned().collect()
    }

    /// The stream has these events, which were the oldest. At shutdown, two tasks may have written the same ones.
    pub fn written(&self, lines: &[String]) {
        let waiting = &mut self.locked().waiting;
        for line in lines {
            if waiting.front() == Some(line) {
                waiting.pop_front();
            }
        }
    }

    fn locked(&self) -> MutexGuard<'_, Chain> {
        self.chain.lock().expect("no panic while locked")
    }
}

/// How an event names the one before it: the SHA-256 of its line, in hexadecimal digits.
pub fn hash_of(line: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(action: &str) -> Event {
        let failed = Some(("Denied".into(), "no".into()));
        let principal = Principal { who: Who::Anybody, from: Some("10.0.0.1".parse().unwrap()) };
        Event { principal, action: action.into(), request: Parameters::new(), response: Parameters::new(), failed }
    }

    #[test]
    fn each_line_names_the_one_before_it_and_is_signed() {
        let keys = ClusterKeys::parse(&ClusterKeys::create()).unwrap();
        let log = AuditLog::new(NodeId(3), Some(keys.clone()));
        for _ in 0..3 {
            log.add(1_700_000_000_123, event("kinesis:DeleteStream"));
        }
        let lines = log.waiting(10);
        for (nth, line) in lines.iter().enumerate() {
            let it: Value = serde_json::from_str(line).unwrap();
            assert_eq!(
                (it["nth"].as_u64(), it["eventTime"].as_str()),
                (Some(nth as u64), Some("2023-11-14T22:13:20.123Z"))
            );
            let before = nth.checked_sub(1).map_or(String::new(), |before| hash_of(&lines[before]));
            assert_eq!(it["previous"], before);
            assert!(keys.has_signed(line) && !keys.has_signed(&line.replace("Delete", "Create")), "{line}");
            assert!(line.len() < 3_000);
        }
        log.written(&lines[..1]);
        // The flush at shutdown has written the first one, too.
        log.written(&lines[..2]);
        assert_eq!(log.waiting(10), lines[2..]);
    }

    #[test]
    fn what_finds_no_place_is_counted() {
        let log = AuditLog::new(NodeId(1), None);
        (0..USES_MAX + 2).for_each(|_| log.add_use(0, event("a")));
        assert_eq!(log.waiting(usize::MAX).len(), USES_MAX, "there is room for others");
        log.written(&log.waiting(USES_MAX));
        log.add(0, event("a"));
        log.written(&log.waiting(1));
        (0..QUEUE_MAX + 7).for_each(|_| log.add(0, event("a")));
        log.written(&log.waiting(1));
        log.add(0, event("a"));
        let last: Value = serde_json::from_str(log.waiting(usize::MAX).last().unwrap()).unwrap();
        assert_eq!(
            (last["lostBefore"].as_u64(), last["nth"].as_u64()),
            (Some(7), Some((USES_MAX + 1 + QUEUE_MAX) as u64))
        );
    }

    #[test]
    fn parameters_are_json_of_bounded_size() {
        let long = "ä".repeat(1 << 20);
        let request =
            Parameters::new().with("Policy", &long).with("shard_count", 2).with("zone", "").with("tags", [&long]);
        let log = AuditLog::new(NodeId(1), None);
        log.add(0, Event { request, ..event("a") }.failed("Invalid", &long));
        let line = &log.waiting(1)[0];
        assert!(line.len() < 6_000, "{}", line.len());
        let fields = &serde_json::from_str::<Value>(line).unwrap()["requestParameters"];
        assert_eq!((&fields["shardCount"], fields.get("zone")), (&json!(2), None));
        assert!(fields["policy"].as_str().unwrap().ends_with("ä…"));
    }
}
