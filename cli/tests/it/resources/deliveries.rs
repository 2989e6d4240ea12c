//! What users of other delivery services complain about, and the verbs that operate a delivery.

use std::sync::atomic::Ordering;
use std::time::Duration;

use braid_client::{Client, ProducerOptions, PutRecord};
use serde_json::{Value, json};

use super::endpoint::{Endpoint, TOKEN};
use super::shell::{Shell, records};

pub fn a_quiet_shard_flushes_and_records_do_not_run_together(shell: &Shell) {
    shell.create_stream("quiet", &records(0..5));
    let created = shell.create_delivery("quiet", "--tag team=web");
    assert!(created.contains("from the oldest record"), "{created}");
    shell.assert_delivered("quiet", &records(0..5));
    shell.put("quiet", &records(5..6));
    shell.assert_delivered("quiet", &records(0..6));

    shell.until("braid delivery list --stream quiet", &["/quiet", "running"]);
    shell.run("braid delivery tag quiet env=test --remove team");
    assert_eq!(shell.describe("quiet")["tags"], json!({ "env": "test" }));
}

pub fn a_missing_permission_and_a_broken_connection_lose_nothing(shell: &Shell) {
    let endpoint = Endpoint::start();
    shell.create_stream("outage", &records(10..30));
    shell.run(&format!("braid delivery create outage --stream outage --to http://{} --every 0s", endpoint.address));
    let describe = "braid delivery describe outage";
    shell.until(describe, &["waiting: ", "403", "who are you", "waiting since", "20 records", "retention leaves"]);
    shell.until("braid doctor", &["Delivery outage has been waiting", "403", "outage holds 20 records for it"]);
    assert!(!shell.try_run(&format!("{describe}; braid doctor")).1.contains('\x1b'));
    assert!(!shell.try_run("braid cluster health").1.contains("outage"));

    shell.run(&format!("KEY={TOKEN} braid delivery update outage --token-env KEY"));
    shell.until(describe, &["running", " 20 delivered, 0 failed"]);
    assert!(!shell.run(&format!("{describe}; {describe} -o json; cat braid-data/*.log")).contains(TOKEN));

    endpoint.broken.store(true, Ordering::SeqCst);
    shell.put("outage", &records(30..40));
    shell.until(describe, &["waiting: ", "connection"]);
    endpoint.broken.store(false, Ordering::SeqCst);
    shell.until(describe, &["running", " 30 delivered, 0 failed"]);
    assert_eq!(endpoint.records(), records(10..40));
}

pub fn a_directory_outside_of_dev_waits_until_it_is_allowed(shell: &Shell) {
    let outside = tempfile::tempdir().unwrap();
    let path = outside.path().to_str().unwrap();
    shell.create_stream("outside", &records(0..5));
    shell.run(&format!("braid delivery create outside --stream outside --to file://{path} --every 0s"));
    shell.until("braid delivery describe outside", &["waiting: ", "directories"]);
    assert_eq!(std::fs::read_dir(path).unwrap().count(), 0);

    shell.write("worker.toml", &format!("directories = [{path:?}]"));
    shell.until("braid delivery describe outside", &[" 5 delivered"]);
    shell.assert_files(path, &records(0..5));
    shell.run("braid delivery pause outside");
}

pub fn drops_are_counted_exactly_and_the_backup_has_every_source_record(shell: &Shell) {
    let source = [records(0..100), vec!["not JSON".into(); 3]].concat();
    shell.create_stream("drops", &source);
    shell.create_delivery("drops", "--jq 'select(.id < 60)' --backup-to file://$PWD/raw --errors-to file://$PWD/bad");
    shell.until("braid delivery describe drops", &[" 60 delivered, 3 failed, 40 filtered\n"]);
    shell.assert_files("drops", &records(0..60));
    shell.assert_files("raw", &source);
    assert_eq!(shell.run("grep -rh errorMessage bad").lines().count(), 3);
    shell.expect("braid delivery delete drops", 2, "add --yes");
    shell.expect("braid delivery delete drops --yes", 0, "with 3 failures never replayed");
    shell.expect("braid delivery describe drops", 3, "braid delivery list");
}

