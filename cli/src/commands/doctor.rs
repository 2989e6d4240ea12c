//! `braid doctor`: prints what is wrong with the cluster, and how to fix it. `health.rs` has the short form.

use braid_admin::cluster::ClusterView;
use braid_admin::doctor::{Diagnosis, Finding, Urgency, diagnose};
use braid_admin::text::counted;
use braid_client::Client;
use serde_json::json;

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_line};

/// Say what is wrong with the cluster, and how to fix it
///
/// Asks every node, and prints what is wrong, the most urgent first: the values, what it means for
/// your records, and the command that fixes it.
///
/// `braid cluster health` is the short form, with a verdict in one line. It leaves out what workers run,
/// devices, load and limits.
///
/// Exit code: 0 if nothing is wrong, 4 if something is, 6 if no node answers.
///
/// Examples:
///   braid doctor
///   braid doctor --endpoint node-1:7070,node-2:7070
///   braid doctor -o json
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {}

pub async fn run(_: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let (view, client) = connect(endpoints).await?;
    let diagnosis = diagnose(&client, &view).await.with_flags(&endpoints.flags());
    match format {
        Format::Json => print_json(&json!(diagnosis))?,
        Format::Table => {
            if diagnosis.is_healthy {
                print_line(&all_is_well(&diagnosis))?;
            }
            for (i, finding) in diagnosis.findings.iter().enumerate() {
                if i > 0 || diagnosis.is_healthy {
                    print_line("")?;
                }
                print_finding(finding)?;
            }
        }
    }
    if diagnosis.is_healthy { Ok(()) } else { Err(Failure::new(Exit::Refused, "")) }
}

pub async fn connect(endpoints: &Endpoints) -> Result<(ClusterView, Client), Failure> {
    let view = async {
        let client = endpoints.connect_now().await?;
        Ok((ClusterView::fetch(&client).await?, client))
    };
    let is_silent = |it: &Failure| it.exit == Exit::Unreachable && it.reason.is_none() && !endpoints.given.is_empty();
    view.await.map_err(|failure| if is_silent(&failure) { no_node(failure) } else { failure })
}

pub fn fault_tolerance(diagnosis: &Diagnosis) -> String {
    match diagnosis.nodes_that_may_fail {
        0 => "There is one copy of each record: the cluster does not survive the loss of a disk.".to_string(),
        1 => "Any one node may fail.".to_string(),
        n => format!("Any {n} nodes may fail."),
    }
}

fn no_node(failure: Failure) -> Failure {
    failure.hint(
        "No node answers, so nobody can write or read records through these endpoints.\n\
         Start the nodes. On each machine: systemctl start braid\n\
         If one does not keep running, its log says why: journalctl -u braid -n 100\n\
         If the cluster is elsewhere, name its nodes: --endpoint HOST:PORT or BRAID_ENDPOINT",
    )
}

/// Says also what was looked at.
fn all_is_well(diagnosis: &Diagnosis) -> String {
    format!(
        "All is well: {} and {}, their replicas, disks, clocks, settings and versions. {}",
        counted(diagnosis.nodes as u64, "node"),
        counted(diagnosis.groups as u64, "Raft group"),
        fault_tolerance(diagnosis)
    )
}

fn print_finding(finding: &Finding) -> Result<(), Failure> {
    let urgency = match finding.urgency {
        Urgency::Now => "NOW",
        Urgency::Soon => "SOON",
        Urgency::Note => "NOTE",
    };
    print_line(&format!("{urgency:<6}{}", finding.summary))?;
    print_line(&format!("      {}", finding.impact))?;
    for step in &finding.steps {
        print_line(&format!("    - {}", step.instruction))?;
        if let Some(command) = &step.command {
            print_line(&format!("          {command}"))?;
        }
    }
    Ok(())
}
