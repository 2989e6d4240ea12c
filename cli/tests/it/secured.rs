//! From nothing to a secured cluster, as docs/operate/security.md describes it: with certificates, access keys and real processes.

use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use braid_jepsen::cluster::{command, reserve_port};

/// The time limit of every wait.
const BOUND: Duration = Duration::from_secs(60);

const BRAID: &str = env!("CARGO_BIN_EXE_braid");

/// Reserves a port, and the next two.
pub fn node_ports() -> u16 {
    loop {
        let port = reserve_port(0).unwrap();
        if port < u16::MAX - 1 && (1..=2).all(|next| reserve_port(port + next).is_ok()) {
            return port;
        }
    }
}

struct Cluster {
    dir: PathBuf,
    endpoint: String,
    nodes: Vec<Child>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

pub fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

impl Cluster {
    /// `braid` with this cluster's CA, and a key.
    fn braid(&self, key: Option<&Path>, args: &[&str]) -> Output {
        let mut command = command(BRAID);
        command.args(args).args(["--patience", "20s"]);
        command.env("BRAID_ENDPOINT", &self.endpoint).env("BRAID_CA", self.dir.join("ca.pem"));
        if let Some(key) = key {
            command.env("BRAID_KEY_FILE", key);
        }
        command.output().expect("braid runs")
    }

    fn admin(&self, args: &[&str]) -> String {
        let output = self.braid(Some(&self.dir.join("admin.key")), args);
        assert!(output.status.success(), "{args:?}: {}", said(&output));
        said(&output)
    }

