//! Golden bytes and feature levels of the commands.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Encodings, assert_golden, sample, samples};
use crate::batch::Part;
use crate::command::{OpenShards, SetSettings};
use crate::ids::ShardId;
use crate::metadata::Metadata;
use crate::record::Stored;
use crate::slice::EncodedRecords;
use crate::versioned::DecodeError;
use crate::{BatchBuilder, CatalogCommand, GroupCommand, Numbered, PartitionKey, Record, Terms};

/// All samples of the listed variants, with their names.
macro_rules! command_samples {
    ($command:ident: $($variant:ident)*) => {{
        let mut commands = Vec::new();
        $(for (choices, body) in samples() {
            commands.push((format!("{}{choices}", stringify!($variant)), $command::$variant(body)));
        })*
        commands
    }};
}

#[test]
fn catalog_commands() {
    let commands = command_samples! { CatalogCommand:
        Init PutNode CreateGroup ReplaceNode NameVoters SetStanding SetRebalancing BeginMove EndMove SetLevel
        CreateStream CreateTaggedStream StreamOpened DeleteStream StreamDropped SetSettings SettingsTold UpdateStream
        BeginReshard CommitReshard SetShardCount SetAutoscale ForgetShards ShardsForgotten PatchStream
        ChangeAttributes SettleConsumers SealStream SetAccount SetQuota ChangeAccess ChangeResource SetPacking
        ChangeTopology ChangeStorage ChangeDocument ChangeSafeguards AdvanceProcedure ChangeStorageQuota ChangeMirror
    };
    let mut encodings = Encodings::new();
    for (name, command) in commands {
        assert_eq!(CatalogCommand::decode(&command.encode()).as_ref(), Ok(&command));
        encodings.insert(format!("{name} level={}", command.level()), command.encode());
    }
    assert_all_tags(&encodings, CatalogCommand::decode);
    assert_golden("catalog-commands.txt", &encodings);
}

#[test]
fn data_group_commands() {
    let mut commands = command_samples! { GroupCommand:
        OpenShards DropStream SealShard Trim SetSettings ForgetShards SetLevel Tables OpenProducer ConsumerGroup Extents
        Migration DeviceStore Tier Mirror
    };
    commands.extend(short_forms().into_iter().chain(appends()).map(|(name, command)| (name.to_owned(), command)));
    let mut encodings = Encodings::new();
    for (name, command) in commands {
        assert_eq!(GroupCommand::decode(command.encode()).as_ref(), Ok(&command));
        encodings.insert(format!("{name} level={}", command.level()), command.encode());
    }
    assert_all_tags(&encodings, |bytes| GroupCommand::decode(Bytes::copy_from_slice(bytes)));
    assert_golden("data-group-commands.txt", &encodings);
}

/// Commands that take an older tag when their newer fields are empty.
fn short_forms() -> Vec<(&'static str, GroupCommand)> {
    let shared = OpenShards { only_producer: None, ..sample() };
    vec![
        ("OpenShards/shared", GroupCommand::OpenShards(shared.clone())),
        ("OpenShards/no-producers", GroupCommand::OpenShards(OpenShards { producers: Vec::new(), ..shared })),
        ("SetSettings/shared", GroupCommand::SetSettings(SetSettings { only_producer: None, ..sample() })),
    ]
}

/// Appends are not postcard. One for each flag of a slice or a record.
fn appends() -> Vec<(&'static str, GroupCommand)> {
    let append = |terms: Terms, record: Stored| {
        let mut batch = BatchBuilder::new(1_700_000_000_000);
        batch.push_slice(sample(), &terms, [record]);
        GroupCommand::decode(batch.finish().payload).unwrap()
    };
    let record = |explicit_hash| {
        Stored::Clear(Record {
            partition_key: PartitionKey::parse("key").unwrap(),
            explicit_hash,
            data: "data".into(),
            metadata: Default::default(),
        })
    };
    let numbered =
        Numbered { producer: sample(), epoch: sample(), first: 7, last: 8, range: sample(), digest: 9, bookmark: None };
    let bookmarked = Numbered { bookmark: sample(), ..numbered.clone() };
    let metadata = Metadata::builder().header("name", "value").producer_time_ms(7).no_key().no_data().build().unwrap();
    let with_metadata = Record { metadata, ..Record::new(PartitionKey::parse("key").unwrap(), "") };
    vec![
        ("Append", append(Terms::default(), record(None))),
        ("Append/explicit-hash", append(Terms::default(), record(sample()))),
        ("Append/metadata", append(Terms::default(), with_metadata.into())),
        ("Append/compressed", compressed_append()),
        ("Append/short", short_append()),
        ("Append/encrypted", append(Terms::default(), Stored::Sealed("ciphertext".into()))),
        ("Append/conditional", append(Terms { next: sample(), ..Terms::default() }, record(None))),
        ("Append/mirrored", append(Terms { next: sample(), arrival_ms: Some(7), numbered: None }, record(None))),
        ("Append/bookmark", append(Terms { numbered: Some(bookmarked), ..Terms::default() }, record(None))),
        ("Append/idempotent", append(Terms { numbered: Some(numbered), ..Terms::default() }, record(None))),
    ]
}

/// The frame is given, since another version of zstd may compress the same record to other bytes.
fn compressed_append() -> GroupCommand {
    let frame = b"\x28\xb5\x2f\xfd\x04\x48\x9d\x00\x00\x60\x00\x00\x03\x00\x58\x02\x00\x00\x6b\x65\x79\x78\x01\x00\x54\x2a\x90\x04\x47\x25\x99\xd4";
    let records = EncodedRecords::parse_received(frame[..].into(), 611).unwrap();
    assert!(records.records().eq([Record::new(PartitionKey::parse("key").unwrap(), vec![b'x'; 600])]));
    append_with_compression(Part::Encoded(records))
}

fn short_append() -> GroupCommand {
    append_with_compression(Record::new(PartitionKey::parse("key").unwrap(), "data").into())
}

fn append_with_compression(part: Part) -> GroupCommand {
    let shard: ShardId = sample();
    let mut batch = BatchBuilder::new(1_700_000_000_000);
    batch.compress(shard.stream);
    batch.push(shard, part);
    GroupCommand::decode(batch.finish().payload).unwrap()
}

/// Asserts that every tag that `decode` knows has a sample.
fn assert_all_tags<T>(encodings: &Encodings, decode: fn(&[u8]) -> Result<T, DecodeError>) {
    let sampled: BTreeSet<u8> = encodings.values().map(|bytes| bytes[1]).collect();
    let is_known = |tag: &u8| !matches!(decode(&[1, *tag]), Err(DecodeError::UnknownTag { .. }));
    let known: BTreeSet<u8> = (0..=u8::MAX).filter(is_known).collect();
    assert_eq!(sampled, known, "add the new command to this test's list");
}
