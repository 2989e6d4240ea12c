//! The documented exit codes that need no cluster, for every command: wrong usage, no node that answers, and Ctrl-C.

use std::net::TcpListener;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use braid_jepsen::cluster::{command, signal};
use rustix::process::Signal;
use serde_json::Value;

fn braid(endpoint: &str, patience: &str, args: &[&str]) -> Command {
    let mut command = command(env!("CARGO_BIN_EXE_braid"));
    command.args(["--endpoint", endpoint, "--timeout", patience]).args(args).stdin(Stdio::null());
    command
}

fn run(args: &[&str]) -> Output {
    // Nothing listens on port 1 of the loopback address.
    braid("127.0.0.1:1", "200ms", args).output().expect("braid runs")
}

/// Every command that asks a cluster. Without one, each ends with 6.
const ASKING: &[&[&str]] = &[
    &["stream", "create", "s"],
    &["stream", "list"],
    &["stream", "describe", "s"],
    &["stream", "update", "s", "--retention", "7d"],
    &["stream", "tag", "s", "a=b"],
    &["stream", "delete", "s"],
    &["shard", "list", "s"],
    &["shard", "top", "s", "--watch"],
    &["shard", "explain", "s", "0"],
    &["shard", "split", "s", "0"],
    &["shard", "merge", "s", "0", "1"],
    &["shard", "move", "s", "0", "--to-group", "2"],
    &["cluster", "move-state", "--from-group", "1", "--to-group", "2"],
    &["consumer", "list", "s"],
    &["consumer", "lag", "s", "--watch"],
    &["group", "list", "s"],
    &["group", "describe", "s", "g"],
    &["group", "lag", "s", "g"],
    &["group", "reset", "s", "g", "--from", "latest"],
    &["group", "delete", "s", "g"],
    &["tail", "s", "--group", "g"],
    &["scale", "s", "--shards", "2"],
    &["put", "s", "data"],
    &["get", "s"],
    &["tail", "s"],
    &["generate", "s"],
    &["access", "user", "set", "u"],
    &["access", "user", "list"],
    &["access", "user", "delete", "u"],
    &["access", "key", "create", "u"],
    &["access", "key", "delete", "K"],
    &["audit", "tail"],
    &["audit", "export"],
    &["audit", "verify"],
    &["access", "explain", "u", "kinesis:PutRecord", "s"],
    &["cluster", "status"],
    &["cluster", "health"],
    &["debug", "bundle"],
    &["node", "stop", "1"],
    &["cluster", "transfer-leader", "--group", "1", "--to", "2"],
    &["cluster", "rebalance"],
    &["cluster", "balancer"],
    &["cluster", "state"],
    &["cluster", "storage"],
    &["cluster", "check-bucket"],
    &["cluster", "replicate"],
    &["cluster", "replace-ca", "/nowhere"],
    &["cluster", "rotate-key", "/nowhere.key"],
    &["storage", "accept-loss", "s"],
    &["storage", "off"],
    &["storage", "on"],
    &["cluster", "verify"],
    &["cluster", "accept-time"],
    &["cluster", "upgrade"],
    &["access", "quota", "000000000000"],
    &["access", "role", "set", "web", "--allow", "kinesis:PutRecord"],
    &["access", "role", "list"],
    &["access", "role", "delete", "web"],
    &["cluster", "replace-node", "--from", "3", "--to", "4"],
    &["doctor"],
    &["safe-to-stop", "1"],
    &["node", "list"],
    &["node", "drain", "1"],
    &["node", "remove", "1"],
    &["node", "ready"],
    &["backup", "create", "/nowhere/at/all"],
    &["backup", "restore-stream", "/nowhere/at/all", "s"],
    &["mirror", "create", "m", "--from", "127.0.0.1:1", "--stream", "s"],
    &["mirror", "update", "m", "--stream", "t"],
    &["mirror", "list"],
    &["mirror", "status", "m"],
    &["mirror", "promote", "m"],
    &["mirror", "fence", "s"],
    &["mirror", "resolve", "m", "--accept-gap"],
    &["mirror", "pause", "m"],
    &["mirror", "resume", "m"],
    &["mirror", "delete", "m"],
    &["bench"],
    &["channel", "delete", "r"],
    &["channel", "describe", "r"],
    &["channel", "errors", "r"],
    &["channel", "list"],
    &["channel", "pause", "r"],
    &["channel", "replay", "r"],
    &["channel", "resume", "r"],
    &["channel", "tag", "r", "a=b"],
    &["delivery", "create", "d", "--stream", "s", "--to", "file:///nowhere"],
    &["delivery", "delete", "r"],
    &["delivery", "describe", "r"],
    &["delivery", "errors", "r"],
    &["delivery", "list"],
    &["delivery", "pause", "r"],
    &["delivery", "replay", "r"],
    &["delivery", "reset", "r", "--to", "latest"],
    &["delivery", "resolve", "r", "--accept-loss"],
    &["delivery", "resume", "r"],
    &["delivery", "tag", "r", "a=b"],
    &["delivery", "update", "d", "--every", "1s"],
    &["query", "create", "q", "--stream", "s", "--into", "o", "FROM s"],
    &["query", "delete", "r"],
    &["query", "describe", "r"],
    &["query", "errors", "r"],
    &["query", "list"],
    &["query", "pause", "r"],
    &["query", "replay", "r"],
    &["query", "resume", "r"],
    &["query", "tag", "r", "a=b"],
    &["query", "update", "q", "--key", "k"],
    &["alert", "create", "r", "--stream", "s", "--silent", "1m"],
    &["alert", "delete", "r"],
    &["alert", "describe", "r"],
    &["alert", "errors", "r"],
    &["alert", "list"],
    &["alert", "pause", "r"],
    &["alert", "replay", "r"],
    &["alert", "resume", "r"],
    &["alert", "tag", "r", "a=b"],
    &["alert", "test", "r"],
    &["alert", "update", "r", "--for", "1m"],
    &["source", "create", "r", "--stream", "s", "--from", "postgres://u@127.0.0.1/d", "--table", "t"],
    &["source", "delete", "r"],
    &["source", "describe", "r"],
    &["source", "errors", "r"],
    &["source", "pause", "r"],
    &["source", "replay", "r"],
    &["source", "resume", "r"],
    &["source", "list"],
    &["source", "resolve", "r", "--reload"],
    &["source", "tag", "r", "a=b"],
    &["source", "update", "r", "--table", "t"],
    &["source", "verify", "r"],
    &["sql", "FROM s"],
    &["schema", "set", "s", "a:int"],
    &["schema", "infer", "s"],
    &["schema", "show", "s"],
    &["schema", "list"],
    &["schema", "delete", "s"],
    &["reference", "set", "r", "../docs/examples/farm/dashboard.json"],
    &["reference", "list"],
    &["reference", "delete", "r"],
    &["dashboard", "import", "d", "../docs/examples/farm/dashboard.json"],
    &["dashboard", "export", "d"],
    &["dashboard", "list"],
    &["dashboard", "delete", "d"],
    &["job", "cancel", "j"],
    &["job", "create", "j", "--thing", "t", "--operation", "o"],
    &["job", "delete", "j"],
    &["job", "describe", "j"],
    &["job", "executions", "j"],
    &["job", "list"],
    &["job", "wait", "j"],
    &["kcl", "describe", "s", "app"],
    &["kcl", "reset", "s", "app", "--from", "latest"],
    &["rule", "create", "r", "SELECT * FROM 'a'", "--stream", "s"],
    &["rule", "delete", "r"],
    &["rule", "describe", "r"],
    &["rule", "errors"],
    &["rule", "list"],
    &["rule", "test", "r", "a", "{}"],
    &["thing", "ca", "delete", "c"],
    &["thing", "ca", "list"],
    &["thing", "ca", "roots"],
    &["thing", "ca", "set", "c", "/nowhere.pem"],
    &["thing", "certify", "t"],
    &["thing", "create", "t"],
    &["thing", "delete", "t"],
    &["thing", "describe", "t"],
    &["thing", "encrypt-ca"],
    &["thing", "revoke", "t"],
    &["thing", "list"],
    &["thing", "migrate"],
    &["thing", "read", "t", "/3/0/9"],
    &["thing", "write", "t", "/3/0/9", "1"],
    &["thing", "execute", "t", "/3/0/9"],
    &["thing", "observe", "t", "/3/0/9"],
    &["thing", "update", "t", "--own-topics"],
    &["thing", "policy", "delete", "p"],
    &["thing", "policy", "describe", "p"],
    &["thing", "policy", "list"],
    &["thing", "policy", "set", "p", "/nowhere.json"],
    &["trigger", "create", "t", "--stream", "s", "--function", "f"],
    &["trigger", "delete", "r"],
    &["trigger", "describe", "r"],
    &["trigger", "errors", "r"],
    &["trigger", "list"],
    &["trigger", "pause", "r"],
    &["trigger", "replay", "r"],
    &["trigger", "resume", "r"],
    &["trigger", "tag", "r", "a=b"],
    &["trigger", "update", "t", "--bisect"],
    &["tunnel", "close", "t"],
    &["tunnel", "list"],
    &["tunnel", "open", "t", "--service", "ssh"],
];

