//! `braid cluster verify`.

use std::time::Duration;

use braid_admin::text::counted;
use braid_client::{Client, ErrorKind, GroupId, ReplicaFault, ReplicaFinding};
use serde::Serialize;
use serde_json::json;

use crate::exit::Failure;
use crate::output::{Format, print_line, print_result, waiting};
use crate::units::size::bytes_text;
use crate::units::time::parse_duration;

/// Compare all replicas, and repair erased records
///
/// Each replica reads all of its records. One that has lost some gets them from another. One that differs in any other way
/// stops, and keeps its files. Exits with 1 unless all replicas agree in the end. For records in the object store, see
/// `braid cluster check-bucket --deep`.
///
/// Examples:
///   braid cluster verify
///   braid cluster verify --group 3
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Verify {
    /// Only this Raft group
    #[arg(long, value_name = "ID")]
    group: Option<u32>,
    /// How long to wait for each repair
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "1m")]
    repair_timeout: Duration,
}

#[derive(Serialize)]
struct Row {
    group: u32,
    /// `None` if the whole group could not be compared.
    node: Option<u64>,
    result: &'static str,
    stream: Option<String>,
    detail: String,
}

const REPAIRED: &str = "repaired";
const UNCHECKED: &str = "unchecked";

pub async fn run(client: &Client, args: Verify, format: Format) -> Result<(), Failure> {
    let groups = match args.group {
        Some(group) => vec![GroupId(group)],
        None => client.cluster_status().await?.groups.iter().map(|group| group.id).collect(),
    };
    let mut findings = Vec::new();
    let mut bytes = 0;
    for (nth, &group) in groups.iter().enumerate() {
        let progress = format!("comparing Raft group {group} ({} of {})", nth + 1, groups.len());
        let rows = match waiting(progress, client.verify_replicas(group, args.repair_timeout)).await {
            Ok(verification) => {
                bytes += verification.bytes;
                verification.findings.into_iter().map(|finding| Row::new(group, finding)).collect()
            }
            Err(error) if matches!(error.kind(), ErrorKind::Refused | ErrorKind::NotFound) => return Err(error.into()),
            Err(error) => {
                vec![Row { group: group.0, node: None, result: UNCHECKED, stream: None, detail: error.to_string() }]
            }
        };
        if format == Format::Table {
            rows.iter().try_for_each(|row| print_line(&row.line()))?;
        }
        findings.extend(rows);
    }
    let open = findings.iter().filter(|row| row.result != REPAIRED).count();
    let compared = format!("Compared {} with {} of log", counted(groups.len() as u64, "Raft group"), bytes_text(bytes));
    let summary = if open == 0 { format!("{compared}: all replicas agree.") } else { format!("{compared}.") };
    print_result(
        format,
        &summary,
        json!({ "ok": open == 0, "groups": groups.len(), "bytes": bytes, "findings": findings }),
    )?;
    if open == 0 {
        return Ok(());
    }
    Err(Failure::failed(format!("the comparison has left {} open", counted(open as u64, "finding")))
        .hint("See docs/operate/verify.md."))
}

impl Row {
    fn new(group: GroupId, finding: ReplicaFinding) -> Row {
        let result = match finding.fault {
            ReplicaFault::Repaired => REPAIRED,
            ReplicaFault::Damaged => "damaged",
            ReplicaFault::Lost => "lost",
            ReplicaFault::Diverged => "diverged",
            ReplicaFault::Unchecked => UNCHECKED,
            _ => "unknown",
        };
        Row { group: group.0, node: Some(finding.node.0), result, stream: finding.stream, detail: finding.detail }
    }

    fn line(&self) -> String {
        let node = self.node.map(|node| format!(" on node {node}")).unwrap_or_default();
        let stream = self.stream.as_ref().map(|stream| format!(", stream {stream}")).unwrap_or_default();
        format!("{}: Raft group {}{node}{stream}: {}", self.result, self.group, self.detail)
    }
}
