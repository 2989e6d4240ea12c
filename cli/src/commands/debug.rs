//! `braid debug bundle`: what somebody needs who looks for a fault and can't reach the cluster.
//!
//! Invariant: the archive has no records, partition keys, access keys or certificates. Of files, it has the paths.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use braid_admin::cluster::ClusterView;
use braid_admin::doctor::diagnose_nodes;
use braid_admin::json::{Cluster, NodeReport};
use braid_client::{Client, ClusterNode};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use tar::{Builder, Header};

use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, print_json, print_line};
use crate::units::time::utc;

/// Collect what helps to find a fault
#[derive(clap::Subcommand)]
pub enum Command {
    /// Write an archive with status, findings, settings and metrics
    ///
    /// It has the names of streams and the addresses of nodes. It has no records,
    /// partition keys, access keys or certificates.
    ///
    /// Examples:
    ///   braid debug bundle
    ///   braid debug bundle --out /tmp/monday.tar.gz
    #[command(verbatim_doc_comment)]
    Bundle {
        /// The archive to write; it must not exist [default: braid-debug-TIME.tar.gz]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
}

const README: &str = "\
status.json             the cluster, its nodes and Raft groups: `braid cluster status -o json`
doctor.json             what is wrong, and how to fix it: `braid doctor -o json`
nodes/N/status.json     node N as it sees itself
nodes/N/settings.json   its settings
nodes/N/metrics.txt     its metrics, as Prometheus reads them; only those of shards if metrics_listen is off
nodes/N/error.txt       instead of these: why node N did not answer

The nodes' logs are not here. On each machine: journalctl -u braid --since -1h > node.log
";

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let Command::Bundle { out } = command;
    let client = endpoints.connect().await?;
    let view = ClusterView::fetch(&client).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_secs());
    let name = format!("braid-debug-{}", utc(now * 1_000)[..19].replace(':', ""));
    let path = out.unwrap_or_else(|| format!("{name}.tar.gz").into());
    let failed = |e: io::Error| Failure::failed(format!("can't write {}: {e}", path.display()));
    let file = File::create_new(&path).map_err(failed)?;
    let mut bundle = Bundle { name, now, archive: Builder::new(GzEncoder::new(file, Compression::default())) };
    let made = format!("Made by braid {} at {}.\n\n{README}", env!("CARGO_PKG_VERSION"), utc(now * 1_000));
    bundle.add("README.txt", &made).map_err(failed)?;
    bundle.add_json("status.json", &json!(Cluster::new(&view))).map_err(failed)?;
    bundle.add_json("doctor.json", &json!(diagnose_nodes(&view).with_flags(&endpoints.flags()))).map_err(failed)?;
    for node in &view.cluster.nodes {
        bundle.add_node(&client, &view, node).await.map_err(failed)?;
    }
    let written = bundle.archive.into_inner().and_then(GzEncoder::finish).and_then(|file| file.sync_all());
    written.map_err(failed)?;
    match format {
        Format::Json => print_json(&json!({ "file": path }))?,
        Format::Table => print_line(&path.display().to_string())?,
    }
    Ok(())
}

struct Bundle {
    /// The folder of all files in the archive.
    name: String,
    /// Seconds since the Unix epoch.
    now: u64,
    archive: Builder<GzEncoder<File>>,
}

impl Bundle {
    fn add(&mut self, path: &str, text: &str) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(self.now);
        self.archive.append_data(&mut header, format!("{}/{path}", self.name), text.as_bytes())
    }

    fn add_json(&mut self, path: &str, value: &Value) -> io::Result<()> {
        self.add(path, &format!("{value:#}\n"))
    }

    async fn add_node(&mut self, client: &Client, view: &ClusterView, node: &ClusterNode) -> io::Result<()> {
        let dir = format!("nodes/{}", node.id);
        if let Some(own) = NodeReport::new(view, node.id) {
            self.add_json(&format!("{dir}/status.json"), &json!(own))?;
        }
        match client.debug_node(&node.client_address).await {
            Ok(found) => {
                self.add_json(&format!("{dir}/settings.json"), &json!(found.settings))?;
                self.add(&format!("{dir}/metrics.txt"), &found.metrics)
            }
            Err(e) => self.add(&format!("{dir}/error.txt"), &format!("{e}\n")),
        }
    }
}
