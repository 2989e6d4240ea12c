//! Lambda's rules, one example each.

use super::*;

fn raises_for(bad: u64) -> impl Fn(&[Record]) -> Reply {
    move |records| if records.iter().any(|record| record.id == bad) { raise() } else { list([]) }
}

fn lists_from(bad: u64) -> impl Fn(&[Record]) -> Reply {
    move |records| list(records.iter().skip_while(|record| record.id != bad))
}

#[tokio::test(start_paused = true)]
async fn an_exhausted_event_is_rejected_and_the_next_one_is_tried() {
    let (sink, events) = scripted(Trigger { batch_size: Some(2), retries: Some(2), ..spec() }, raises_for(3));
    let started = Instant::now();
    let prepared = sink.prepare(&batch(0..6)).await.unwrap();
    assert_eq!(events.take(), [[0, 1], [2, 3], [2, 3], [2, 3], [4, 5]]);
    assert_eq!(rejected(&prepared), [(2, "ValueError", 3), (3, "ValueError", 3)]);
    assert_eq!(started.elapsed(), 5 * INVOCATION + Duration::from_millis(100 + 200));

    assert_eq!(rejected(&sink.prepare(&batch(0..6)).await.unwrap()), rejected(&prepared));
    assert!(events.take().is_empty(), "a repeated batch needs no invocation");
}

#[tokio::test(start_paused = true)]
async fn bisecting_isolates_a_bad_record_and_costs_no_attempt() {
    let (sink, events) = scripted(Trigger { bisect: true, retries: Some(1), ..spec() }, raises_for(2));
    assert_eq!(rejected(&finish(&sink, &batch(0..4)).await), [(2, "ValueError", 2)]);
    assert_eq!(events.take(), [&[0, 1, 2, 3][..], &[0, 1], &[2, 3], &[2], &[2], &[3]]);
}

#[tokio::test(start_paused = true)]
async fn a_partial_response_costs_only_its_first_record_an_attempt() {
    let (sink, events) = scripted(Trigger { retries: Some(1), ..spec() }, lists_from(1));
    assert_eq!(rejected(&finish(&sink, &batch(0..4)).await), [(1, "BatchItemFailure", 2)]);
    assert_eq!(events.take(), [&[0, 1, 2, 3][..], &[1, 2, 3], &[2, 3]]);

    let (sink, _) = scripted(Trigger { ignore_item_failures: true, ..spec() }, lists_from(1));
    assert_eq!(rejected(&finish(&sink, &batch(0..4)).await), []);
}

#[tokio::test(start_paused = true)]
async fn a_malformed_list_fails_the_whole_event() {
    let list = |items| format!(r#"{{"batchItemFailures":{items}}}"#);
    let good = ["", "null", "{}", "OK", "[1]"].map(String::from).into_iter().chain(["null", "[]"].map(list));
    let bad = [r#"[{"itemIdentifier":""}]"#, r#"[{"itemIdentifier":null}]"#, r#"[{"id":"1"}]"#, "7", "["].map(list);
    for (response, failed) in good.map(|response| (response, 0)).chain(bad.map(|response| (response, 2))) {
        let body = Bytes::from(response.clone());
        let (sink, _) = scripted(Trigger { retries: Some(0), ..spec() }, move |_| Ok(Ok(body.clone())));
        assert_eq!(finish(&sink, &batch(0..2)).await.rejected.len(), failed, "{response}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocked_shard_says_why_and_repeats_only_the_failed_event() {
    let (sink, events) = scripted(spec(), lists_from(1));
    let stall = sink.prepare(&batch(0..3)).await.err().unwrap().0;
    let number = testing::sequence_number(1).to_string();
    for part in ["shardId-000000000000", &number, "no retry or age limit", "BatchItemFailure"] {
        assert!(stall.contains(part), "{stall}");
    }
    events.take();
    let mut longer = batch(0..4);
    assert!(sink.prepare(&longer).await.is_err());
    assert_eq!(events.take(), [[1, 2]]);

    longer.attempt.epoch += 1;
    assert!(sink.prepare(&longer).await.is_err());
    assert_eq!(events.take()[0], [0, 1, 2, 3], "a new lease starts afresh");
}

#[tokio::test(start_paused = true)]
async fn old_records_are_rejected_except_in_a_replay() {
    let (sink, events) = scripted(Trigger { max_age_ms: Some(3_600_000), ..spec() }, lists_from(0));
    let mut batch = batch(0..3);
    for (row, arrival_ms) in batch.rows.iter_mut().zip([0, 0, braid_env::time::wall_ms()]) {
        row.arrival_ms = arrival_ms;
    }
    assert_eq!(rejected(&finish(&sink, &batch).await), [(0, "RecordAgeExceeded", 0), (1, "RecordAgeExceeded", 0)]);
    assert_eq!(events.take(), [[2]]);

    batch.id.replay = true;
    batch.rows[2].id.sequence_number.shard_index = 1;
    assert_eq!(rejected(&finish(&sink, &batch).await), [(0, "BatchItemFailure", 3)]);
    assert_eq!(events.take()[2..], [&[0, 1][..], &[1], &[2]]);
}

#[tokio::test(start_paused = true)]
async fn a_replay_always_bisects() {
    let (sink, _) = scripted(Trigger { retries: Some(0), ..spec() }, raises_for(2));
    let mut batch = batch(0..4);
    batch.id.replay = true;
    assert_eq!(rejected(&finish(&sink, &batch).await), [(2, "ValueError", 1)]);
}

#[tokio::test(start_paused = true)]
async fn an_event_or_a_response_that_is_too_large_is_halved() {
    for error in [HandlerError::response_too_large(), HandlerError::new("Http.413", "too large")] {
        let script = move |records: &[Record]| if records.len() > 2 { Ok(Err(error.clone())) } else { list([]) };
        let (sink, events) = scripted(Trigger { retries: Some(0), ..spec() }, script);
        assert_eq!(rejected(&finish(&sink, &batch(0..4)).await), []);
        assert_eq!(events.take(), [&[0, 1, 2, 3][..], &[0, 1], &[2, 3]]);
    }
}

#[tokio::test(start_paused = true)]
async fn events_are_cut_at_the_payload_limit() {
    let (sink, events) =
        scripted(Trigger { filters: vec![r#"{"partitionKey":["k"]}"#.into()], ..spec() }, |_| list([]));
    let sizes_kib = [0, 2_400, 2_400, 4_608, 0, 0];
    let mut batch = testing::batch(0, (0..).zip(sizes_kib).map(|(id, kib)| format!("{id}{}", " ".repeat(kib << 10))));
    batch.rows[4].partition_key = "filtered".into();
    let prepared = finish(&sink, &batch).await;
    assert_eq!((rejected(&prepared), prepared.filtered), (vec![(3, "RequestTooLarge", 0)], 1));
    assert_eq!(events.take(), [&[0, 1][..], &[2], &[5]]);
}

#[tokio::test(start_paused = true)]
async fn lanes_run_concurrently() {
    let (sink, events) = scripted(Trigger { parallelism: Some(4), ..spec() }, |_| list([]));
    let mut batch = batch(0..100);
    for row in &mut batch.rows {
        row.partition_key = row.offset.to_string();
    }
    let started = Instant::now();
    finish(&sink, &batch).await;
    assert_eq!((events.take().len(), started.elapsed()), (4, INVOCATION));
}
