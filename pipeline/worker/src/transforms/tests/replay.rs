//! Fails some outputs of a record, changes the jq program, and replays them from their stored form.

use std::collections::BTreeSet;

use braid_pipeline::Failure;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::runner::rows;

const UID: &str = "uid";
const RECORD: &str = r#"["a","B","c"]"#;

/// A destination that rejects rows with a capital letter, and its error stream.
#[derive(Default)]
struct Outcome {
    stored: Vec<Row>,
    errors: Vec<Bytes>,
    filtered: u64,
}

impl Outcome {
    async fn deliver(program: &str, record: &'static str) -> Outcome {
        let mut outcome = Outcome::default();
        outcome.write(apply(&jq(program), &[record]).await);
        outcome
    }

    fn write(&mut self, Transformed { rows, mut rejected, filtered, .. }: Transformed) {
        for row in rows {
            if row.data.iter().any(u8::is_ascii_uppercase) {
                rejected.push(row.reject("delivery-failed", "Capital", ""));
            } else {
                assert!(self.stored.iter().all(|stored| stored.id != row.id), "{} is used twice", row.id);
                self.stored.push(row);
            }
        }
        let failures = rows::to_failures(UID, testing::batch(0, [""]).id, rejected);
        self.errors.extend(failures.values().map(|failure| Bytes::from(failure.to_json())));
        self.filtered += filtered;
    }

    fn take_failed_rows(&mut self, by_position: bool) -> Vec<Row> {
        let row = |json: Bytes| {
            let (id, failure) = rows::parse_failure(UID, &json).unwrap();
            rows::replayed_row(id, &failure, 0, failure.data().unwrap().into(), by_position)
        };
        self.errors.drain(..).map(row).collect()
    }

    async fn replay(&mut self, program: &str, by_position: bool) {
        let rows = self.take_failed_rows(by_position);
        self.write(jq(program).apply(rows).await.unwrap());
    }

    /// What is stored, and the number of failures that wait.
    fn state(&self) -> (String, usize) {
        (texts(&self.stored).join(" ").replace('"', ""), self.errors.len())
    }
}

