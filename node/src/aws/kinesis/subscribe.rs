//! SubscribeToShard: pushes a shard's records as they are committed, as an event stream.
//!
//! ```text
//!  initial-response ─▶ SubscribeToShardEvent ─▶ … every 5 s at least … ─▶ the end: 5 minutes, or the shard's
//! ```
//! Invariant: the first frame is `initial-response`; SDKs give up without it. If the shard's leader is lost, the
//! subscription just ends: its consumer subscribes again after the last event's ContinuationSequenceNumber, and misses
//! nothing.

use braid_stream::catalog::ConsumerStatus;
use braid_stream::sequence::SequenceNumber;
use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::KinesisCall;
use super::attributes::KMS;
use super::consumers::consumer_status;
use super::error::{Subject, of_interruption, of_record};
use super::records::{Start, begin_fault, children, stored};
use crate::aws::http::Frames;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::value::Structure;
use crate::aws::wire::{self, Form};
use crate::call::{Event, Subscribe};

impl KinesisCall<'_> {
    pub(super) async fn subscribe(&self, input: &Structure, form: Form) -> Result<Frames, Fault> {
        let arn = input.needed("ConsumerARN");
        let (stream, consumer) = self.api.home.consumer(arn)?;
        let attributes = self.attributes_with(&stream, &consumer).await?;
        let (name, found) = consumer.find(&attributes, &stream)?;
        if found.status != ConsumerStatus::Active {
            let status = consumer_status(found.status);
            let text = format!("Consumer {arn} is not ACTIVE, instead in state {status}.");
            return Err(Fault::new(FaultKind::ResourceInUse, text));
        }
        let start = input.structure("StartingPosition").expect("validated to be there");
        let start = Start::of(start, "Type", "SequenceNumber")?;
        let shard = stream.shard(input.needed("ShardId"))?;
        let subject = Subject::shard(&stream, shard);
        let beginning = start.beginning("SubscribeToShard", &subject);
        let created_s = self.api.service.cluster.shard_created_s(&stream.name, shard).await;
        let created_s = created_s.map_err(|error| of_record(&error, &subject))?;
        let it = Subscribe {
            stream: stream.name.clone(),
            shard,
            from: start.read(beginning.as_ref(), created_s)?,
            // With its registration time: an earlier consumer with the same name is a different one.
            consumer: format!("{name}:{}", found.created_ms),
            reader: String::new(),
        };
        if self.is_dry_run {
            let begun = self.api.service.reads.iterator(&self.call, &stream.name, shard, it.from).await;
            begun.map_err(|error| begin_fault(&error, &subject, beginning.as_ref()))?;
        }
        self.end_dry_run()?;
        let events = self.api.service.reads.subscribe(&self.call, &it).await;
        let events = events.map_err(|error| match begin_fault(&error, &subject, beginning.as_ref()) {
            fault if fault.kind == FaultKind::ResourceInUse => {
                let shard = subject.shard_name();
                let text = format!("Another active subscription exists for this consumer: {arn} and shard: {shard}.");
                Fault::new(FaultKind::ResourceInUse, text)
            }
            fault => fault,
        })?;
        // This number precedes the shard's first record. A reader continues after it as long as the shard has no
        // records.
        let first_number = SequenceNumber::beginning(created_s, shard);
        let first = stream::iter([frame("event", "initial-response", form, &Structure::new())]);
        let (service, name, on) = (self.api.service.clone(), stream.name.clone(), subject.clone());
        let rest = events.map(move |event| match event {
            Ok(event) => {
                let event = to_event(event, first_number, service.streams.is_encrypted(&name).then_some(KMS));
                Some(frame("event", "SubscribeToShardEvent", form, &event))
            }
            Err(error) => {
                let fault = of_interruption(&error, &on)?;
                Some(frame("exception", fault.kind.name(), form, &fault.body()))
            }
        });
        // The stream ends after an interruption.
        let rest = rest.take_while(|frame| std::future::ready(frame.is_some())).filter_map(std::future::ready);
        Ok(Box::pin(first.chain(rest)))
    }
}

/// `first_number`: the shard's own number, which precedes its first record.
fn to_event(event: Event, first_number: SequenceNumber, encryption: Option<&'static str>) -> Structure {
    let continuation = event.ended.is_none().then(|| event.continuation.unwrap_or(first_number).to_string());
    Structure::new()
        .with("Records", event.records.iter().map(|it| stored(it, encryption)).collect::<Vec<_>>())
        .with_some("ContinuationSequenceNumber", continuation)
        .with("MillisBehindLatest", event.behind_ms as i64)
        .with_some("ChildShards", event.ended.map(children))
}

/// One frame in the format `application/vnd.amazon.eventstream`. Numbers are big endian, checksums CRC-32:
///
/// ```text
/// total u32 | headers u32 | crc of these | headers … | body | crc of all
/// header: name len u8, name, type u8 = 7, value len u16, value
/// ```
pub fn frame(kind: &str, name: &str, form: Form, body: &Structure) -> Bytes {
    const TEXT: u8 = 7;
    let named = if kind == "exception" { ":exception-type" } else { ":event-type" };
    let mut headers = Vec::new();
    for (header, value) in [(":message-type", kind), (named, name), (":content-type", form.content_type())] {
        headers.push(header.len() as u8);
        headers.extend(header.as_bytes());
        headers.push(TEXT);
        headers.extend((value.len() as u16).to_be_bytes());
        headers.extend(value.as_bytes());
    }
    let body = wire::write(form, body);
    let total = 4 + 4 + 4 + headers.len() + body.len() + 4;
    let mut out = Vec::with_capacity(total);
    out.extend(u32::try_from(total).expect("an event has 2 MiB at most").to_be_bytes());
    out.extend((headers.len() as u32).to_be_bytes());
    out.extend(crc32fast::hash(&out).to_be_bytes());
    out.extend(headers);
    out.extend_from_slice(&body);
    out.extend(crc32fast::hash(&out).to_be_bytes());
    Bytes::from(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_as_the_format_says() {
        let frame = frame("event", "initial-response", Form::Json, &Structure::new());
        let number = |at: usize| u32::from_be_bytes(frame[at..at + 4].try_into().unwrap());
        let end = frame.len() - 4;
        assert_eq!(number(0) as usize, frame.len());
        assert_eq!(&frame[end - 2..end], b"{}");
        assert_eq!(number(4) as usize, end - 2 - 12);
        assert_eq!((number(8), number(end)), (crc32fast::hash(&frame[..8]), crc32fast::hash(&frame[..end])));
        assert_eq!(&frame[12..34], b"\x0d:message-type\x07\0\x05event");
        assert_eq!(&frame[34..65], b"\x0b:event-type\x07\0\x10initial-response");
    }

    #[test]
    fn a_consumer_is_told_where_to_go_on_until_the_shard_ends() {
        let (first, next) = (SequenceNumber::beginning(4, 0), SequenceNumber::beginning(5, 0));
        let told = |event: &Event| to_event(event.clone(), first, None);
        let number = |it: &Structure| it.text("ContinuationSequenceNumber").map(str::to_string);
        let event = Event {
            records: Default::default(),
            omitted: None,
            gap: None,
            continuation: None,
            behind_ms: 0,
            ended: None,
        };
        assert_eq!(number(&told(&event)), Some(first.to_string()));
        let with = Event { continuation: Some(next), ..event };
        assert_eq!(number(&told(&with)), Some(next.to_string()));
        let ended = told(&Event { ended: Some(Vec::new()), ..with });
        assert_eq!(ended.get("ContinuationSequenceNumber"), None);
        assert!(ended.get("ChildShards").is_some());
    }
}
