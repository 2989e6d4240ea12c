//! Encodes rows as Lambda's Kinesis event.

use std::fmt::{self, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_pipeline::limits::PAYLOAD_BYTES_MAX;
use braid_pipeline::metadata;
use braid_stream::ShardId;
use bytes::Bytes;
use serde_json::json;

use crate::batch::Row;
use crate::context::Context;

const START: &str = r#"{"Records":["#;
const RECORD_END: &str = r#""}}"#;
const END: &str = "]}";
/// About what a record needs beside its key, its data and the shared fields.
const RECORD_BYTES: usize = 320;

pub struct Encoder {
    /// The start of each record: an open object with the fields that never change.
    shared: String,
    sub_sequences: bool,
}

impl Encoder {
    /// `sub_sequences` adds a field that tells an aggregate's rows apart.
    pub fn new(context: &Context, sub_sequences: bool) -> Encoder {
        // In a cluster without access keys, a trigger has no owner.
        let root = format!("arn:aws:iam::{}:root", context.account());
        let shared = json!({
            "eventSource": "aws:kinesis",
            "eventVersion": "1.0",
            "eventName": "aws:kinesis:record",
            "invokeIdentityArn": if context.owner.is_empty() { &root } else { &context.owner },
            "awsRegion": context.region(),
            "eventSourceARN": context.source_arn,
        });
        Encoder { shared: shared.to_string().trim_end_matches('}').to_owned(), sub_sequences }
    }

    /// An event of as many leading rows as fit, and those rows. `None` if the first one is too large.
    pub fn encode<'a>(&self, rows: &'a [&'a Row]) -> Option<(Bytes, &'a [&'a Row])> {
        // An event is of one shard, but a replay mixes them.
        let shard = |row: &Row| row.id.sequence_number.shard_index;
        let rows = rows.chunk_by(|left, right| shard(left) == shard(right)).next()?;
        let shard = ShardId::name_of(shard(rows[0]));
        let base64_bytes = |row: &Row| row.data.len().div_ceil(3) * 4;
        let estimate = |row: &&Row| RECORD_BYTES + self.shared.len() + row.partition_key.len() + base64_bytes(row);
        let mut event = String::with_capacity(rows.iter().map(estimate).sum::<usize>().min(PAYLOAD_BYTES_MAX as usize));
        let (mut head, mut count) = (START.to_owned(), 0);
        for row in rows {
            self.write_head(&mut head, &shard, row).expect("a string takes any text");
            if event.len() + head.len() + base64_bytes(row) + RECORD_END.len() + END.len() > PAYLOAD_BYTES_MAX as usize
            {
                break;
            }
            event.push_str(&head);
            BASE64_STANDARD.encode_string(&row.data, &mut event);
            event.push_str(RECORD_END);
            head.replace_range(.., ",");
            count += 1;
        }
        (count > 0).then(|| ((event + END).into(), &rows[..count]))
    }

    /// A record up to its data. The data comes last, so that it is encoded in place and only if it fits.
    fn write_head(&self, head: &mut String, shard: &str, row: &Row) -> fmt::Result {
        let number = row.id.sequence_number.to_string();
        write!(head, r#"{},"eventID":"{shard}:{number}","kinesis":{{"kinesisSchemaVersion":"1.0","#, self.shared)?;
        write!(head, r#""partitionKey":{},"sequenceNumber":"{number}","#, json!(row.partition_key))?;
        if self.sub_sequences {
            write!(head, r#""subSequenceNumber":{},"#, row.id.sub_sequence)?;
        }
        for (key, value) in metadata::to_json(&row.metadata) {
            write!(head, r#""{key}":{value},"#)?;
        }
        write!(head, r#""approximateArrivalTimestamp":{}.{:03},"data":""#, row.arrival_ms / 1000, row.arrival_ms % 1000)
    }
}
