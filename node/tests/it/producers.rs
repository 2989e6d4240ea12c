//! Producers that number their records, against real nodes: a call that is repeated stores nothing twice.

use std::time::Duration;

use braid_proto::v1;
use braid_proto::v1::{ErrorReason, Outcome, ShardIteratorType as Kind};
use braid_stream::Level;
use braid_stream::command::{GroupCommand, SealShard};
use braid_stream::ids::{GroupId, ShardId};
use braid_stream::limits::PRODUCER_MS;
use braid_stream::name::StreamName;
use tonic::Code;

use crate::support::TestCluster;
use crate::support::calls::{Client, client, detail, entry, get, iterator, settle_as, shards, texts};
use crate::support::sentinel::create;
use crate::support::signed::{SIGNED, ask, request as signed_request};

fn request(epoch: u64, records: &[(u64, &str, &str)]) -> v1::PutRecordsRequest {
    let numbered =
        |(number, key, data): &(u64, &str, &str)| v1::PutRecordsRequestEntry { number: *number, ..entry(key, data) };
    v1::PutRecordsRequest {
        stream_name: "s".into(),
        records: records.iter().map(numbered).collect(),
        producer: Some(v1::ProducerRun { name: "billing".into(), epoch, hash_key_ranges: vec![] }),
        ..Default::default()
    }
}

async fn put(client: &mut Client, request: &v1::PutRecordsRequest) -> Vec<v1::PutRecordsResultEntry> {
    client.put_records(request.clone()).await.unwrap().into_inner().records
}

async fn open(client: &mut Client) -> v1::OpenProducerResponse {
    let request = v1::OpenProducerRequest { stream_name: "s".into(), producer: "billing".into() };
    client.open_producer(request).await.unwrap().into_inner()
}

/// Splits the stream's only shard.
async fn split(client: &mut Client) {
    let stream_name = "s".to_string();
    let shard_to_split = "shardId-000000000000".to_string();
    client.split_shard(v1::SplitShardRequest { stream_name, shard_to_split, ..Default::default() }).await.unwrap();
    settle_as(client, "s", |it| it.open_shard_count == 2).await;
}