/// Mistakes, and what works without a cluster: arguments, exit code, and a word that the error has.
const CASES: &[(&[&str], i32, &str)] = &[
    (&["--endpoint", "nonsense", "stream", "list"], 2, "not host:port"),
    (&["nonsense"], 2, "unrecognized subcommand"),
    (&["stream", "create", "s", "--shards", "0"], 2, "--shards"),
    (&["stream", "create", "s", "--retention", "soon"], 2, "not a duration"),
    (&["stream", "create", "s", "--tag", "web"], 2, "team=web"),
    (&["stream", "list", "--status", "gone"], 2, "updating"),
    (&["stream", "tag", "s"], 2, "KEY=VALUE"),
    (&["stream", "update", "s", "--autoscale", "many"], 2, "2..16"),
    (&["stream", "create", "s", "--autoscale", "5..2"], 2, "ascending"),
    (&["scale", "s"], 2, "--shards"),
    (&["scale", "s", "--shards", "-1"], 2, "--shards"),
    (&["scale", "s", "--shards", "0"], 2, "1..=10000"),
    (&["scale", "s", "--shards", "10001"], 2, "1..=10000"),
    (&["put", "s", "data", "--explicit-hash-key", "x"], 2, "--explicit-hash-key"),
    (&["put", "s", "--file", "/nowhere/at/all"], 1, "/nowhere/at/all"),
    (&["put", "s", "--file", "/"], 2, "directory"),
    (&["put", "s", "--delimiter", ";"], 2, "--format csv"),
    (&["put", "s", "x", "--format", "csv"], 2, "cannot be used with"),
    (&["put", "s", "--input-number", "2"], 2, "--producer"),
    (&["tail", "s", "--since", "1h", "--until", "2999-01-01"], 2, "future"),
    (&["put", "s", "--chunk-bytes", "1KiB"], 2, "--file"),
    (&["put", "s", "x", "--key", "a", "--key-field", "b"], 2, "cannot be used with"),
    (&["tail", "s", "--from", "yesterday"], 2, "trim-horizon"),
    (&["get", "s", "--file", "f"], 2, "--out"),
    (&["get", "s", "--since", "1h", "--until", "2h"], 2, "--until"),
    (&["tail", "s", "--until", "1h"], 2, "--since"),
    (&["shard", "split", "s", "0", "--even", "--by-load"], 2, "cannot be used with"),
    (&["shard", "top", "s", "-n", "0"], 2, "1..=1000"),
    (&["dev", "--port", "x"], 2, "--port"),
    (&["dev", "--no-console", "--console-port", "1"], 2, "cannot be used with"),
    (&["console", "--listen", "7080"], 2, "--listen"),
    (&["console", "--tls-cert", "/nowhere.pem", "--tls-key", "/nowhere.key"], 2, "/nowhere.pem"),
    (&["console", "--tls-cert", "/dev/null", "--tls-key", "/dev/null"], 2, "no PEM certificate"),
    (&["node", "--check"], 2, "node_id is not set"),
    (&["node", "--check", "--node-id", "x"], 2, "flag --node-id"),
    (&["node", "--check", "--config", "/nowhere.toml"], 2, "/nowhere.toml"),
    (&["worker", "--check", "--config", "/nowhere.toml"], 2, "/nowhere.toml"),
    (&["device", "--check", "--config", "/nowhere.toml"], 2, "/nowhere.toml"),
    (&["tunnel", "open", "t", "--service", "ssh", "--expires", "13h"], 2, "12h"),
    (&["gateway", "--check", "--config", "/nowhere.toml"], 2, "/nowhere.toml"),
    (&["thing", "import", "/nowhere.csv"], 2, "/nowhere.csv"),
    (&["thing", "create", "t", "--csr", "a", "--password-file", "b"], 2, "cannot be used with"),
    (&["agent", "acknowledge", "--config", "/nowhere.json"], 2, "/nowhere.json"),
    (&["agent", "status", "--config", "/nowhere.json"], 2, "/nowhere.json"),
    (&["--help"], 0, ""),
    (&["cluster", "init", "/dev/null/x", "--node", "a=localhost"], 1, "/dev/null/x"),
    (&["cluster", "init", "new", "--node", "a=one", "--load-balancer", "lb:443"], 2, "without a scheme or port"),
    (&["cluster", "init", "new", "--node", "a=one", "--metrics", "0.0.0.0:1"], 2, "without a port"),
    (&["cluster", "init", "new", "--node", "localhost"], 2, "ZONE=HOST"),
    (&["cluster", "init", "new", "--node", "a=one", "--node", "b=two"], 2, "three and more"),
    (&["cluster", "init", "new", "--node", "a=one", "--name", "a/b"], 2, "--name"),
    (&["access", "key", "limit", "--valid", "1h"], 2, "--key-file"),
    (&["access", "user", "set", "u", "--policy", "/nowhere.json"], 2, "/nowhere.json"),
    (&["cluster", "certify", "/nowhere"], 1, "/nowhere/cluster.json"),
    (&["cluster", "invite"], 2, "--key-file"),
    (&["cluster", "maintenance"], 2, "--for"),
    (&["node", "join", "nonsense", "a=localhost"], 2, "the invitation is not like"),
    (&["node", "salvage", "--data-dir", "/nowhere", "--to", "/dev/null/x"], 4, "not the data directory"),
    (&["completions", "zsh"], 0, ""),
    (&["man", "/dev/null/man"], 1, "/dev/null/man"),
    (&["generate", "-", "--rate", "1000", "--duration", "10ms"], 0, ""),
    (&["backup", "list", "/nowhere/at/all"], 1, "/nowhere/at/all"),
    (&["backup", "verify", "/nowhere/at/all"], 1, "/nowhere/at/all"),
    (&["storage", "purge", "nonsense"], 2, "nonsense"),
    (&["storage", "repair", "/nowhere/at/all", "--config", "/nowhere.toml"], 2, "/nowhere.toml"),
    (&["restore", "/nowhere/at/all"], 2, "node_id is not set"),
];