#[tokio::test]
async fn a_changed_program_delivers_the_failed_output_or_fails_again() {
    for (program, stored, waiting, filtered) in [
        (".[] | ascii_downcase", "a c b", 0, 0),
        ("reverse[] | ascii_downcase", "a c b", 0, 0),
        (".[1, 0, 2] | ascii_downcase", "a c b", 0, 0),
        (r#".[] | select(. != "B")"#, "a c", 0, 1),
        ("empty", "a c", 0, 1),
        (".[1:][] | ascii_downcase", "a c", 1, 0),
        (r#".[1:][], "d" | ascii_downcase"#, "a c", 1, 0),
        (r#""d", .[] | ascii_downcase"#, "a c", 1, 0),
        (r#".[] | ascii_downcase + "!""#, "a c", 1, 0),
        ("error", "a c", 1, 0),
        ("", "a c", 1, 0),
    ] {
        let mut outcome = Outcome::deliver(".[]", RECORD).await;
        outcome.replay(program, false).await;
        assert_eq!((outcome.state(), outcome.filtered), ((stored.into(), waiting), filtered), "{program}");
        if waiting > 0 {
            outcome.replay(".[] | ascii_downcase", false).await;
            assert_eq!(outcome.state(), ("a c b".into(), 0), "after {program}");
        }
    }
}

#[tokio::test]
async fn if_no_output_was_delivered_the_program_may_make_any() {
    for (program, stored) in [("length", "2"), (r#""x", "y", "z", "w""#, "x y z w")] {
        let mut outcome = Outcome::deliver(".[]", r#"["A","B"]"#).await;
        outcome.replay(program, false).await;
        assert_eq!(outcome.state(), (stored.into(), 0));
    }
}

#[tokio::test]
async fn an_unchanged_program_need_not_be_deterministic() {
    let program = ".[] | [., now]";
    let rows = Outcome::deliver(program, RECORD).await.take_failed_rows(false);
    let replayed = jq(program).apply(rows).await.unwrap();
    assert!(matches!(texts(&replayed.rows)[..], [text] if text.starts_with(r#"["B","#)));
}

#[tokio::test]
async fn by_position_takes_a_program_that_changes_every_output_but_not_their_number() {
    let mut outcome = Outcome::deliver(".[]", RECORD).await;
    outcome.replay(r#".[1:][] | ascii_downcase + "!""#, true).await;
    assert_eq!(outcome.state(), ("a c".into(), 1));
    outcome.replay(r#".[] | ascii_downcase + "!""#, true).await;
    assert_eq!(outcome.state(), ("a c b!".into(), 0));
}

#[tokio::test]
async fn a_failure_with_only_an_index_needs_by_position() {
    let mut outcome = Outcome::deliver(".[]", RECORD).await;
    let mut failure: Failure = serde_json::from_slice(&outcome.errors[0]).unwrap();
    failure.details.clear();
    outcome.errors = vec![failure.to_json().into()];
    for (program, by_position) in [(r#".[] | select(. != "B")"#, false), (".[0]", true)] {
        outcome.replay(program, by_position).await;
        assert_eq!(outcome.state(), ("a c".into(), 1));
    }
    outcome.replay(".[] | ascii_downcase", true).await;
    assert_eq!(outcome.state(), ("a c b".into(), 0));
}

#[tokio::test]
async fn the_stored_form_is_stable_and_outlasts_the_data() {
    let outcome = Outcome::deliver(".[]", RECORD).await;
    let failure: Failure = serde_json::from_slice(&outcome.errors[0]).unwrap();
    let golden = r#"{"version":1,"digests":"kiQfBo+RkhSsjYNCu7I2LZVcyhzrpFBSh5kj2gINFTM=","failed":"Ag==","position":1,"unusedIndex":3}"#;
    assert_eq!(failure.details["jqOutputs"], golden.parse::<serde_json::Value>().unwrap());

    let large = Failure { raw_data: Some("x".repeat(5_000)), ..failure.clone() };
    let short: Failure = serde_json::from_slice(rows::error_record(&large, 4_096).data()).unwrap();
    assert_eq!(short, Failure { raw_data: None, ..failure });
}

#[tokio::test]
async fn a_batch_that_is_repeated_after_an_update_keeps_every_output() {
    for (program, stored) in [(".[]", "a c"), (r#".[] | select(. != "B")"#, "a c"), ("reverse[]", "a c")] {
        let first_attempt = Outcome::deliver(".[]", RECORD).await;
        let failed = first_attempt.errors.iter().map(|json| rows::parse_failure(UID, json).unwrap()).collect();
        let mut outcome = Outcome { errors: first_attempt.errors, ..Outcome::default() };
        let rows = rows::without_failed(testing::batch(0, [RECORD]).rows, &failed);
        outcome.write(jq(program).apply(rows).await.unwrap());
        assert_eq!(outcome.state(), (stored.into(), 1), "{program}");
    }
}

#[tokio::test]
async fn a_replay_that_is_repeated_keeps_the_outputs_that_its_program_adds() {
    let transforms = jq(r#""x", "Y", "z""#);
    let mut first_attempt = Outcome::deliver(".[]", r#"["A","B"]"#).await;
    let replayed = first_attempt.take_failed_rows(false);
    first_attempt.write(transforms.apply(replayed.clone()).await.unwrap());
    assert_eq!(first_attempt.state(), ("x z".into(), 1));

    let failed = first_attempt.errors.iter().map(|json| rows::parse_failure(UID, json).unwrap()).collect();
    let mut repeated = transforms.apply(rows::without_failed(replayed, &failed)).await.unwrap().rows;
    repeated.retain(|row| !failed.contains_key(&row.id));
    assert_eq!(texts(&repeated), texts(&first_attempt.stored));
}

#[tokio::test]
async fn a_part_of_a_split_record_is_replayed_alone() {
    let parts =
        split::Splitter::Delimiter(b"".to_vec()).apply(&testing::batch(0, [r#"["a","b"] ["c","D"] ["E"]"#]).rows);
    let mut outcome = Outcome::default();
    outcome.write(jq(".[]").apply(parts).await.unwrap());
    outcome.replay("reverse[] | ascii_downcase", false).await;
    assert_eq!(outcome.state(), ("a b c d e".into(), 0));
}

/// What a program makes of each of a record's six items: 0 drops it, 1 and 2 are stored, 3 and 4 are rejected.
fn outputs(choices: &[u8], rotation: usize) -> Vec<Bytes> {
    let forms = ["", "x", "y", "X", "Y"];
    let made = choices.iter().enumerate().filter(|(_, choice)| **choice > 0);
    let mut outputs: Vec<Bytes> =
        made.map(|(item, choice)| format!("{item}{}", forms[*choice as usize]).into()).collect();
    let rotation = rotation.min(outputs.len());
    outputs.rotate_left(rotation);
    outputs
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2_000, ..ProptestConfig::default() })]

    /// Each update changes a few items, and may move them.
    #[test]
    fn no_series_of_updates_stores_an_item_twice(
        mut choices in prop::collection::vec(0..5_u8, 6),
        updates in prop::collection::vec((prop::collection::vec((0..6_usize, 0..5_u8), 0..4), 0..3_usize), 1..5),
    ) {
        let (mut outcome, mut rows) = (Outcome::default(), testing::batch(0, [""]).rows);
        for (changes, rotation) in updates {
            changes.into_iter().for_each(|(item, choice)| choices[item] = choice);
            let program = fanout::digest(format!("{choices:?} {rotation}").as_bytes());
            let mut result = Transformed { room: u64::MAX, ..Transformed::default() };
            for siblings in rows.chunk_by(are_siblings) {
                result.keep_outputs(siblings, program, Ok(outputs(&choices, rotation)));
            }
            outcome.write(result);
            rows = outcome.take_failed_rows(false);
        }
        let items: BTreeSet<u8> = outcome.stored.iter().map(|row| row.data[0]).collect();
        prop_assert_eq!(items.len(), outcome.stored.len(), "{:?}", outcome.state());
    }
}

#[tokio::test]
async fn each_output_keeps_its_records_headers_also_through_a_replay() {
    let metadata = braid_client::Metadata::builder().header("a", [0xff]).producer_time_ms(5).build().unwrap();
    let mut rows = testing::batch(0, [r#"["a","B"]"#]).rows;
    rows[0].metadata = metadata.clone();
    let mut outcome = Outcome::default();
    outcome.write(jq(".[]").apply(rows).await.unwrap());
    outcome.replay(".[] | ascii_downcase", false).await;
    assert_eq!(Vec::from_iter(outcome.stored.iter().map(|row| &row.metadata)), [&metadata; 2]);
}

#[tokio::test]
async fn jq_reads_headers_and_the_producers_time() {
    let metadata = braid_client::Metadata::builder().header("a", "x").header("a", [0xff]).producer_time_ms(5);
    let mut rows = testing::batch(0, [r#"{"n":1}"#, r#"{"n":2}"#]).rows;
    rows[0].metadata = metadata.build().unwrap();
    let outputs = async |program: &str| {
        let output = jq(program).apply(rows.clone()).await.unwrap();
        Vec::from_iter(output.rows.iter().map(|row| String::from_utf8_lossy(&row.data).into_owned()))
    };
    assert_eq!(
        outputs("def sent: $producer_time_ms; .a = $headers.a | .sent = sent").await,
        ["{\"n\":1,\"a\":\"\u{fffd}\",\"sent\":5}", r#"{"n":2,"a":null,"sent":null}"#]
    );
    assert_eq!(outputs(".n as $headers | $headers").await, ["1", "2"], "a program's own variable comes first");
}
