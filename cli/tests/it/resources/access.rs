//! A cluster with access keys, and a worker that is set up as docs/operate/worker.md says.

use braid_jepsen::cluster::{Cluster, KEY};
use braid_node::ClusterKeys;

use super::manual::Page;
use super::shell::{BRAID, Shell, records};

const AS_ANALYST: &str = "braid --key-file analyst.key";

async fn secured_cluster(shell: &mut Shell) -> Cluster {
    let (id, secret) = KEY.split_once(':').unwrap();
    let key = format!("[[key]]\nid = {id:?}\nsecret = {secret:?}\naccount = \"000000000000\"\nuser = \"admin\"\n");
    shell.write("keys.toml", &key);
    shell.write("cluster.key", &ClusterKeys::create());
    let (keys, cluster_key) = (shell.path("keys.toml"), shell.path("cluster.key"));
    let settings =
        format!("disk_reserve_bytes = 0\ndata_groups = 1\ncredentials = {keys:?}\ncluster_key = {cluster_key:?}");
    let mut cluster =
        Cluster::configure(BRAID.as_ref(), &settings, tempfile::tempdir().unwrap(), vec![shell.path("node")]);
    cluster.start_all().await;
    shell.variables.extend([("BRAID_ENDPOINT", cluster.endpoints().join(",")), ("BRAID_KEY", KEY.into())]);
    cluster
}

/// Lets the analyst manage all deliveries and queries, and use these streams.
fn allow_streams(shell: &Shell, pattern: &str) {
    let on_streams = ["kinesis:*", "braid:DescribeConsumerGroups"];
    let policy = serde_json::json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Action": ["firehose:*", "braid:*Query"], "Resource": "*" },
        { "Effect": "Allow", "Action": on_streams, "Resource": format!("arn:aws:kinesis:*:*:stream/{pattern}") },
    ]});
    shell.write("analyst.json", &policy.to_string());
    shell.run("braid access user set analyst --policy analyst.json");
}

#[tokio::test]
async fn nobody_reads_through_a_delivery_what_they_may_not_read_themselves() {
    let mut shell = Shell::new();
    let _cluster = secured_cluster(&mut shell).await;
    shell.create_stream("open", &[records(0..5), vec!["not JSON".into()]].concat());
    shell.create_stream("closed", &records(0..5));
    allow_streams(&shell, "open*");
    shell.run("braid access key create analyst > analyst.key");
    let create =
        |name| format!("{AS_ANALYST} delivery create {name} --stream {name} --to file://$PWD/{name} --every 0s");
    shell.expect(&create("closed"), 4, "kinesis:");
    shell.expect(&create("open"), 0, "no worker runs it");
    shell.expect("braid doctor", 4, "Delivery open has no worker");

    shell.run("ln -s \"$ROOT/packaging\" .");
    let page = Page::read("operate/worker.md", &[]);
    page.write_files(&shell);
    page.run(&shell);
    let _worker = shell.spawn("braid worker --key-file worker.key --allow-directory . --exit-with-stdin", "worker.log");
    shell.until("braid delivery describe open", &[" 5 delivered, 1 failed"]);
    shell.expect(&format!("{AS_ANALYST} delivery replay open"), 1, "1 failed again");

    an_update_cannot_redirect_somebody_elses_delivery(&shell);
    revoking_stops_a_running_delivery(&shell);
    the_doctors_statement_keeps_a_user_in_her_directory(&shell);
    a_query_writes_only_where_its_owner_may(&shell);
    a_query_joins_only_what_its_owner_may_read(&shell);
    the_doctor_works_with_a_key_that_may_not_list_resources(&shell);
}

fn an_update_cannot_redirect_somebody_elses_delivery(shell: &Shell) {
    shell.create_delivery("closed", "--no-wait");
    shell.expect(&format!("{AS_ANALYST} delivery update closed --to file://$PWD/mine"), 4, "kinesis:");
    shell.expect(&format!("{AS_ANALYST} delivery errors closed"), 4, "");
    shell.expect(&format!("{AS_ANALYST} delivery describe closed"), 0, "unknown: ");
}

