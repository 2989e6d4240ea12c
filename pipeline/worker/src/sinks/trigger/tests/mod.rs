//! The retry rules run against a scripted handler on a paused clock. Functions and webhooks are real.

mod property;
mod python;
mod rules;
mod webhook;

use std::fmt;
use std::sync::Mutex;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_pipeline::Spec;
use braid_pipeline::limits::PAYLOAD_BYTES_MAX;
use bytes::Bytes;
use serde_json::{Value, json};

use super::*;
use crate::functions::HandlerError;
use crate::testing;

type Reply = Result<Result<Bytes, HandlerError>, Stall>;

/// A record as a handler sees it. Its data is its id.
struct Record {
    id: u64,
    number: String,
}

struct Scripted<F> {
    script: Mutex<F>,
    events: Events,
}

/// The ids in each event.
#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<Vec<u64>>>>);

const INVOCATION: Duration = Duration::from_millis(10);

fn spec() -> Trigger {
    let handler = Some(braid_pipeline::Handler::Function("notify".into()));
    let mut spec = Trigger { stream: "clicks".into(), handler, ..Default::default() };
    spec.complete(testing::ARRIVAL_MS).unwrap();
    spec
}

fn batch(ids: std::ops::Range<u64>) -> Batch {
    testing::batch(ids.start, ids.map(|id| id.to_string()))
}

fn scripted(spec: Trigger, script: impl FnMut(&[Record]) -> Reply + Send + 'static) -> (TriggerSink, Events) {
    static CONTEXT: std::sync::LazyLock<Context> = std::sync::LazyLock::new(|| testing::context(testing::config()));
    let events = Events::default();
    let handler = Scripted { script: Mutex::new(script), events: events.clone() };
    (TriggerSink::new(&CONTEXT, &spec, Box::new(handler)).unwrap(), events)
}

fn raise() -> Reply {
    Ok(Err(HandlerError::new("ValueError", "bad record")))
}

fn list<'a>(failed: impl IntoIterator<Item = &'a Record>) -> Reply {
    let items: Vec<_> = failed.into_iter().map(|record| json!({ "itemIdentifier": record.number })).collect();
    Ok(Ok(json!({ "batchItemFailures": items }).to_string().into()))
}

/// Repeats `prepare` after a stall, as the runner does.
async fn finish(sink: &dyn Sink, batch: &Batch) -> Prepared {
    for _ in 0..20 {
        if let Ok(prepared) = sink.prepare(batch).await {
            return prepared;
        }
    }
    sink.prepare(batch).await.unwrap()
}

/// The offset, code and attempts of each rejection.
fn rejected(prepared: &Prepared) -> Vec<(u64, &str, u32)> {
    prepared.rejected.iter().map(|rejection| (rejection.row.offset, &*rejection.code, rejection.attempts)).collect()
}

fn id(data: &[u8]) -> u64 {
    str::from_utf8(data).unwrap().split(' ').next().unwrap().parse().unwrap()
}

impl Events {
    fn take(&self) -> Vec<Vec<u64>> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

#[async_trait]
impl<F: FnMut(&[Record]) -> Reply + Send> Handler for Scripted<F> {
    async fn check(&self) -> Result<(), Stall> {
        Ok(())
    }

    async fn invoke(&self, event: Bytes, _trace: http::HeaderMap) -> Reply {
        assert!(event.len() as u64 <= PAYLOAD_BYTES_MAX);
        tokio::time::sleep(INVOCATION).await;
        let event: Value = serde_json::from_slice(&event).unwrap();
        let record = |record: &Value| Record {
            id: id(&BASE64_STANDARD.decode(record["kinesis"]["data"].as_str().unwrap()).unwrap()),
            number: record["kinesis"]["sequenceNumber"].as_str().unwrap().into(),
        };
        let records: Vec<_> = event["Records"].as_array().unwrap().iter().map(record).collect();
        self.events.0.lock().unwrap().push(records.iter().map(|record| record.id).collect());
        self.script.lock().unwrap()(&records)
    }
}

impl<F> fmt::Display for Scripted<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the script")
    }
}