#[test]
fn each_mistake_has_its_code_and_a_word_about_it() {
    for (args, code, word) in CASES {
        let output = run(args);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(*code), "{args:?}: {said}");
        assert!(said.contains(word), "{args:?} should mention {word:?}: {said}");
    }
}

#[test]
fn without_a_cluster_every_command_that_asks_it_ends_with_6() {
    for args in ASKING {
        let output = run(args);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(6), "{args:?}: {said}");
        assert!(said.contains("no endpoint answered") && output.stdout.is_empty(), "{args:?}: {output:?}");
    }
}

/// For programs, an error is one JSON document on stderr, and stdout stays empty.
#[test]
fn errors_are_json_if_results_are() {
    let failing = CASES.iter().filter(|(_, code, _)| *code != 0).map(|(args, code, word)| (*args, *code, *word));
    for (args, code, word) in failing.chain(ASKING.iter().map(|args| (*args, 6, "no endpoint answered"))) {
        let output = run(&[&["-o", "json"], args].concat());
        let said = String::from_utf8_lossy(&output.stderr);
        let error: Value = serde_json::from_str(&said).unwrap_or_else(|e| panic!("{args:?}: {e}: {said}"));
        assert_eq!((output.status.code(), error["error"]["exit_code"].as_i64()), (Some(code), Some(code.into())));
        let message = format!("{}{}", error["error"]["message"], error["error"]["hint"]);
        assert!(message.contains(word) && output.stdout.is_empty(), "{args:?}: {output:?}");
    }
}

