//! The procedures of docs/operate/ that have a command of their own, on secured nodes under load. Afterwards all nodes restart, and
//! each acknowledged record is there once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use braid_jepsen::cluster::command;
use serde_json::Value;

use crate::secured::{node_ports, said};

/// The time limit of every wait.
const BOUND: Duration = Duration::from_secs(90);

const BRAID: &str = env!("CARGO_BIN_EXE_braid");

/// Runs `braid` in the directory that has the cluster's folder `orders`.
#[derive(Clone)]
struct Operator {
    dir: PathBuf,
    /// Node 1 first.
    ports: Vec<u16>,
}

impl Operator {
    fn run(&self, line: &str) -> Output {
        self.run_at(&Vec::from_iter(1..=self.ports.len()), line)
    }

    fn run_at(&self, nodes: &[usize], line: &str) -> Output {
        let endpoints: Vec<_> = nodes.iter().map(|id| format!("https://localhost:{}", self.ports[id - 1])).collect();
        let mut braid = command(BRAID);
        braid.current_dir(&self.dir).args(line.split(' ')).env("BRAID_ENDPOINT", endpoints.join(","));
        braid.env("BRAID_CA", "orders/ca.pem").env("BRAID_KEY_FILE", "orders/admin.key").output().unwrap()
    }

    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", said(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn refused(&self, line: &str, why: &str) {
        let output = self.run(line);
        assert!(output.status.code() == Some(4) && said(&output).contains(why), "{line}: {}", said(&output));
    }

    /// Repeats a command until its output has the property. Returns its stdout.
    fn until(&self, line: &str, mut holds: impl FnMut(&Output) -> bool) -> String {
        let start = Instant::now();
        loop {
            let output = self.run(line);
            if holds(&output) {
                return String::from_utf8(output.stdout).unwrap();
            }
            assert!(start.elapsed() < BOUND, "{line}: {}", said(&output));
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn until_ok(&self, line: &str) -> String {
        self.until(line, |output| output.status.success())
    }

    /// Repeats a procedure's command until it names this step, and these nodes.
    fn until_step(&self, procedure: &str, step: &str, nodes: &[u64]) -> String {
        self.until(&format!("{procedure} -o json"), |output| {
            let next: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            next["step"] == step && next["nodes"] == Value::from(nodes)
        })
    }

    /// Copies a file of the cluster's folder to a node.
    fn copy(&self, name: &str, id: usize) {
        let folder = self.dir.join("orders");
        let temporary = folder.join(format!("node-{id}/copied"));
        fs::copy(folder.join(name), &temporary).unwrap();
        fs::rename(&temporary, temporary.with_file_name(name)).unwrap();
    }
}

struct Site {
    operator: Operator,
    nodes: BTreeMap<usize, Child>,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    writer: Option<JoinHandle<()>>,
    is_over: Arc<AtomicBool>,
}

impl Drop for Site {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for id in Vec::from_iter(self.nodes.keys().copied()) {
            self.kill(id);
        }
    }
}

impl Site {
    /// Founds a cluster with a node in each of the zones, and writes to its encrypted stream `s` from then on. Keeps ports for four nodes.
    fn found(dir: &Path, zones: &[&str]) -> Site {
        let operator = Operator { dir: dir.into(), ports: (0..4).map(|_| node_ports()).collect() };
        let places = zones.iter().zip(&operator.ports).map(|(zone, port)| format!(" --node {zone}=localhost:{port}"));
        operator.ok(&format!("cluster init orders --metrics off{}", places.collect::<String>()));
        let mut site = Site {
            operator,
            nodes: BTreeMap::new(),
            acknowledged: Arc::default(),
            writer: None,
            is_over: Arc::default(),
        };
        (1..=zones.len()).for_each(|id| site.start(id));
        site.operator.until_ok("cluster health");
        site.operator.ok("stream create s --shards 2");
        site.operator.ok("stream update s --encrypt on");
        let operator = site.operator.clone();
        let acknowledged = site.acknowledged.clone();
        let is_over = site.is_over.clone();
        site.writer = Some(std::thread::spawn(move || {
            for number in (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                if operator.run(&format!("put s {number}")).status.success() {
                    acknowledged.lock().unwrap().insert(number.to_string());
                }
            }
        }));
        site.takes_writes();
        site
    }

    fn start(&mut self, id: usize) {
        let folder = self.operator.dir.join(format!("orders/node-{id}"));
        let log = fs::File::options().create(true).append(true).open(folder.join("log")).unwrap();
        let mut node = command(BRAID);
        node.args(
            "node --memory-bytes 1GiB --disk-reserve-bytes 0 --data-groups 2 --segment-bytes 32MiB --config".split(' '),
        );
        self.nodes.insert(id, node.arg(folder.join("node.toml")).stdout(Stdio::null()).stderr(log).spawn().unwrap());
    }