/// Everything in the stream, shard by shard.
async fn stored(client: &mut Client) -> Vec<String> {
    let mut all = Vec::new();
    for shard in shards(client, "s").await {
        let horizon = iterator(client, "s", &shard.shard_id, Kind::TrimHorizon, "", 0).await;
        all.extend(texts(&get(client, &horizon, 0).await.unwrap().records));
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_call_stores_nothing_twice_even_after_a_split() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 1).await;
    let epoch = open(&mut client).await.epoch;
    let keys = ["a", "b", "c", "d", "e", "f"];
    let records: Vec<_> = (1..).zip(keys).map(|(number, key)| (number, key, key)).collect();
    let call = request(epoch, &records);
    let first = put(&mut client, &call).await;
    assert!(first.iter().all(|it| it.outcome() == Outcome::Appended && !it.repeated), "{first:?}");

    split(&mut client).await;
    for node in 0..3 {
        let mut other = crate::support::calls::client(&cluster, node).await;
        let again = put(&mut other, &call).await;
        assert!(again.iter().all(|it| it.repeated), "{again:?}");
        let places = |it: &[v1::PutRecordsResultEntry]| {
            it.iter().map(|it| (it.shard_id.clone(), it.sequence_number.clone())).collect::<Vec<_>>()
        };
        assert_eq!(places(&again), places(&first), "the caller learns where they are");
    }
    assert_eq!(stored(&mut client).await, keys);

    // A call that has only some of its records stored: the rest is appended.
    let more: Vec<_> = (1..).zip(["a", "b", "c", "d", "e", "f", "g"]).map(|(number, key)| (number, key, key)).collect();
    let longer = put(&mut client, &request(epoch, &more)).await;
    assert_eq!(longer.iter().map(|it| it.repeated).collect::<Vec<_>>(), [true, true, true, true, true, true, false]);

    // Other records under the same numbers are neither stored nor called stored.
    let other = put(&mut client, &request(epoch, &[(1, "a", "something else")])).await;
    assert_eq!((other[0].outcome(), other[0].error_code()), (Outcome::Unknown, ErrorReason::NumberPassed), "{other:?}");
    assert_eq!(stored(&mut client).await.len(), 7);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_run_learns_how_far_the_old_one_was_and_locks_it_out() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut client = client(&cluster, 1).await;
    create(&mut client, "s", 4).await;
    let old = open(&mut client).await;
    assert_eq!(old.stored, []);
    let done = put(&mut client, &request(old.epoch, &[(7, "a", "1"), (9, "b", "2")])).await;
    assert!(done.iter().all(|it| it.outcome() == Outcome::Appended), "{done:?}");

    let new = open(&mut client).await;
    assert!(new.epoch > old.epoch);
    let mut numbers: Vec<u64> = new.stored.iter().map(|it| it.number).collect();
    numbers.sort_unstable();
    assert!([vec![7, 9], vec![9]].contains(&numbers), "by shard: {numbers:?}");
    for key in ["a", "b", "c", "d", "e", "f"] {
        let late = put(&mut client, &request(old.epoch, &[(10, key, "late")])).await;
        assert_eq!(
            (late[0].outcome(), late[0].error_code()),
            (Outcome::Refused, ErrorReason::ProducerFenced),
            "{late:?}"
        );
    }
    let done = put(&mut client, &request(new.epoch, &[(10, "a", "3")])).await;
    assert_eq!(done[0].outcome(), Outcome::Appended, "{done:?}");
    assert_eq!(stored(&mut client).await.len(), 3);

    // Numbers that don't grow, and none at all.
    let wrong = put(&mut client, &request(new.epoch, &[(12, "a", "4"), (11, "a", "5")])).await;
    assert!(wrong.iter().all(|it| it.error_code() == ErrorReason::InvalidArgument), "{wrong:?}");
    let status = client.put_records(request(new.epoch, &[(0, "a", "6")])).await.unwrap_err();
    assert_eq!(detail(&status).field, "records[0].number");

    an_old_run_stays_fenced_in_a_group_that_has_forgotten_it(&cluster, new.epoch).await;
    cluster.stop_all().await;
}

/// Clients open a forgotten producer again, which would fence the newer run. A group that never heard of a producer is in the same
/// state as one that has forgotten it.
async fn an_old_run_stays_fenced_in_a_group_that_has_forgotten_it(cluster: &TestCluster, now_ms: u64) {
    let mut node = client(cluster, 0).await;
    let shards = shards(&mut node, "s").await;
    let busy = &shards[0];
    let quiet = shards.iter().find(|shard| shard.group != busy.group).unwrap();
    let call = |epoch: u64, shard: &v1::Shard| {
        let mut call = request(epoch, &[(1, "k", "data")]);
        call.producer.as_mut().unwrap().name = "lopsided".into();
        call.records[0].explicit_hash_key = shard.hash_key_range.clone().unwrap().starting_hash_key;
        call
    };
    let old = call(now_ms - 2 * PRODUCER_MS, quiet);
    assert_eq!(put(&mut node, &old).await[0].error_code(), ErrorReason::ProducerForgotten);
    assert_eq!(put(&mut node, &call(now_ms, busy)).await[0].outcome(), Outcome::Appended);
    for index in 0..3 {
        let late = put(&mut client(cluster, index).await, &old).await;
        let why = (late[0].outcome(), late[0].error_code());
        assert_eq!(why, (Outcome::Refused, ErrorReason::ProducerFenced), "{late:?}");
    }
}