/// Every command is in one of the tables, and refuses a flag that it does not have.
#[test]
fn no_command_is_left_out() {
    let mut left = vec![Vec::new()];
    let mut seen = 0;
    while let Some(command) = left.pop() {
        let args: Vec<&str> = command.iter().map(String::as_str).collect();
        let help = run(&[&args, ["--help"].as_slice()].concat());
        let help = String::from_utf8(help.stdout).expect("text");
        // Each heading that ends with `Commands:` has a line for each, until an empty one.
        let listed =
            help.split("Commands:\n").skip(1).flat_map(|group| group.lines().take_while(|line| !line.is_empty()));
        let names = listed.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
        let names = names.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help");
        let subcommands: Vec<Vec<String>> =
            names.map(|name| [command.clone(), vec![name.to_string()]].concat()).collect();
        if subcommands.is_empty() {
            seen += 1;
            let mut all = ASKING.iter().chain(CASES.iter().map(|(args, ..)| args));
            assert!(all.any(|row| row.starts_with(&args)), "no row for braid {}", args.join(" "));
            let output = run(&[&args, ["--no-such-flag"].as_slice()].concat());
            assert_eq!(output.status.code(), Some(2), "braid {}: {output:?}", args.join(" "));
        }
        left.extend(subcommands);
    }
    assert!(seen >= 35, "only {seen} commands found");
}