    fn kill(&mut self, id: usize) {
        let mut node = self.nodes.remove(&id).unwrap();
        let _ = node.kill();
        let _ = node.wait();
    }

    fn restart(&mut self, id: usize) {
        self.operator.until_ok(&format!("safe-to-stop {id}"));
        self.kill(id);
        self.start(id);
        self.operator.until_ok("cluster health");
    }

    fn join(&mut self, id: usize, zone: &str) {
        let invitation = self.operator.ok("cluster invite");
        let folder = self.operator.dir.join(format!("orders/node-{id}"));
        fs::create_dir_all(folder.join("data")).unwrap();
        let place = format!("{zone}=localhost:{}", self.operator.ports[id - 1]);
        let mut join = command(BRAID);
        join.args(["node", "join", invitation.trim(), &place, "--new-zone", "--metrics", "off", "--installed-in"]);
        let joined = join.arg(&folder).arg("--data-dir").arg(folder.join("data")).output().unwrap();
        assert!(joined.status.success(), "{}", said(&joined));
        self.start(id);
        let is_ready = |_: &Output| self.operator.run_at(&[id], "node ready").status.success();
        self.operator.until("node list", is_ready);
    }

    /// Waits until two more records are acknowledged: one of them was sent after this call.
    fn takes_writes(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let wanted = count() + 2;
        let start = Instant::now();
        while count() < wanted {
            assert!(start.elapsed() < BOUND, "no record is acknowledged: {}", said(&self.operator.run("doctor")));
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn restart_all_and_find_each_record_once(&mut self) {
        self.takes_writes();
        self.is_over.store(true, Ordering::Relaxed);
        self.writer.take().unwrap().join().unwrap();
        let ids = Vec::from_iter(self.nodes.keys().copied());
        ids.iter().for_each(|id| self.kill(*id));
        ids.iter().for_each(|id| self.start(*id));
        self.operator.until_ok("cluster health");
        let text = self.operator.until_ok("get s --lines");
        let found: BTreeSet<String> = text.lines().map(str::to_owned).collect();
        assert_eq!(found.len(), text.lines().count(), "a record is there twice: {text}");
        assert_eq!(&*self.acknowledged.lock().unwrap() - &found, BTreeSet::new(), "these records are lost");
    }
}

#[test]
fn one_node_grows_into_a_replicated_cluster_that_outlives_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut site = Site::found(dir.path(), &["a"]);
    let operator = site.operator.clone();
    site.join(2, "b");
    operator.refused("cluster replicate", "three zones");
    site.join(3, "c");
    operator.refused("doctor", "braid cluster replicate");
    assert!(said(&operator.run("cluster rebalance --dry-run")).contains("keeps one copy"));
    site.kill(3);
    operator.refused("cluster replicate", "node 3 does not respond");
    site.start(3);
    assert!(
        operator.until_ok("cluster replicate --dry-run").contains("the catalog: copy from node 1 to nodes 2 and 3")
    );
    operator.refused("doctor", "keeps one copy");

    operator.until_ok("cluster replicate --no-wait");
    operator.until_ok("backup create midway");
    let advice = said(&operator.run("cluster replicate"));
    operator.until("doctor", |output| said(output).contains("founds a second cluster"));
    let config = dir.path().join("orders/node-1/node.toml");
    let old = fs::read_to_string(&config).unwrap();
    let list = |text: &str| text.find("\n[[cluster]]").unwrap();
    fs::write(&config, format!("{}{}", &old[..list(&old)], &advice[list(&advice)..])).unwrap();
    site.restart(1);
    site.kill(1);
    let data = dir.path().join("orders/node-1/data");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    site.start(1);
    operator.until("node list", |_| site.nodes.get_mut(&1).unwrap().try_wait().unwrap().is_some());
    let log = fs::read_to_string(dir.path().join("orders/node-1/log")).unwrap();
    assert!(log.contains("knows node 1 with another disk"), "{log}");
    site.kill(1);
    site.takes_writes();
    // The first node is lost for good, and its successor joins through the others.
    site.join(4, "a");
    operator.until_ok("cluster replace-node --from 1 --to 4");
    assert!(operator.until_ok("cluster health").contains("Any one node may fail"));
    assert_eq!(operator.ok("cluster replicate"), "");
    site.restart_all_and_find_each_record_once();

    operator.ok("cluster init drill --node a=localhost");
    fs::copy(dir.path().join("orders/cluster.key"), dir.path().join("drill/node-1/cluster.key")).unwrap();
    operator.ok("restore midway --config drill/node-1/node.toml");
}

#[test]
fn the_clusters_key_is_rotated_and_no_node_uses_it_early() {
    const ROTATE: &str = "cluster rotate-key orders/cluster.key";
    let dir = tempfile::tempdir().unwrap();
    let mut site = Site::found(dir.path(), &["a", "b", "c"]);
    let operator = site.operator.clone();
    fs::write(dir.path().join("other.key"), braid_node::ClusterKeys::create()).unwrap();
    operator.refused("cluster rotate-key other.key --begin", "which the cluster uses");
    operator.until_ok(&format!("{ROTATE} --begin"));
    operator.ok(&format!("{ROTATE} --begin"));
    assert_eq!(fs::read_to_string(dir.path().join("orders/cluster.key")).unwrap().lines().count(), 2);

    operator.copy("cluster.key", 1);
    site.restart(1);
    operator.until_step(ROTATE, "distribute", &[2, 3]);
    operator.refused(&format!("{ROTATE} --continue"), "nodes 2, 3");
    // Only node 1 has the new key. What it makes now has to work on the others.
    operator.ok("access user set ann");
    assert!(operator.run_at(&[1], "stream update s --encrypt on").status.success());
    let made = operator.run_at(&[1], "access key create ann");
    fs::write(dir.path().join("ann.key"), &made.stdout).unwrap();
    operator.until("node list", |_| operator.run_at(&[2], "get s --key-file ann.key").status.success());
    site.takes_writes();
    assert!(!said(&operator.run("doctor")).contains("lacks the key"));

    for id in [2, 3] {
        operator.copy("cluster.key", id);
        site.restart(id);
    }
    let key = String::from_utf8(made.stdout).unwrap();
    let id = key.split_once(':').unwrap().0;
    assert!(operator.until_step(ROTATE, "renew", &[]).contains(id));
    operator.refused(&format!("{ROTATE} --continue"), id);
    operator.refused(&format!("{ROTATE} --begin"), "no new key was made");
    operator.ok(&format!("access key delete {id}"));
    operator.until_step(ROTATE, "retire", &[]);
    operator.ok(&format!("{ROTATE} --continue"));
    (1..=3).for_each(|id| operator.copy("cluster.key", id));
    site.restart_all_and_find_each_record_once();
    operator.until_step(ROTATE, "done", &[]);

    // As after two rotations, no single file has the keys of all events.
    let mut files = fs::read_dir(dir.path().join("orders")).unwrap().map(|entry| entry.unwrap().path());
    let saved = files.find(|path| path.to_string_lossy().contains("cluster.key.before-")).unwrap();
    fs::write(dir.path().join("old.key"), fs::read_to_string(saved).unwrap().lines().next_back().unwrap()).unwrap();
    operator.until_ok("audit verify --cluster-key orders/cluster.key old.key");
    operator.refused("audit verify --cluster-key orders/cluster.key", "rotations have saved");
}

#[test]
fn the_ca_is_replaced_and_no_step_is_taken_early() {
    const REPLACE: &str = "cluster replace-ca orders";
    let dir = tempfile::tempdir().unwrap();
    let mut site = Site::found(dir.path(), &["a", "b", "c"]);
    let operator = site.operator.clone();
    let proceed = format!("{REPLACE} --continue");
    operator.ok("cluster init other --node a=localhost");
    operator.refused("cluster replace-ca other --begin", "has signed the certificates of nodes 1, 2, 3");
    fs::copy(dir.path().join("orders/ca.pem"), dir.path().join("old.pem")).unwrap();
    operator.ok(&format!("{REPLACE} --begin"));
    operator.ok(&format!("{REPLACE} --begin"));

    // Each file reaches node 3 late.
    for (file, waiting, next) in
        [("ca.pem", "distribute", "switch"), ("ca.key", "certify", "retire"), ("ca.pem", "distribute", "done")]
    {
        (1..=2).for_each(|id| operator.copy(file, id));
        operator.until_step(REPLACE, waiting, &[3]);
        operator.refused(&proceed, "node 3");
        site.takes_writes();
        operator.copy(file, 3);
        operator.until_step(REPLACE, next, &[]);
        if next == "switch" {
            operator.refused(&format!("{proceed} --ca old.pem"), "locked out");
        }
        if next == "retire" {
            operator.refused(&format!("{REPLACE} --begin"), "no new CA was made");
        }
        operator.ok(&proceed);
    }
    site.restart_all_and_find_each_record_once();
    operator.until_step(REPLACE, "done", &[]);
    assert!(!operator.run("node ready --ca old.pem --patience 1s").status.success());
}