/// Each range takes room in the memory of three nodes, and every append copies them all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_can_t_count_in_ever_more_ranges() {
    const STEP: u128 = 1 << 100;
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 1).await;
    let epoch = open(&mut client).await.epoch;
    let call = |number: u64, range_of: &dyn Fn(u128) -> (u128, u128)| {
        let mut call = request(epoch, &vec![(number, "k", "data"); 500]);
        let run = call.producer.as_mut().unwrap();
        for (nth, record) in (0..).zip(&mut call.records) {
            let (start, end) = range_of(nth);
            record.explicit_hash_key = start.to_string();
            run.hash_key_ranges
                .push(v1::HashKeyRange { starting_hash_key: start.to_string(), ending_hash_key: end.to_string() });
        }
        call
    };
    let part =
        |nth: u64| move |range: u128| (range * STEP + u128::from(nth) * 8, range * STEP + u128::from(nth) * 8 + 7);
    for nth in 0..2 {
        let done = put(&mut client, &call(1, &part(nth))).await;
        assert!(done.iter().all(|it| it.outcome() == Outcome::Appended), "{nth}: {:?}", done[0]);
    }
    let more = put(&mut client, &call(1, &part(2))).await;
    assert!(more.iter().all(|it| it.error_code() == ErrorReason::LimitExceeded), "{:?}", more[0]);
    // The same ranges, and larger ones.
    let same = put(&mut client, &call(2, &part(0))).await;
    assert!(same.iter().all(|it| it.outcome() == Outcome::Appended), "{:?}", same[0]);
    let whole = put(&mut client, &request(epoch, &[(3, "k", "data")])).await;
    assert_eq!(whole[0].outcome(), Outcome::Appended, "{whole:?}");
    let more = put(&mut client, &call(4, &part(2))).await;
    assert!(more.iter().all(|it| it.outcome() == Outcome::Appended), "{:?}", more[0]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_on_condition_comes_right_after_the_record_that_it_names() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut client = client(&cluster, 2).await;
    create(&mut client, "s", 1).await;
    let beginning = shards(&mut client, "s").await[0].sequence_number_range.clone().unwrap().starting_sequence_number;
    let after = |number: &str, data: &str| v1::PutRecordsRequest {
        stream_name: "s".into(),
        records: vec![entry("k", data)],
        after_sequence_number: number.into(),
        ..Default::default()
    };
    let first = put(&mut client, &after(&beginning, "1")).await.remove(0);
    assert_eq!(first.outcome(), Outcome::Appended, "{first:?}");
    // All or none: so the call fails as a whole, and says where the shard is.
    let late = client.put_records(after(&beginning, "not first")).await.unwrap_err();
    let why = detail(&late);
    assert_eq!((why.outcome(), why.reason()), (Outcome::Refused, ErrorReason::NotLast), "{late:?}");
    assert_eq!(why.last_sequence_number, first.sequence_number);
    let second = put(&mut client, &after(&first.sequence_number, "2")).await.remove(0);
    assert_eq!(second.outcome(), Outcome::Appended, "{second:?}");
    // The records of two ranges would come one after the other, so only the first one right after the named record.
    let mut halves = request(open(&mut client).await.epoch, &[(1, "a", "3"), (2, "b", "4")]);
    halves.after_sequence_number = second.sequence_number.clone();
    let (half, bounds) = (1_u128 << 127, [0, (1 << 127) - 1, 1 << 127, u128::MAX].map(|it| it.to_string()));
    for (record, key) in halves.records.iter_mut().zip([0, half]) {
        record.explicit_hash_key = key.to_string();
    }
    let ranges = bounds
        .chunks(2)
        .map(|it| v1::HashKeyRange { starting_hash_key: it[0].clone(), ending_hash_key: it[1].clone() });
    halves.producer.as_mut().unwrap().hash_key_ranges = ranges.collect();
    let together =
        v1::PutRecordsRequest { after_sequence_number: String::new(), all_or_nothing: true, ..halves.clone() };
    for request in [&halves, &together] {
        let refused = put(&mut client, request).await;
        assert!(refused.iter().all(|it| it.error_code() == ErrorReason::InvalidArgument), "{refused:?}");
    }
    halves.producer.as_mut().unwrap().hash_key_ranges = vec![];
    let both = put(&mut client, &halves).await;
    assert!(both.iter().all(|it| it.outcome() == Outcome::Appended), "{both:?}");
    assert_eq!(stored(&mut client).await, ["1", "2", "3", "4"]);

    // The shard with the last record is split: the writer learns where its key goes on.
    split(&mut client).await;
    let moved = detail(&client.put_records(after(&both[1].sequence_number, "5")).await.unwrap_err());
    assert_eq!((moved.outcome(), moved.reason()), (Outcome::Refused, ErrorReason::NotLast), "{moved:?}");
    let fifth = put(&mut client, &after(&moved.last_sequence_number, "5")).await.remove(0);
    assert_eq!(fifth.outcome(), Outcome::Appended, "{fifth:?}");
    cluster.stop_all().await;
}