/// A node that takes connections and never answers keeps each command waiting.
#[test]
fn ctrl_c_ends_every_command_with_130() {
    for args in ASKING {
        let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = silent.local_addr().expect("bound").to_string();
        let mut child =
            braid(&endpoint, "60s", args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("braid");
        let _connection = silent.accept().expect("the command connects");
        signal(child.id(), Signal::INT);
        let begun = Instant::now();
        while child.try_wait().expect("our own child").is_none() {
            if begun.elapsed() > Duration::from_secs(20) {
                child.kill().expect("our own child");
                panic!("{args:?} goes on after Ctrl-C");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let output = child.wait_with_output().expect("it has ended");
        assert_eq!(output.status.code(), Some(130), "{args:?}: {output:?}");
    }
}

#[test]
fn patience_bounds_the_wait_for_a_node_that_never_answers() {
    let stopped = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = stopped.local_addr().unwrap().to_string();
    let begun = Instant::now();
    let output = braid(&endpoint, "1s", &["stream", "list"]).output().unwrap();
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    assert!(begun.elapsed() < Duration::from_secs(5), "it took {:?}", begun.elapsed());
    // It does not ask "Is a cluster running?".
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains(&format!("A process listens at {endpoint}")), "{said}");
}

#[test]
fn a_rules_warning_is_json_if_the_output_is() {
    let output = run(&["-o", "json", "rule", "test", "SELECT a-b AS c FROM 't'", "t", r#"{"a": 3, "b": 1}"#]);
    let line: Value = serde_json::from_slice(&output.stderr).expect("one line of JSON");
    assert!(line["warning"]["message"].as_str().unwrap().contains("a subtraction"), "{line}");
}