pub fn failures_are_shown_and_replayed_once(shell: &Shell) {
    let reject_from = |id: u32| format!(r#"--jq 'if .id >= {id} then error("too high") else . end'"#);
    shell.create_stream("replay", &records(0..10));
    shell.create_delivery("replay", &reject_from(5));
    shell.until("braid delivery describe replay", &[" 5 delivered, 5 failed"]);
    assert_eq!(shell.expect("braid delivery errors replay", 0, r#"{"id":7}"#).matches("too high").count(), 5);
    shell.until("braid doctor", &["braid delivery replay replay"]);

    shell.run(&format!("braid delivery update replay {}", reject_from(8)));
    shell.expect("braid delivery replay replay", 1, "5 failures: 3 delivered, 2 failed again");
    assert_eq!(shell.run("braid delivery errors replay -o json").lines().count(), 2);
    shell.run("braid delivery update replay --unset jq");
    shell.run("braid delivery replay replay --no-wait; braid delivery replay replay");
    shell.expect("braid delivery replay replay", 0, "No failures");
    shell.assert_files("replay", &records(0..10));
    assert_eq!(shell.describe("replay")["replayed"]["delivered"], 5);
}

pub fn a_replay_after_a_changed_program_stores_each_output_once(shell: &Shell) {
    shell.create_stream("fanout", &[r#"[{"id":0},{"id":1,"bad":1},{"id":2}]"#.into()]);
    let query = r#"--partition-query '{k: (if .bad then error("bad") else "k" end)}'"#;
    shell.create_delivery("fanout", &format!("--jq '.[]' {query} --prefix '!{{partitionKeyFromQuery:k}}/'"));
    shell.until("braid delivery describe fanout", &[" 2 delivered, 1 failed"]);

    shell.run("braid delivery update fanout --jq '.[] | {id: (.id + 2)}'");
    shell.expect("braid delivery replay fanout", 1, "0 delivered, 1 failed again");
    shell.expect("braid delivery errors fanout", 0, "--by-position");
    shell.expect("braid delivery replay fanout --by-position", 0, "1 delivered");
    shell.assert_files("fanout", &[records(0..1), records(2..4)].concat());
}

#[tokio::main(flavor = "current_thread")]
pub async fn a_replay_does_not_report_the_counts_of_a_later_delivery_of_its_name(shell: &Shell) {
    shell.create_stream("reborn", &records(0..1));
    shell.create_delivery("reborn", "--jq error");
    shell.until("braid delivery describe reborn", &[" 1 failed"]);
    let client = Client::builder().endpoints(&shell.variables["BRAID_ENDPOINT"]).connect().await.unwrap();
    let resource = client.resources("delivery").describe("reborn").await.unwrap();
    let replay = braid_admin::resources::Replay::request(&client, &resource).await.unwrap();
    shell.run("braid delivery delete reborn --yes");
    shell
        .until(r#"braid delivery create reborn --stream reborn --to "file://$PWD/again""#, &["from the oldest record"]);
    let outcome = replay.wait(&client).await;
    assert!(matches!(outcome, Err(braid_admin::Error::NotFound(_))), "{outcome:?}");
}

#[tokio::main(flavor = "current_thread")]
pub async fn kpl_aggregates_are_unpacked(shell: &Shell) {
    shell.run("braid stream create packed");
    let client = Client::builder().endpoints(&shell.variables["BRAID_ENDPOINT"]).connect().await.unwrap();
    let options = ProducerOptions::default().aggregate_bytes(Some(50_000)).linger(Duration::from_secs(1));
    let producer = client.producer("packed", options).await.unwrap();
    let puts = records(0..50).into_iter().map(|data| producer.put(PutRecord::new("key", data)));
    let acks = futures_util::future::try_join_all(puts).await.unwrap();
    assert!(acks.windows(2).any(|pair| pair[0] == pair[1]), "nothing was aggregated");
    shell.create_delivery("packed", "");
    shell.assert_delivered("packed", &records(0..50));
}

pub fn it_starts_at_the_given_time(shell: &Shell) {
    shell.create_stream("late", &records(0..5));
    let arrival_ms = |line| serde_json::from_str::<Value>(line).unwrap()["arrival_ms"].as_u64().unwrap();
    let earlier = shell.run("braid get late -o json");
    let start_ms = earlier.lines().map(arrival_ms).max().unwrap() + 1;
    let created = shell.create_delivery("late", &format!("--from {start_ms}"));
    assert!(created.contains("earlier records are skipped"), "{created}");
    shell.put("late", &records(5..12));
    shell.assert_delivered("late", &records(5..12));
}

pub fn nothing_is_written_during_a_pause(shell: &Shell) {
    shell.create_stream("pause", &records(0..5));
    shell.create_delivery("pause", "");
    shell.assert_delivered("pause", &records(0..5));
    shell.expect("braid delivery pause pause", 0, "is paused");
    shell.put("pause", &records(5..12));
    // Once another delivery has these records, this one has had the time to write them too.
    shell.run("braid delivery create witness --stream pause --to file://$PWD/witness --every 1s");
    shell.assert_delivered("witness", &records(0..12));
    shell.until("braid delivery describe pause", &["paused", "7 records"]);
    shell.assert_files("pause", &records(0..5));
    shell.expect("braid delivery replay pause", 4, "is paused");
    shell.run("braid delivery resume pause");
    shell.assert_delivered("pause", &records(0..12));
}

pub fn mistakes_are_refused_with_their_exit_codes(shell: &Shell) {
    let create = "braid delivery create wrong --stream wrong --to file://$PWD/wrong";
    shell.expect(create, 3, "wrong");
    shell.expect(&format!("{create} --jq 'select('"), 2, "--jq: ");
    shell.expect(&format!("{create} --table t -o json"), 2, r#""--table applies only to postgres://"#);
    shell.expect("braid trigger create wrong --stream wrong --function f --filter '{'", 2, "--filter: ");
    shell.expect("braid channel describe wrong", 3, "braid channel list");
    shell.expect(&format!("{create} --direct-put --paused"), 0, "paused");
    shell.expect(create, 4, "`update`");
    shell.expect("braid delivery update wrong --format jsonl", 0, "Nothing to change");
    shell.expect("braid delivery update wrong --unset column", 2, "does not apply");
    shell.expect("braid delivery delete wrong --yes", 0, "with all records of stream wrong");
}
