//! PostgreSQL goes back to an earlier state: by the promotion of a standby that is behind, or from a dump.

use std::ops::Range;
use std::process::Command;

use braid_client::{Client, GroupOptions};
use braid_jepsen::cluster::BOUND;
use braid_node::config::NodeConfig;
use braid_node::{Listeners, Node};
use braid_pipeline::{Message, Progress};
use serde_json::json;
use tokio::runtime::Runtime;

use super::manual::Server;
use super::shell::{Process, ROOT, Shell, records};

/// A worker, and a server for the scenarios that need only a database of their own.
pub struct Setup {
    _worker: Process,
    _server: Server,
    address: String,
    shell: Shell,
}

/// A stream of one shard and a delivery, both with this name, and a database with the table `events`.
struct Case<'a> {
    shell: &'a Shell,
    name: &'static str,
    url: String,
}

impl Setup {
    /// The node runs in this process, because only there can its retention be shorter than an hour.
    pub fn start() -> ((Node, Runtime), Setup) {
        let (mut shell, mut server, runtime) = (Shell::new(), Server::start("postgres"), Runtime::new().unwrap());
        let node = runtime.block_on(start_node(&shell));
        let tools = Command::new(format!("{ROOT}/scripts/pipeline-tools")).arg("postgres").output().unwrap();
        let path = format!("{}:{}", String::from_utf8_lossy(&tools.stdout).trim(), shell.variables["PATH"]);
        let endpoint = node.client_address().to_string();
        shell.variables.extend([("PATH", path), ("PGPASSWORD", "secret".into()), ("BRAID_ENDPOINT", endpoint)]);
        shell.write("worker.toml", "directories = ['.']\nhosts = ['127.0.0.1']\n");
        let worker = shell.spawn("braid worker --config worker.toml --exit-with-stdin", "worker.log");
        ((node, runtime), Setup { _worker: worker, address: server.address(), _server: server, shell })
    }

    fn create_database(&self, address: &str, name: &str) -> String {
        let url = format!("postgres://braid@{address}/{name}");
        self.shell.run(&format!("psql -X postgres://braid@{address}/postgres -c 'CREATE DATABASE {name}'"));
        self.shell.run(&format!("psql -X {url} -c 'CREATE TABLE events (id int)'"));
        url
    }

    /// Delivers the ids up to 10, and dumps the database.
    fn case(&self, address: &str, name: &'static str, flags: &str) -> Case<'_> {
        let case = Case { shell: &self.shell, name, url: self.create_database(address, name) };
        let to = format!("--to {} --table events --password-env PGPASSWORD --every 0s", case.url);
        self.shell.run(&format!("braid stream create {name} --shards 1"));
        self.shell.run(&format!("braid delivery create {name} --stream {name} {to} {flags}"));
        case.deliver(0..10);
        self.shell.run(&format!("pg_dump --clean --if-exists {} >{name}.sql", case.url));
        case
    }
}

async fn start_node(shell: &Shell) -> Node {
    let listen = || braid_env::net::listen("127.0.0.1:0".parse().unwrap());
    let listeners = Listeners { peer: listen().await.unwrap(), client: listen().await.unwrap() };
    let [peer, client] = [&listeners.peer, &listeners.client].map(|listener| listener.local_addr().unwrap());
    std::fs::write(shell.path("cluster.key"), braid_node::ClusterKeys::create()).unwrap();
    let config = NodeConfig::of(&[
        ("cluster", &format!("id=1,zone=a,peer={peer},client={client}")),
        ("cluster_key", &shell.path("cluster.key").display()),
        ("data_dir", &shell.path("node").display()),
        ("data_groups", &1),
        ("memory_bytes", &"1GiB"),
        ("node_id", &1),
        ("zone", &"a"),
        ("client_listen", &client),
        ("peer_listen", &peer),
    ]);
    let config = NodeConfig { retention_floor_ms: 1, trim_every_ms: 100, ..config.unwrap() };
    let node = Node::start_on(config, listeners).await.unwrap();
    node.ready(BOUND).await.unwrap();
    node
}

impl Case<'_> {
    fn sql(&self, statements: &str) {
        self.shell.run(&format!("psql -X {} -c '{statements}'", self.url));
    }

    fn restore(&self) {
        self.shell.run(&format!("psql -X --single-transaction -v ON_ERROR_STOP=1 {} -f {}.sql", self.url, self.name));
    }

    fn deliver(&self, ids: Range<u32>) {
        self.shell.put(self.name, &records(ids.clone()));
        self.until(&[&format!(" {} delivered", ids.end)]);
    }

    #[track_caller]
    fn until(&self, texts: &[&str]) {
        self.shell.until(&format!("braid delivery describe {}", self.name), texts);
    }

    #[track_caller]
    fn until_rows(&self, ids: impl IntoIterator<Item = u32>) {
        let ids = Vec::from_iter(ids.into_iter().map(|id| id.to_string())).join(",");
        let select = format!("psql -XAt {} -c 'SELECT array_agg(id ORDER BY id) FROM events'", self.url);
        self.shell.until(&select, &[&format!("{{{ids}}}")]);
    }

    fn update(&self, flags: &str) {
        self.shell.run(&format!("braid delivery update {} {flags}", self.name));
    }
}