/// From reading the code: the records for the named shard were appended, and the others refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_are_appended_together_belong_to_one_shard() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 2).await;
    let shards = shards(&mut client, "s").await;
    let beginning = shards[0].sequence_number_range.clone().unwrap().starting_sequence_number;
    let call = |keys: [u128; 2], after: &str, all_or_nothing| v1::PutRecordsRequest {
        stream_name: "s".into(),
        records: keys
            .iter()
            .map(|key| v1::PutRecordsRequestEntry { explicit_hash_key: key.to_string(), ..entry("k", "data") })
            .collect(),
        after_sequence_number: after.into(),
        all_or_nothing,
        ..Default::default()
    };
    for request in [call([0, 1 << 127], &beginning, false), call([0, 1 << 127], "", true)] {
        let refused = client.put_records(request).await.unwrap_err();
        let why = detail(&refused);
        assert_eq!((why.outcome(), why.field.as_str()), (Outcome::Refused, "records[1]"), "{refused:?}");
    }
    assert_eq!(stored(&mut client).await.len(), 0);
    let done = put(&mut client, &call([0, 1], "", true)).await;
    assert!(done.iter().all(|it| it.outcome() == Outcome::Appended), "{done:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_can_take_one_producers_records_only() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 1).await;
    let only = |name: Option<&str>| v1::ChangeAttributesRequest {
        stream_name: "s".into(),
        change: Some(v1::change_attributes_request::Change::OnlyProducer(v1::OnlyProducerChange {
            producer: name.map(String::from),
        })),
        ..Default::default()
    };
    client.change_attributes(only(Some("billing"))).await.unwrap();
    settle_as(&mut client, "s", |it| it.only_producer == "billing").await;
    let anybody = || v1::PutRecordsRequest { producer: None, ..request(0, &[(0, "k", "stranger")]) };
    let epoch = open(&mut client).await.epoch;
    for round in 1..=2 {
        for node in 0..3 {
            let mut node = crate::support::calls::client(&cluster, node).await;
            let refused = put(&mut node, &anybody()).await;
            let why = (refused[0].outcome(), refused[0].error_code());
            assert_eq!(why, (Outcome::Refused, ErrorReason::NotTheProducer), "{refused:?}");
            let other = v1::OpenProducerRequest { stream_name: "s".into(), producer: "other".into() };
            assert_eq!(detail(&node.open_producer(other).await.unwrap_err()).reason(), ErrorReason::NotTheProducer);
        }
        // An SDK would send a record again that only has an error of its own.
        let body = r#"{"StreamName":"s","Records":[{"Data":"aGk=","PartitionKey":"k"}]}"#;
        let (status, answer) = ask(cluster.node(0), signed_request(("a", "b"), "PutRecords", body, SIGNED)).await;
        assert!(status == 400 && answer.contains("AccessDeniedException"), "{status}: {answer}");
        let done = put(&mut client, &request(epoch, &[(round, "k", "mine")])).await;
        assert_eq!(done[0].outcome(), Outcome::Appended, "{done:?}");
        if round == 1 {
            // Its children are in other groups.
            split(&mut client).await;
        }
    }
    client.change_attributes(only(None)).await.unwrap();
    settle_as(&mut client, "s", |it| it.only_producer.is_empty()).await;
    assert_eq!(put(&mut client, &anybody()).await[0].outcome(), Outcome::Appended);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_data_fails_for_good_and_bookmarks_wait_for_their_level() {
    let mut cluster = TestCluster::start_with(|config| config.level = Level::ONLY_PRODUCERS).await;
    let mut node = client(&cluster, 0).await;
    create(&mut node, "s", 1).await;
    let opened = open(&mut node).await;
    for (data, status, word) in [("aGk=", 200, "ShardId"), ("aGk=", 200, "ShardId"), ("aG8=", 400, "InvalidArgument")] {
        let body = format!(r#"{{"StreamName":"s","Records":[{{"Data":"{data}","PartitionKey":"k"}}]}}"#);
        let mut call = signed_request(("a", "b"), "PutRecords", &body, SIGNED);
        call.headers_mut().insert("x-braid-producer", format!("billing/{}/1", opened.epoch).parse().unwrap());
        let response = ask(cluster.node(0), call).await;
        assert!(response.0 == status && response.1.contains(word), "{data}: {response:?}");
    }
    let bookmarked = |epoch, number: u8| {
        let mut call = request(epoch, &[(number.into(), "k", "marked")]);
        call.records[0].bookmark = vec![number; 32].into();
        call
    };
    let early = put(&mut node, &bookmarked(opened.epoch, 2)).await;
    assert!(!opened.keeps_bookmarks && early[0].error_message.contains("feature level 7"), "{early:?}");
    assert_eq!(stored(&mut node).await, ["hi"]);

    for index in 0..3 {
        cluster.stop(index).await;
        cluster.configs[index].level = Level::NEWEST;
        cluster.restart(index).await;
        cluster.ready().await;
    }
    client(&cluster, 0).await.upgrade_cluster(v1::UpgradeClusterRequest { finalize: true }).await.unwrap();
    // Two of the three nodes forward the calls.
    for (index, number) in (0..3).zip(2..) {
        let mut node = client(&cluster, index).await;
        let epoch = open(&mut node).await.epoch;
        assert_eq!(put(&mut node, &bookmarked(epoch, number)).await[0].outcome(), Outcome::Appended);
        assert_eq!(open(&mut node).await.receipts[0].bookmark, vec![number; 32]);
    }
    cluster.stop_all().await;
}

/// A producer that was told "refused" would send the record again under a new number.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_races_its_repetition_is_acknowledged_twice_and_stored_once() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.throttle = false).await;
    let (mut first, mut second) = (client(&cluster, 0).await, client(&cluster, 0).await);
    create(&mut first, "s", 1).await;
    let epoch = open(&mut first).await.epoch;
    for number in 1..=50 {
        let call = request(epoch, &[(number, "key", &number.to_string())]);
        let (one, other) = tokio::join!(put(&mut first, &call), put(&mut second, &call));
        assert_eq!([one[0].outcome(), other[0].outcome()], [Outcome::Appended; 2], "{one:?} {other:?}");
    }
    assert_eq!(stored(&mut first).await, Vec::from_iter((1..=50).map(|number| number.to_string())));
    cluster.stop_all().await;
}

/// A split is held after its first step. The children would not hear of the new run, and take the old one's records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_is_not_opened_while_some_hash_keys_have_no_open_shard() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.data_groups = 1).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 2).await;
    open(&mut client).await;
    let groups = cluster.node(0).groups();
    let stream = groups.catalog().unwrap().state(|it| it.stream(&StreamName::parse("s").unwrap()).unwrap().id);
    let seal = SealShard { at_ms: 0, shard: ShardId { stream, index: 0 }, children: vec![2, 3] };
    groups.get(GroupId(1)).unwrap().propose(GroupCommand::SealShard(seal)).await.unwrap();

    let mut again =
        tonic::Request::new(v1::OpenProducerRequest { stream_name: "s".into(), producer: "billing".into() });
    again.set_timeout(Duration::from_secs(1));
    let status = client.open_producer(again).await.unwrap_err();
    assert!(matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled), "{status:?}");
    cluster.stop_all().await;
}
