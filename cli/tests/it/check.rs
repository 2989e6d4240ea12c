//! What `braid node` checks before it starts: the data directory, the ports, the zone, the process's limits.

use std::fs::Permissions;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Output, Stdio};

use braid_jepsen::cluster::command;
use serde_json::Value;

/// Runs `braid node` with the file that the Debian package installs, and these changes. `limits`: commands of a shell.
fn node(limits: &str, data_dir: &Path, arguments: &[&str]) -> Output {
    let free = ["--client-listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--metrics-listen", "off"];
    // A flag that is given twice is an error, so the caller's come instead of these.
    let free = free.chunks(2).filter(|flag| !arguments.contains(&flag[0])).flatten();
    command("sh")
        .args(["-c", &format!("{limits} exec \"$@\""), "sh", env!("CARGO_BIN_EXE_braid")])
        .args(["node", "--config", "../packaging/node.toml", "--data-dir"])
        .arg(data_dir)
        .args(free)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("sh runs")
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A shell's limits, the data directory, further flags; the exit code, and what the node must say.
type Row<'a> = (&'a str, &'a Path, &'a [&'a str], i32, &'a [&'a str]);

/// For a node that is not in the list of founding nodes.
const FOURTH: &[&str] = &[
    "--node-id",
    "4",
    "--client-advertise",
    "h:1",
    "--peer-advertise",
    "h:2",
    "--cluster",
    "id=1,zone=eu-1a,peer=a:1,client=a:2;id=2,zone=eu-1b,peer=b:1,client=b:2;id=3,zone=eu-1c,peer=c:1,client=c:2",
];

#[test]
fn each_mistake_is_named_before_the_node_starts() {
    let dir = tempfile::tempdir().unwrap();
    let (empty, file, missing) = (dir.path().join("empty"), dir.path().join("file"), dir.path().join("disk/braid"));
    let (other, lost) = (dir.path().join("other"), dir.path().join("lost"));
    std::fs::create_dir(&empty).unwrap();
    std::fs::write(&file, "").unwrap();
    std::fs::create_dir_all(lost.join("groups")).unwrap();
    std::fs::create_dir(&other).unwrap();
    let identity = r#"{"version":1,"node":7,"zone":"a","incarnation":9,"cluster":null,"founders":[]}"#;
    std::fs::write(other.join("identity.json"), identity).unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();

    let zone = |name: &'static str, more: &[&'static str]| [FOURTH, &["--zone", name], more].concat();
    let rows: &[Row<'_>] = &[
        ("", &empty, &[], 0, &["is valid: node 1 in zone a", "this is a new node", "are free on the file system"]),
        ("", &file, &[], 1, &["data_dir", "file: it is not a directory"]),
        ("", &missing, &[], 1, &["disk/braid: there is no such directory", "mount that disk", "mkdir -p"]),
        ("", &other, &[], 8, &["identity.json", "belongs to node 7"]),
        ("", &lost, &[], 8, &["identity.json", "missing"]),
        ("", &empty, &["--client-listen", &taken], 1, &["client_listen", &taken, "in use"]),
        ("", &empty, &zone("eu-1b", &[]), 0, &["node 4 in zone eu-1b"]),
        ("", &empty, &zone("eu-lb", &[]), 1, &["zone = \"eu-lb\"", "eu-1a, eu-1b, eu-1c", "new_zone"]),
        ("", &empty, &zone("eu-1d", &["--new-zone", "on"]), 0, &["node 4 in zone eu-1d"]),
        ("ulimit -n 64;", &empty, &[], 1, &["may open 64 files", "LimitNOFILE=65536", "at least 1024"]),
        ("ulimit -n 2000;", &empty, &[], 0, &["warning: this process may open 2000 files"]),
        ("ulimit -Sn 64;", &empty, &[], 0, &["is valid"]),
    ];
    for (limits, data_dir, changes, code, words) in rows {
        let output = node(limits, data_dir, &[*changes, &["--check"]].concat());
        let said = said(&output);
        assert_eq!(output.status.code(), Some(*code), "{limits} {data_dir:?} {changes:?}: {said}");
        let lacking: Vec<_> = words.iter().filter(|word| !said.contains(**word)).collect();
        assert!(lacking.is_empty(), "{limits} {data_dir:?} {changes:?}: {lacking:?} not in: {said}");
    }
    assert_eq!(std::fs::read_dir(&empty).unwrap().count(), 0, "the check left something behind");

    let output = node("", &file, &["--check", "-o", "json"]);
    let document: Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
    assert_eq!((&document["valid"], document["problems"].as_array().map(Vec::len)), (&Value::from(false), Some(1)));
}

#[test]
fn the_check_finds_each_file_that_stops_a_start() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let broken = file("broken", "[[key");
    let keys = file(
        "keys.toml",
        "\u{feff}[[key]]\rid = 'A'\ruser = 'a'\rsecret = 'a long enough secret'\raccount = '000000000000'\r",
    );
    let fails_alike = |flags: &[&str], cause: &str| {
        let check = node("", dir.path(), &[flags, &["--check"]].concat());
        let error = said(&check).split_once("braid: ").unwrap_or_default().1.to_owned();
        assert!(error.contains(cause), "{flags:?}: {}", said(&check));
        let start = node("", dir.path(), &[flags, &["--while-stdin-open"]].concat());
        assert!(said(&start).contains(&error) && start.status == check.status, "{flags:?}: {}", said(&start));
    };
    let valid = node("", dir.path(), &["--credentials", &keys, "--check"]);
    assert!(valid.status.success(), "{}", said(&valid));
    fails_alike(&["--credentials", &broken], "broken");
    fails_alike(&["--credentials", "/dev/zero"], "16 MiB");
    fails_alike(&["--credentials", &keys, "--cluster-key", &broken], "base64");
    fails_alike(&["--tls-certificate", &broken, "--tls-key", &broken], "PEM");
    let certificate =
        file("node.pem", &rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap().cert.pem());
    fails_alike(&["--tls-certificate", &certificate, "--tls-key", &broken], "broken: there is no private key");
    file("past.json", "{");
    fails_alike(&[], "past.json");
}

#[test]
fn a_node_must_be_able_to_write_to_its_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(dir.path(), Permissions::from_mode(0o555)).unwrap();
    // Root may write to any directory, unless it gives up that capability.
    let unprivileged = "set -- setpriv --inh-caps=-dac_override --bounding-set=-dac_override \"$@\";";
    let output = node(if rustix::process::geteuid().is_root() { unprivileged } else { "" }, dir.path(), &["--check"]);
    assert_eq!(output.status.code(), Some(1), "{}", said(&output));
    assert!(said(&output).contains("can't write there"), "{}", said(&output));
}

/// A node made its data directory itself, on the wrong disk, when the right one was not mounted.
#[test]
fn a_node_does_not_make_its_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("disk/braid");
    let output = node("", &missing, &[]);
    assert_eq!(output.status.code(), Some(1), "{}", said(&output));
    assert!(said(&output).contains("mount that disk") && !dir.path().join("disk").exists(), "{}", said(&output));
}
