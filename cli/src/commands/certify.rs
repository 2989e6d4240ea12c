//! `braid cluster init` and `certify`: the configuration and the certificates of a cluster's nodes.
//!
//! ```text
//! DIR/cluster.json              the cluster's name and nodes
//! DIR/ca.pem, DIR/ca.key        its certificate authority; the key makes nodes
//! DIR/admin.key                 the access key of a user who may do everything
//! DIR/cluster.key               the secret from which the nodes make further access keys
//! DIR/node-1/{node.toml, node.pem, node.key, ca.pem, ca.key, keys.toml, cluster.key}     for the machine of node 1
//! ```
//! Invariant: nothing is overwritten except by `certify`, and private keys are readable by their owner only.
//!
//! Not here: copying the files to the machines.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_node::authority::{Authority, Certified, NodeName};
use braid_node::config::check_load_balancer_names;
use braid_node::{ClusterKeys, random_word};
use serde_json::{Value, json};

use super::node_files::{
    Founder, MetricsIp, NodeFile, Place, at, parse_metrics, parse_place, read, write, write_secret,
};
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json};
use crate::units::time::parse_limit;

#[derive(clap::Args)]
pub struct Init {
    /// A new directory for the files
    dir: PathBuf,

    /// An initial member: its zone, and the host name or address where clients and other nodes reach it. Give one node, or
    /// three and more in three zones. With a PORT, clients use that one, and nodes the next
    #[arg(long = "node", value_name = "ZONE=HOST[:PORT]", value_parser = parse_place, required = true)]
    nodes: Vec<Place>,

    /// The cluster's name, as certificates have it [default: the directory's name]
    #[arg(long)]
    name: Option<String>,

    /// Where the files will be on each node's machine [default: /etc/braid; if all nodes are on localhost, they stay where they
    /// are]
    #[arg(long, value_name = "DIR")]
    installed_in: Option<PathBuf>,

    /// Where each node keeps its data [default: /var/lib/braid; if all nodes are on localhost, beside its files]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// How long the nodes' certificates are valid
    #[arg(long, value_name = "DURATION", value_parser = parse_limit, default_value = "365d")]
    valid: Duration,

    /// Don't give the nodes the CA's key. Then they can't renew their certificates, and `braid cluster certify` has to
    #[arg(long)]
    keep_ca_key: bool,

    /// The host name or address of a load balancer in front of the nodes, for their certificates. Can be repeated
    #[arg(long = "load-balancer", value_name = "HOST")]
    load_balancers: Vec<String>,

    /// The IP address on which to serve Prometheus metrics, or off. The port is the one after the node's own two: 7072 by default
    #[arg(long, value_name = "IP", value_parser = parse_metrics, default_value = "127.0.0.1")]
    metrics: MetricsIp,
}

#[derive(clap::Args)]
pub struct Certify {
    /// The directory that `braid cluster init` has made
    dir: PathBuf,

    /// Add a node: its zone, and where clients and other nodes reach it
    #[arg(long, value_name = "ZONE=HOST[:PORT]", value_parser = parse_place)]
    add: Vec<Place>,

    /// Add the host name or address of a load balancer to all nodes' certificates. Can be repeated
    #[arg(long = "load-balancer", value_name = "HOST", conflicts_with = "add")]
    load_balancers: Vec<String>,

    /// How long the new certificates are valid
    #[arg(long, value_name = "DURATION", value_parser = parse_limit, default_value = "365d")]
    valid: Duration,
}

/// The Debian package's directories.
const INSTALLED_IN: &str = "/etc/braid";
const DATA_DIR: &str = "/var/lib/braid";

/// A cluster as `cluster.json` describes it.
struct Plan {
    name: String,
    /// `None`: each node uses its folder where it is.
    installed_in: Option<PathBuf>,
    /// `None`: in its folder.
    data_dir: Option<PathBuf>,
    /// Number of founding nodes: the first ones.
    founders: usize,
    /// Node 1 first.
    nodes: Vec<Place>,
    /// Whether the nodes have the CA's key.
    nodes_certify: bool,
    /// Names that every node's certificate has.
    load_balancers: Vec<String>,
    /// Each node's `metrics_listen`, in the order of `nodes`.
    metrics: Vec<Option<SocketAddr>>,
}