    /// Starts node `id` with the configuration that `braid cluster init` has made.
    fn start(&mut self, id: usize) {
        let folder = self.dir.join(format!("node-{id}"));
        let mut command = command(BRAID);
        let log = std::fs::File::create(folder.join("log")).unwrap();
        command.args(["node", "--memory-bytes", "1GiB", "--config"]).arg(folder.join("node.toml"));
        // Node 5 joins by invitation, and gets these from the cluster.
        if id < 5 {
            std::fs::write(folder.join("jwks.json"), r#"{"keys": []}"#).unwrap();
            command.args(["--oidc-issuer", "https://id.invalid", "--oidc-audience", "orders", "--oidc-keys"]);
            command.arg(folder.join("jwks.json"));
        }
        self.nodes.push(command.stdout(Stdio::null()).stderr(log).spawn().expect("braid runs"));
    }
}

/// Creates a user, and uses its access keys as docs/operate/security.md shows it.
fn users_and_their_keys(cluster: &Cluster) {
    let with = |key: &str, args: &[&str]| {
        let path = cluster.dir.join("user.key");
        std::fs::write(&path, key).unwrap();
        cluster.braid(Some(&path), args)
    };
    let allowed = |key: &str, args: &[&str]| {
        let output = with(key, args);
        assert!(output.status.success(), "{args:?}: {}", said(&output));
        said(&output)
    };
    let refused = |key: &str, args: &[&str], why: &str| {
        let output = with(key, args);
        assert!(output.status.code() == Some(4) && said(&output).contains(why), "{args:?}: {}", said(&output));
    };
    cluster.admin(&["access", "user", "set", "ann", "--allow", "kinesis:*", "--stream", "s"]);
    let key = cluster.admin(&["access", "key", "create", "ann"]);
    let id = key.split_once(':').unwrap().0;
    assert!(allowed(&key, &["put", "s", "from ann", "--key", "me"]).contains('1'));
    refused(&key, &["cluster", "status"], "braid:ClusterStatus");
    refused(&key, &["access", "user", "list"], "braid:DescribeAccess");
    assert_eq!(cluster.admin(&["access", "explain", "ann", "kinesis:GetRecords", "s"]), YES);
    let other =
        cluster.braid(Some(&cluster.dir.join("admin.key")), &["access", "explain", "ann", "kinesis:GetRecords", "t"]);
    assert!(other.status.code() == Some(4) && said(&other).contains("no policy of the user"), "{}", said(&other));

    // A key that may only read is made from it without the cluster, and goes with it.
    let reader = allowed(
        &key,
        &[
            "access",
            "key",
            "limit",
            "--allow",
            "kinesis:Get*",
            "--allow",
            "kinesis:*Shards",
            "--allow",
            "kinesis:Describe*",
        ],
    );
    assert!(reader.starts_with(&format!("{id}~")), "{reader}");
    assert!(allowed(&reader, &["get", "s"]).contains("from ann"));
    assert!(allowed(&reader, &["stream", "describe", "s"]).contains("not shown"));
    refused(&reader, &["put", "s", "no", "--key", "me"], "limited to less");
    let forged = format!("{id}:{}", reader.split_once(':').unwrap().1);
    refused(&forged, &["get", "s"], "not valid");
    let short = allowed(&key, &["access", "key", "limit", "--valid", "1s"]);
    let start = Instant::now();
    while !said(&with(&short, &["get", "s"])).contains("has expired") {
        assert!(start.elapsed() < BOUND, "it never expires");
    }
    let admin = std::fs::read_to_string(cluster.dir.join("admin.key")).unwrap();
    for (key, how) in [(&reader, "which it was made from"), (&admin, "credentials file")] {
        refused(&admin, &["access", "key", "delete", key.split_once(':').unwrap().0], how);
    }
    cluster.admin(&["access", "key", "delete", id]);
    for key in [&key, &reader] {
        refused(key, &["get", "s"], "not valid");
    }
    assert!(cluster.admin(&["access", "user", "list"]).contains("kinesis:* on s"));

    a_network_only_restricts(cluster);
    conditions_on_tags_and_time(cluster);
    reads_leave_a_trace_if_a_tag_asks_for_it(cluster);

    cluster.admin(&["access", "user", "delete", "ann"]);
    all_is_in_the_audit_log(cluster, &key);
}

fn a_network_only_restricts(cluster: &Cluster) {
    let set = cluster.admin(&["access", "user", "set", "ann", "--from", "10.9.0.0/16"]);
    assert!(set.contains("may now do: kinesis:* on s from 10.9.0.0/16\nBefore: kinesis:* on s\n"), "{set}");
    assert!(
        cluster.admin(&["access", "explain", "ann", "kinesis:GetRecords", "s"]).starts_with("yes, from 10.9.0.0/16")
    );
    cluster.admin(&["access", "user", "set", "ann", "--replace", "--allow", "kinesis:*", "--from", "10.9.0.0/16"]);
    assert!(cluster.admin(&["access", "user", "list"]).contains("kinesis:* from 10.9.0.0/16"));
    let explained = |from| {
        let args = ["access", "explain", "ann", "kinesis:GetRecords", "s", "--from", from];
        cluster.braid(Some(&cluster.dir.join("admin.key")), &args).status.code()
    };
    assert_eq!((explained("10.9.1.1"), explained("10.8.1.1")), (Some(0), Some(4)));
}

/// Allows a user only the streams with a tag, and only from a time on.
fn conditions_on_tags_and_time(cluster: &Cluster) {
    let may = || {
        let args = ["access", "explain", "ann", "kinesis:GetRecords", "s"];
        cluster.braid(Some(&cluster.dir.join("admin.key")), &args).status.success()
    };
    let policy = cluster.dir.join("web.json");
    let condition =
        r#"{"StringEquals": {"aws:ResourceTag/team": "web"}, "DateGreaterThan": {"aws:CurrentTime": "2026-01-01"}}"#;
    let statement = format!(r#"{{"Effect": "Allow", "Action": "*", "Resource": "*", "Condition": {condition}}}"#);
    std::fs::write(&policy, format!(r#"{{"Statement": [{statement}]}}"#)).unwrap();
    cluster.admin(&["access", "user", "set", "ann", "--policy", policy.to_str().unwrap()]);
    let widened = cluster.braid(Some(&cluster.dir.join("admin.key")), &["access", "user", "set", "ann"]);
    assert!(widened.status.code() == Some(2) && said(&widened).contains("--replace"), "{}", said(&widened));
    assert!(!may(), "the stream has no tag");
    cluster.admin(&["stream", "tag", "s", "team=web"]);
    let start = Instant::now();
    while !may() {
        assert!(start.elapsed() < BOUND, "the stream's tag is not seen");
    }
}

fn reads_leave_a_trace_if_a_tag_asks_for_it(cluster: &Cluster) {
    let is_noted = || {
        cluster.admin(&["audit", "export"]).lines().any(|line| {
            (line.contains("kinesis:GetRecords") || line.contains("kinesis:SubscribeToShard"))
                && line.contains(r#""streamName":"s""#)
        })
    };
    cluster.admin(&["get", "s"]);
    assert!(!is_noted());
    cluster.admin(&["stream", "tag", "s", "braid:audit=on"]);
    let start = Instant::now();
    while !is_noted() {
        assert!(start.elapsed() < BOUND, "{}", cluster.admin(&["audit", "export"]));
        cluster.admin(&["get", "s"]);
    }
}

const YES: &str = "yes: the user's policy allows it (statement 1)\n";

/// Looks for what the user with this key has done, and tries to change the audit log.
fn all_is_in_the_audit_log(cluster: &Cluster, key: &str) {
    let (id, secret) = key.trim().split_once(':').unwrap();
    let start = Instant::now();
    while !cluster.admin(&["audit", "export"]).contains("DeleteKey") {
        assert!(start.elapsed() < BOUND, "{}", cluster.admin(&["audit", "export"]));
    }
    let events = cluster.admin(&["audit", "export"]);
    for part in ["CreateStream", "user/ann", "braid:ClusterStatus", "limited to less", "sourceIPAddress", id] {
        assert!(events.contains(part), "{part} is missing: {events}");
    }

    assert!(events.contains(&format!(r#""responseElements":{{"accessKeyId":"{id}"}}"#)), "{events}");
    assert!(events.contains(r#""shardCount":3"#) && !events.contains("Request {"), "{events}");
    assert!(!events.contains("DescribeAttributes"), "a client that only tries a call is no finding: {events}");
    assert!(!events.contains(secret) && !events.contains("from ann"), "{events}");
    let cluster_key = cluster.dir.join("cluster.key");
    let seen = cluster.dir.join("last-check.json");
    for _ in 0..2 {
        let args =
            ["audit", "verify", "--cluster-key", cluster_key.to_str().unwrap(), "--seen", seen.to_str().unwrap()];
        let checked = cluster.admin(&args);
        assert!(checked.contains(" 0 problems, signed"), "{checked}");
    }
    // As if the newest event had been removed.
    let changed = std::fs::read_to_string(&seen).unwrap().replace("\"nth\": ", "\"nth\": 9");
    std::fs::write(&seen, changed).unwrap();
    let checked =
        cluster.braid(Some(&cluster.dir.join("admin.key")), &["audit", "verify", "--seen", seen.to_str().unwrap()]);
    assert!(
        checked.status.code() == Some(4) && said(&checked).contains("which the last check saw"),
        "{}",
        said(&checked)
    );
    let changes: [&[&str]; 4] = [
        &["stream", "delete", "braid/audit"],
        &["put", "braid/audit", "x"],
        &["stream", "update", "braid/audit", "--retention", "1h"],
        &["stream", "update", "braid/audit", "--write-records", "1"],
    ];
    for args in changes {
        let output = cluster.braid(Some(&cluster.dir.join("admin.key")), args);
        assert!(output.status.code() == Some(4) && said(&output).contains("only the cluster"), "{}", said(&output));
    }
}

#[test]
fn a_cluster_is_safe_from_its_first_minute() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("orders");
    let ports = [node_ports(), node_ports(), node_ports()];
    let place = |nth: usize, port: u16| format!("{}=localhost:{port}", ["a", "b", "c"][nth % 3]);
    let mut init = command(BRAID);
    init.args(["cluster", "init", "--load-balancer", "lb.example"]).arg(&dir);
    for (nth, port) in ports.into_iter().enumerate() {
        init.args(["--node", &place(nth, port)]);
    }
    let made = init.output().unwrap();
    assert!(made.status.success(), "{}", said(&made));
    assert!(said(&made).contains("BRAID_KEY_FILE="), "{}", said(&made));
    let again = init.output().unwrap();
    assert_eq!(again.status.code(), Some(4), "it overwrites nothing: {}", said(&again));

    let endpoint = format!("https://localhost:{}", ports[0]);
    let mut cluster = Cluster { dir: dir.clone(), endpoint, nodes: Vec::new() };
    for id in 1..=3 {
        cluster.start(id);
    }
    let start = Instant::now();
    while !cluster.braid(Some(&dir.join("admin.key")), &["cluster", "health"]).status.success() {
        assert!(start.elapsed() < BOUND, "{}", std::fs::read_to_string(dir.join("node-1/log")).unwrap());
    }
    cluster.admin(&["stream", "create", "s", "--shards", "3"]);
    cluster.admin(&["put", "s", "hello", "--key", "me"]);
    assert!(cluster.admin(&["get", "s"]).contains("hello"));
    // On a busy machine it may find something else.
    let doctor = said(&cluster.braid(Some(&dir.join("admin.key")), &["doctor"]));
    assert!(!doctor.contains("certificate"), "{doctor}");

    let refused = cluster.braid(None, &["get", "s"]);
    assert!(refused.status.code() == Some(4) && said(&refused).contains("BRAID_KEY"), "{}", said(&refused));
    std::fs::write(dir.join("wrong.key"), "AKIDX:y").unwrap();
    let refused = cluster.braid(Some(&dir.join("wrong.key")), &["get", "s"]);
    assert!(refused.status.code() == Some(4) && said(&refused).contains("not valid"), "{}", said(&refused));
    let mut open = command(BRAID);
    let open = open.args(["get", "s", "--endpoint", "10.0.0.1:7070"]).env("BRAID_KEY", "a:b").output().unwrap();
    assert!(open.status.code() == Some(2) && said(&open).contains("clear text"), "{}", said(&open));

    assert!(cluster.admin(&["cluster", "accept-time"]).contains("by the cluster's time"));

    users_and_their_keys(&cluster);

    // A fourth node joins, and all certificates are renewed while the nodes run.
    let certify = |more: &[&str]| {
        let output = command(BRAID).args(["cluster", "certify"]).arg(&dir).args(more).output().unwrap();
        assert!(output.status.success(), "{}", said(&output));
    };
    // Another program could take a port that is chosen long before it is used.
    certify(&["--add", &place(3, node_ports())]);
    cluster.start(4);
    while !cluster.admin(&["cluster", "status", "-o", "json"]).contains("\"node\":4") {
        assert!(start.elapsed() < 2 * BOUND, "{}", std::fs::read_to_string(dir.join("node-4/log")).unwrap());
    }
    certify(&[]);
    let renewed = |id: usize| std::fs::read_to_string(dir.join(format!("node-{id}/log"))).unwrap();
    for id in 1..=4 {
        while !renewed(id).contains("the peer port uses the certificate") {
            assert!(start.elapsed() < 3 * BOUND, "{}", renewed(id));
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    cluster.admin(&["put", "s", "still here", "--key", "me"]);
    a_machine_joins_by_invitation(&mut cluster, &place(4, node_ports()));
    // Initial, added and invited nodes alike.
    for id in 1..=5 {
        has_metrics_and_the_load_balancers_name(&dir.join(format!("node-{id}")));
    }
}

fn has_metrics_and_the_load_balancers_name(folder: &Path) {
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    let (settings, pem) = (read("node.toml"), read("node.pem"));
    assert!(settings.contains("load_balancer_names = \"lb.example\""), "{settings}");
    let base64: String = pem.lines().skip(1).take_while(|line| !line.starts_with('-')).collect();
    assert!(String::from_utf8_lossy(&BASE64_STANDARD.decode(base64).unwrap()).contains("lb.example"), "{pem}");
    let address = settings.lines().find_map(|line| line.strip_prefix("metrics_listen = ")).unwrap();
    let mut scrape = TcpStream::connect(address.trim_matches('"')).unwrap();
    scrape.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(scrape).unwrap().contains("braid_open_ports"));
}

#[test]
fn metrics_avoid_the_ports_of_nodes_on_the_same_machine() {
    let dir = tempfile::tempdir().unwrap();
    let run = |line: &str| said(&command(BRAID).current_dir(&dir).args(line.split(' ')).output().unwrap());
    run("cluster init c --node a=one --node b=one:7072 --node c=two --metrics 0.0.0.0");
    assert!(run("cluster certify c --add a=two:7072").contains("metrics at two:7072"));
    run("cluster certify c --add a=two:7080");
    for (id, port) in [(1, 7074), (2, 7075), (3, 7072), (4, 7082)] {
        let settings = std::fs::read_to_string(dir.path().join(format!("c/node-{id}/node.toml"))).unwrap();
        assert!(settings.contains(&format!("metrics_listen = \"0.0.0.0:{port}\"")), "{settings}");
    }
}

/// As docs/operate/security.md shows it.
fn a_machine_joins_by_invitation(cluster: &mut Cluster, place: &str) {
    let admin = cluster.dir.join("admin.key");
    let invite = |valid: &str| {
        let output = cluster.braid(Some(&admin), &["cluster", "invite", "--valid", valid]);
        assert!(output.status.success(), "{}", said(&output));
        String::from_utf8(output.stdout).unwrap().trim().to_string()
    };
    let folder = cluster.dir.join("node-5");
    let data = folder.join("data");
    std::fs::create_dir_all(&data).unwrap();
    let join = |invitation: &str, place: &str| {
        // A new machine knows nothing of the cluster.
        let mut command = command(BRAID);
        command.args(["node", "join", invitation, place, "--patience", "3s", "--installed-in"]).arg(&folder);
        command.arg("--data-dir").arg(&data).output().unwrap()
    };
    let refused = |output: Output, why: &str| {
        assert!(!output.status.success() && said(&output).contains(why), "{why}: {}", said(&output));
        assert!(!folder.join("node.toml").exists());
    };
    let good = invite("1h");
    // An invitation has an access key, which opens nothing else.
    let read_with = |invitation: &str| {
        let key = invitation.strip_prefix("braid://").unwrap().split_once('@').unwrap().0;
        let path = cluster.dir.join("invitation.key");
        std::fs::write(&path, key).unwrap();
        cluster.braid(Some(&path), &["get", "s"])
    };
    let output = read_with(&good);
    assert!(output.status.code() == Some(4) && said(&output).contains("limited to less"), "{}", said(&output));
    let (late, start) = (invite("1s"), Instant::now());
    while !said(&read_with(&late)).contains("has expired") {
        assert!(start.elapsed() < BOUND, "it never expires");
    }
    refused(join(&late, place), "expired");
    refused(join(&good, &place.replacen('b', "bb", 1)), "no node is in zone");
    // Somebody poses as the cluster: its CA is not the one in the invitation.
    let (start, digest) = good.rsplit_once('/').unwrap();
    let other: String = digest.chars().rev().collect();
    refused(join(&format!("{start}/{}A", &other[..other.len() - 1]), place), "certificate");

    let joined = join(&good, place);
    assert!(joined.status.success() && said(&joined).contains("node 5 of orders"), "{}", said(&joined));
    refused_again(&join(&good, place));
    let settings = std::fs::read_to_string(folder.join("node.toml")).unwrap();
    for line in [r#"oidc_issuer = "https://id.invalid""#, r#"oidc_audience = "orders""#, "oidc_keys = "] {
        assert!(settings.contains(line), "{settings}");
    }
    cluster.start(5);
    let start = Instant::now();
    while !cluster.admin(&["cluster", "status", "-o", "json"]).contains("\"node\":5") {
        assert!(start.elapsed() < BOUND, "{}", std::fs::read_to_string(folder.join("log")).unwrap());
    }
}

fn refused_again(output: &Output) {
    assert!(output.status.code() == Some(4) && said(output).contains("has a node already"), "{}", said(output));
}