fn revoking_stops_a_running_delivery(shell: &Shell) {
    allow_streams(shell, "none");
    shell.until("braid delivery describe open -o json", &[r#""state":"denied""#, r#""workers":[]"#]);
    shell.put("open", &records(5..9));
    // Once the other delivery has later records, this one has had the time to write its own.
    shell.put("closed", &records(5..9));
    shell.assert_delivered("closed", &records(0..9));
    shell.expect("braid doctor", 4, "Delivery open is denied");
    shell.assert_files("open", &records(0..5));

    allow_streams(shell, "open*");
    shell.assert_delivered("open", &records(0..9));
}

fn the_doctors_statement_keeps_a_user_in_her_directory(shell: &Shell) {
    shell.until("braid doctor", &["any directory that the workers reach: analyst (account 000000000000)."]);
    shell.run("(braid doctor || true) | grep 'Allow.*file:' | sed \"s|/DIRECTORY|$PWD|\" > statement.json");
    let mut policy: serde_json::Value = serde_json::from_str(&shell.read("analyst.json")).unwrap();
    policy["Statement"].as_array_mut().unwrap().push(serde_json::from_str(&shell.read("statement.json")).unwrap());
    shell.write("analyst.json", &policy.to_string());
    shell.run("braid access user set analyst --policy analyst.json");
    shell.until("braid delivery describe open", &["denied: ", "file:PutObject"]);
    shell.expect(&format!("{AS_ANALYST} delivery update open --to file://$PWD/bob"), 4, "/bob/*");
    shell.expect("braid access explain analyst file:PutObject file://$PWD/analyst/open", 0, "statement 3");
    shell.expect(&format!("{AS_ANALYST} delivery update open --to file://$PWD/analyst/open"), 0, "");
    shell.put("open", &records(9..10));
    shell.until("braid delivery describe open", &[" 10 delivered"]);
    shell.assert_files("analyst/open", &records(9..10));
    assert!(!shell.run("braid doctor || true").contains("any directory"));
}

fn a_query_writes_only_where_its_owner_may(shell: &Shell) {
    let create = |into| format!("{AS_ANALYST} query create copy --stream open --into {into} 'FROM open'");
    shell.expect(&create("closed"), 4, "kinesis:PutRecords");
    shell.expect(&create("open-copy"), 0, "running");
    shell.until("braid get open-copy", &[r#"{"id":8}"#]);
    shell.expect("braid get open-copy --key-file worker.key", 4, "");
    allow_streams(shell, "open");
    shell.until("braid query describe copy", &["denied: ", "stream/open-copy"]);
}

fn a_query_joins_only_what_its_owner_may_read(shell: &Shell) {
    allow_streams(shell, "open*");
    shell.run("printf 'id,site\n3,Oslo' | braid reference set sites -");
    let create = |table| {
        format!(
            "query create {table} --stream open --into open-{table} --lookback 1h --backfill 'FROM open JOIN {table} USING (id)'"
        )
    };
    for (table, action, row) in [("closed", "kinesis:", r#""id":3"#), ("sites", "sites", "Oslo")] {
        shell.expect(&format!("{AS_ANALYST} {}", create(table)), 4, action);
        shell.run(&format!("braid {}", create(table)));
        shell.until(&format!("braid get open-{table}"), &[row]);
        shell.expect(&format!("{AS_ANALYST} query update {table} --key id"), 4, action);
    }
    shell.expect(&format!("{AS_ANALYST} schema set open 'id int' --force"), 4, "braid:PutSchema");
}

fn the_doctor_works_with_a_key_that_may_not_list_resources(shell: &Shell) {
    shell
        .run("braid access user set operator --allow 'braid:*Status'; braid access key create operator > operator.key");
    shell.until(
        "braid doctor --key-file operator.key",
        &[
            "Some deliveries, triggers and queries could not be examined",
            "Devices could not be examined",
            "Users' destinations could not be examined",
        ],
    );
}
