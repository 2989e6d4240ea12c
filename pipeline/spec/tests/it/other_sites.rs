//! The specs that reach another site: their stored bytes, and the feature level that they need.

use braid_pipeline::*;

use crate::specs::{check, delivery};

fn cluster() -> Option<RemoteCluster> {
    Some(RemoteCluster { endpoints: vec!["http://h:1".into()], ca: String::new() })
}

fn level<S: Spec>(spec: &S) -> u32 {
    Kind::named(S::KIND).unwrap().level(&check(spec, None).unwrap().spec).0
}

#[test]
fn they_need_level_22() {
    let mirror = Mirror { lease_stream: "l".into(), source: cluster(), streams: vec!["s".into()], ..Mirror::default() };
    let remote = RemoteStream { cluster: cluster(), stream: "all".into(), ..RemoteStream::default() };
    let kinesis = Source { stream: "s".into(), url: "kinesis+https://h/s".into(), ..Source::default() };
    assert_eq!([level(&mirror), level(&delivery(Destination::RemoteStream(remote))), level(&kinesis)], [22; 3]);
}

#[test]
fn stored_specs_keep_their_bytes() {
    let mirror = Mirror {
        lease_stream: "l".into(),
        source: Some(RemoteCluster { endpoints: vec!["e".into()], ca: "c".into() }),
        streams: vec!["s".into()],
        prefix: "p".into(),
        kcl_applications: [("a".into(), "s".into())].into(),
        accepted_gaps_ms: 6,
        promotion: Some(Promotion { terms: [("s".into(), 7)].into(), forced: true, fence_until_ms: 3 }),
    };
    let golden = b"\n\x01l\x12\x06\n\x01e\x12\x01c\x1a\x01s\"\x01p\x2a\x06\n\x01a\x12\x01s\x30\x06\x3a\x0b\n\x05\n\x01s\x10\x07\x10\x01\x18\x03";
    assert_eq!(mirror.encode_to_vec(), golden);

    let cluster = Some(RemoteCluster::default());
    let remote = RemoteStream { cluster, stream: "t".into(), origin: "o".into(), bytes_per_s: 4 };
    let golden = b"\n\x01s\xca\x03\x0a\n\x00\x12\x01t\x1a\x01o\x20\x04";
    assert_eq!(delivery(Destination::RemoteStream(remote)).encode_to_vec(), golden);
}

#[test]
fn stored_progress_keeps_its_bytes() {
    let readers_ahead = vec!["r".into()];
    let mirror =
        MirrorProgress { complete_ms: 1, streams: 2, readers_ahead, records: 4, slowest: "s".into(), listed_ms: 6 };
    let golden = b"\x3a\x0e\x08\x01\x10\x02\x1a\x01r\x20\x04\x2a\x01s\x30\x06";
    assert_eq!(Progress { mirror: Some(mirror), ..Progress::default() }.encode_to_vec(), golden);

    let shard = KinesisShard { sequence: vec![0x42], number: 2, is_stored: true, complete_s: 4, is_finished: true };
    let shards = [(9, shard)].into();
    let kinesis = KinesisProgress {
        created_s: 1,
        shards,
        stored_ms: 3,
        resolved_version: 4,
        records: 5,
        accepted_s: 6,
        expired_s: 7,
        retention_s: 8,
    };
    let golden =
        b"\x08\x01\x12\x0f\x08\x09\x12\x0b\n\x01\x42\x10\x02\x18\x01\x20\x04\x28\x01\x18\x03\x20\x04\x28\x05\x30\x06\
        \x38\x07\x40\x08";
    assert_eq!(kinesis.encode_to_vec(), golden);
}