pub fn init(args: Init, format: Format) -> Result<(), Failure> {
    let name = match args.name {
        Some(name) => name,
        None => args.dir.file_name().map(|it| it.to_string_lossy().into_owned()).unwrap_or_default(),
    };
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
        return Err(Failure::usage(format!("{name:?} can't be a cluster's name; allowed: letters, digits, - . and _"))
            .hint("Choose one with --name."));
    }
    let Init { dir, nodes, mut installed_in, mut data_dir, valid, keep_ca_key, load_balancers, metrics, .. } = args;
    if !nodes.iter().all(Place::is_local) {
        installed_in.get_or_insert_with(|| INSTALLED_IN.into());
        data_dir.get_or_insert_with(|| DATA_DIR.into());
    }
    let mut plan = Plan {
        name,
        installed_in,
        data_dir,
        founders: nodes.len(),
        nodes,
        nodes_certify: !keep_ca_key,
        load_balancers,
        metrics: Vec::new(),
    };
    plan.assign_metrics(metrics);
    plan.check()?;
    if fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::new(Exit::Refused, format!("{} is not empty", dir.display()))
            .hint("`braid cluster certify` renews certificates there, and adds nodes."));
    }
    let (authority, made) = Authority::create(&plan.name).map_err(|e| Failure::failed(e.to_string()))?;
    fs::create_dir_all(&dir).map_err(|e| at(&dir, &e))?;
    write(&dir.join("ca.pem"), &made.certificate)?;
    write_secret(&dir.join("ca.key"), &made.key)?;
    let (id, secret) = (format!("AKID{}", random_word(12)), random_word(40));
    write_secret(&dir.join("admin.key"), &format!("{id}:{secret}\n"))?;
    write_secret(&dir.join("keys.toml"), &keys(&id, &secret))?;
    write_secret(&dir.join("cluster.key"), &format!("{}\n", ClusterKeys::create()))?;
    let all: Vec<usize> = (0..plan.nodes.len()).collect();
    plan.write(&dir, authority, &made.certificate, &all, valid)?;
    tell(&plan, &dir, &all, format)
}

pub fn certify(args: Certify, format: Format) -> Result<(), Failure> {
    let mut plan = Plan::read(&args.dir)?;
    let key = read(&args.dir.join("ca.key"))?;
    let ca = read(&args.dir.join("ca.pem"))?;
    let authority = Authority::open(&ca, &key).map_err(|e| at(&args.dir.join("ca.key"), &e))?;
    let known = plan.nodes.len();
    plan.nodes.extend(args.add);
    plan.assign_metrics(MetricsIp(plan.metrics.iter().flatten().next().map(SocketAddr::ip)));
    plan.load_balancers.retain(|host| !args.load_balancers.contains(host));
    plan.load_balancers.extend_from_slice(&args.load_balancers);
    plan.check()?;
    if plan.nodes.len() > known {
        let new: Vec<usize> = (known..plan.nodes.len()).collect();
        plan.write(&args.dir, authority, &ca, &new, args.valid)?;
        return tell(&plan, &args.dir, &new, format);
    }
    let all: Vec<usize> = (0..known).collect();
    plan.write(&args.dir, authority, &ca, &all, args.valid)?;
    if let Some((name, value)) = plan.load_balancer_setting().filter(|_| !args.load_balancers.is_empty()) {
        note(
            format,
            &format!(
                "For nodes that join by invitation, add this line at the top of each node.toml:\n  {name} = {value:?}"
            ),
        );
    }
    if format == Format::Table && plan.installed_in.is_some() {
        // Its other files may be older than those of the node.
        println!(
            "Copy node.key and node.pem from each folder in {} to its machine, and nothing else. A running node uses them \
             within seconds.",
            args.dir.display()
        );
        return Ok(());
    }
    tell(&plan, &args.dir, &all, format)
}

impl Plan {
    fn read(dir: &Path) -> Result<Plan, Failure> {
        let path = dir.join("cluster.json");
        let found: Value = serde_json::from_str(&read(&path)?).map_err(|e| at(&path, &e))?;
        let text = |it: &Value, name: &str| it[name].as_str().map(str::to_string);
        let node = |it: &Value| {
            let port = it["port"].as_u64().and_then(|port| u16::try_from(port).ok())?;
            Some(Place { zone: text(it, "zone")?, host: text(it, "host")?, port })
        };
        let plan = || {
            Some(Plan {
                name: text(&found, "name")?,
                installed_in: text(&found, "installed_in").map(Into::into),
                data_dir: text(&found, "data_dir").map(Into::into),
                founders: usize::try_from(found["founders"].as_u64()?).ok()?,
                nodes: found["nodes"].as_array()?.iter().map(node).collect::<Option<_>>()?,
                nodes_certify: found["nodes_certify"].as_bool().unwrap_or(false),
                load_balancers: serde_json::from_value::<Option<_>>(found["load_balancers"].clone())
                    .ok()?
                    .unwrap_or_default(),
                metrics: found["nodes"]
                    .as_array()?
                    .iter()
                    .map(|node| serde_json::from_value(node["metrics"].clone()).ok())
                    .collect::<Option<_>>()?,
            })
        };
        plan().ok_or_else(|| at(&path, &"it is not a file that `braid cluster init` has made"))
    }