pub fn a_promoted_standby_gets_each_row_once_without_a_new_record(setup: &Setup) {
    let (shell, mut server) = (&setup.shell, Server::start("postgres"));
    let flags = r#"--backup-to file://$PWD/backup --jq 'select(.id != 12) | if .id == 15 then error("no") else . end'"#;
    let case = setup.case(&server.address(), "promoted", flags);
    server.command("start-standby");
    server.command("stop-standby");

    // The standby lacks a filtered record, a failure that a replay has delivered, a column, and the end of a closed shard.
    case.sql("ALTER TABLE events ADD note text");
    let mut sent = [records(0..20), vec![r#"{"id":20,"note":"x"}"#.into(), r#"{"id":"bad"}"#.into()]].concat();
    shell.put("promoted", &sent[10..]);
    case.until(&[" 19 delivered, 2 failed, 1 filtered"]);
    case.update("--jq 'select(.id != 12)'");
    shell.expect("braid delivery replay promoted", 1, "1 delivered, 1 failed again");
    shell.run("braid scale promoted --shards 2");
    shell.put("promoted", &records(21..40));
    sent.extend(records(21..40));
    case.until(&[" 38 delivered"]);

    server.command("promote");
    case.until_rows((0..40).filter(|id| ![12, 20].contains(id)));
    case.until(&["promoted: running"]);
    assert_eq!(shell.expect("braid delivery errors promoted -o json", 0, "note").lines().count(), 2);
    case.sql("ALTER TABLE events ADD note text");
    shell.expect("braid delivery replay promoted", 1, "1 delivered, 1 failed again");
    case.until_rows((0..40).filter(|id| *id != 12));
    assert_eq!(
        shell.describe("promoted")["totals"],
        json!({ "delivered": 38, "failed": 2, "filtered": 1, "expired": 0 })
    );
    shell.assert_files("backup", &sent);
}

pub fn rows_that_retention_has_removed_are_named_until_their_loss_is_accepted(setup: &Setup) {
    let (shell, case) = (&setup.shell, setup.case(&setup.address, "expired", ""));
    let (accept, gap) =
        ("braid delivery resolve expired --accept-loss", "offsets 10 to 19 in shardId-000000000000 of expired");
    case.deliver(10..20);
    shell.expect(accept, 4, "does not wait for --accept-loss");
    shell.run("braid stream update expired --retention 100ms");
    shell.until("braid stream describe expired -o json", &[r#""records":0,"#]);
    shell.run("braid stream update expired --retention 1h");
    case.deliver(20..30);

    // The decision covers one incident.
    for end in [30, 35] {
        case.restore();
        shell.put("expired", &records(end..end + 5));
        case.until(&["waiting: the database has lost rows that retention has removed", gap, accept]);
        shell.until("braid doctor", &[gap, accept]);
        case.until_rows((0..10).chain(20..end));
        shell.expect("braid delivery resolve expired --reload", 4, "does not wait for --reload");
        shell.expect(accept, 0, gap);
        case.until(&["expired: running", "loss accepted", &format!(" {} delivered", end + 5)]);
        case.until_rows((0..10).chain(20..end + 5));
    }
}

pub fn a_copy_of_the_database_is_completed_and_another_database_is_not(setup: &Setup) {
    let mut case = setup.case(&setup.address, "original", "");
    case.deliver(10..20);
    case.url = setup.create_database(&setup.address, "copied");
    case.restore();
    case.update(&format!("--to {}", case.url));
    case.deliver(20..30);
    case.until_rows(0..30);

    case.url = setup.create_database(&setup.address, "unrelated");
    case.update(&format!("--to {}", case.url));
    case.deliver(30..40);
    case.until_rows(30..40);

    case.sql("TRUNCATE events, braid_positions");
    case.deliver(40..50);
    case.until_rows(30..50);
}

pub fn a_table_without_positions_waits_for_a_decision(setup: &Setup) {
    let case = setup.case(&setup.address, "unsure", "");
    let replace_rows = "TRUNCATE events; INSERT INTO events VALUES (99);";
    for (damage, decision, end) in [("", "accept-loss", 10), (replace_rows, "reload", 20)] {
        case.sql(&format!("{damage} DROP TABLE braid_positions"));
        setup.shell.put("unsure", &records(end..end + 10));
        let resolve = format!("braid delivery resolve unsure --{decision}");
        case.until(&["waiting: the table has rows, but braid_positions has no position", &resolve]);
        setup.shell.run(&resolve);
        case.until(&[&format!(" {} delivered", end + 10)]);
        case.until_rows((0..end + 10).chain((decision == "reload").then_some(99)));
    }
}

#[tokio::main(flavor = "current_thread")]
pub async fn progress_of_an_older_worker_still_shows_a_loss(setup: &Setup) {
    let (shell, case) = (&setup.shell, setup.case(&setup.address, "older", ""));
    case.deliver(10..20);
    shell.run("braid delivery pause older");
    let client = Client::builder().endpoints(&shell.variables["BRAID_ENDPOINT"]).connect().await.unwrap();
    let group = client.resources("delivery").describe("older").await.unwrap().consumer_group;
    let mut leases = client.stream("older").leases(&group, GroupOptions::default()).await.unwrap();
    let lease = leases.next().await.unwrap();
    let known = Progress { loaded: None, ..Progress::decode(lease.metadata()).unwrap() };
    lease.commit(None, false, known.encode_to_vec().into()).await.unwrap();
    leases.leave().await;

    case.restore();
    shell.run("braid delivery resume older");
    case.until_rows(0..20);
    case.deliver(20..30);
    case.until_rows(0..30);
}