    fn to_json(&self) -> Value {
        let node = |(nth, it): (usize, &Place)| json!({ "id": nth + 1, "zone": it.zone, "host": it.host, "port": it.port, "metrics": self.metrics[nth] });
        json!({
            "name": self.name,
            "installed_in": self.installed_in,
            "data_dir": self.data_dir,
            "founders": self.founders,
            "nodes": self.nodes.iter().enumerate().map(node).collect::<Vec<_>>(),
            "nodes_certify": self.nodes_certify,
            "load_balancers": self.load_balancers,
        })
    }

    /// Chooses the metrics addresses of the new nodes.
    fn assign_metrics(&mut self, ip: MetricsIp) {
        for node in &self.nodes[self.metrics.len()..] {
            let neighbors = self.nodes.iter().filter(|other| other.shares_machine_with(node));
            let mut taken = self.metrics_ports_at(node);
            taken.extend(neighbors.flat_map(|other| [other.port, other.port + 1]));
            self.metrics.push(ip.address(node, &taken));
        }
    }

    /// The ports that serve metrics on this node's machine.
    fn metrics_ports_at(&self, node: &Place) -> Vec<u16> {
        let neighbors = self.nodes.iter().zip(&self.metrics).filter(|(other, _)| other.shares_machine_with(node));
        neighbors.filter_map(|(_, address)| address.map(|address| address.port())).collect()
    }

    /// For nodes that sign certificates themselves.
    fn load_balancer_setting(&self) -> Option<(String, String)> {
        (self.nodes_certify && !self.load_balancers.is_empty())
            .then(|| ("load_balancer_names".into(), self.load_balancers.join(",")))
    }

    /// The other rules of a cluster are those of `braid node`.
    fn check(&self) -> Result<(), Failure> {
        check_load_balancer_names(&self.load_balancers)
            .map_err(|why| Failure::usage(format!("--load-balancer: {why}")))?;
        let founders = &self.nodes[..self.founders];
        let mut zones: Vec<_> = founders.iter().map(|it| &it.zone).collect();
        zones.sort();
        zones.dedup();
        if founders.len() != 1 && zones.len() < 3 {
            let (nodes, zones) = (founders.len(), zones.len());
            return Err(Failure::usage(format!("{nodes} initial members in {zones} zones"))
                .hint("Give one node to try things out, or three and more in three zones."));
        }
        for (nth, it) in self.nodes.iter().enumerate() {
            let ports = |it: &Place| [it.port, it.port + 1];
            let clash =
                |other: &Place| other.host == it.host && ports(other).iter().any(|port| ports(it).contains(port));
            if self.nodes[..nth].iter().any(clash) {
                let why = format!("two nodes at {}:{}: each needs two ports of its own", it.host, it.port);
                return Err(Failure::usage(why));
            }
            if let Some(port) = self.metrics_ports_at(it).iter().find(|port| ports(it).contains(port)) {
                return Err(Failure::usage(format!("another node serves its metrics at {}:{port}", it.host)));
            }
        }
        Ok(())
    }

    /// Writes the folders of the nodes with these numbers, from 0, and the plan.
    fn write(
        &self,
        dir: &Path,
        authority: Authority,
        ca: &str,
        nodes: &[usize],
        valid: Duration,
    ) -> Result<(), Failure> {
        let authority =
            authority.with_shared_names(&self.load_balancers).map_err(|e| Failure::failed(e.to_string()))?;
        for &nth in nodes {
            let (id, node) = (nth as u64 + 1, &self.nodes[nth]);
            let folder = dir.join(format!("node-{id}"));
            fs::create_dir_all(&folder).map_err(|e| at(&folder, &e))?;
            let name = NodeName { cluster: self.name.clone(), zone: node.zone.clone(), node: id };
            let made = authority.certify(&name, &node.host, valid);
            let Certified { certificate, key } = made.map_err(|e| Failure::failed(e.to_string()))?;
            // The key first: a node that reads both in between keeps its old ones.
            write_secret(&folder.join("node.key"), &key)?;
            write(&folder.join("node.pem"), &certificate)?;
            // A node that has its files already may have newer ones than this folder: other keys, or another CA.
            if !folder.join("node.toml").exists() {
                write(&folder.join("ca.pem"), ca)?;
                for name in self.shared_files() {
                    write_secret(&folder.join(name), &read(&dir.join(name))?)?;
                }
                let folder = std::path::absolute(&folder).map_err(|e| at(&folder, &e))?;
                let is_here = node.is_local();
                let data_dir = match &self.data_dir {
                    Some(dir) => dir.clone(),
                    None if is_here => {
                        let beside = folder.join("data");
                        fs::create_dir_all(&beside).map_err(|e| at(&beside, &e))?;
                        beside
                    }
                    None => DATA_DIR.into(),
                };
                let elsewhere = if is_here { &folder } else { Path::new(INSTALLED_IN) };
                let installed_in = self.installed_in.as_deref().unwrap_or(elsewhere);
                write(&folder.join("node.toml"), &self.configuration(nth, installed_in, &data_dir))?;
            }
        }
        let plan = serde_json::to_string_pretty(&self.to_json()).expect("it has only texts as keys");
        write(&dir.join("cluster.json"), &format!("{plan}\n"))
    }

    /// The file `node.toml` of a node.
    fn configuration(&self, nth: usize, installed_in: &Path, data_dir: &Path) -> String {
        let founder = |(nth, it): (usize, &Place)| Founder {
            id: nth as u64 + 1,
            zone: it.zone.clone(),
            peer: it.peer(),
            client: it.client(),
        };
        let mut settings = vec![("replace_after".into(), "30m".into())];
        settings.extend(self.load_balancer_setting());
        let contacts = self.contacts(nth);
        if !contacts.iter().any(|contact| contact.zone == self.nodes[nth].zone) && self.founders == 1 {
            settings.push(("new_zone".into(), "on".into()));
        }
        let file = NodeFile {
            id: nth as u64 + 1,
            cluster: &self.name,
            place: &self.nodes[nth],
            metrics: self.metrics[nth],
            installed_in,
            data_dir,
            founders: &contacts.iter().enumerate().map(founder).collect::<Vec<_>>(),
            files: self.shared_files(),
            settings: &settings,
        };
        file.text()
    }

    /// The nodes that a node's settings list. If a cluster has grown from one node, that one may be lost when a later node joins.
    fn contacts(&self, nth: usize) -> &[Place] {
        let earlier = &self.nodes[..nth];
        let zones: BTreeSet<&str> = earlier.iter().map(|node| node.zone.as_str()).collect();
        if self.founders == 1 && zones.len() >= 3 { earlier } else { &self.nodes[..self.founders] }
    }

    /// The secrets that every node gets.
    fn shared_files(&self) -> &'static [&'static str] {
        const FILES: &[&str] = &["keys.toml", "cluster.key", "ca.key"];
        if self.nodes_certify { FILES } else { &FILES[..2] }
    }
}

fn tell(plan: &Plan, dir: &Path, nodes: &[usize], format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        let ids: Vec<usize> = nodes.iter().map(|nth| nth + 1).collect();
        return Ok(print_json(&json!({ "dir": dir, "written": ids, "cluster": plan.to_json() }))?);
    }
    let (dir, first) = (dir.display(), &plan.nodes[0]);
    match &plan.installed_in {
        Some(installed) => {
            let installed = installed.display();
            for nth in nodes {
                println!("{dir}/node-{}  → {installed} on {}", nth + 1, plan.nodes[*nth].host);
            }
            println!(
                "\nCopy each folder's files to its machine, where only the node's user may read *.key and keys.toml. Then:\n  \
                 braid node --config {installed}/node.toml"
            );
        }
        None => {
            println!("To start the nodes:");
            nodes.iter().for_each(|nth| println!("  braid node --config {dir}/node-{}/node.toml &", nth + 1));
        }
    }
    println!(
        "\nTo use the cluster:\n  \
         export BRAID_ENDPOINT=https://{} BRAID_CA={dir}/ca.pem BRAID_KEY_FILE={dir}/admin.key\n\n\
         Keep {dir} safe: whoever has its files can make a node of this cluster.",
        first.client()
    );
    Ok(())
}

/// The credentials file of a new cluster.
fn keys(id: &str, secret: &str) -> String {
    format!(
        "# The access keys of clients. A node reads this file again when it changes. For policies, see docs/operate/security.md.\n\n\
         [[key]]\nid = {id:?}\nsecret = {secret:?}\naccount = \"000000000000\"\nuser = \"admin\"\n"
    )
}
