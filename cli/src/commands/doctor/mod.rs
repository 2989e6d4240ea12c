//! `braid doctor`: what is wrong with the cluster, and how to mend it. `health.rs` has the short form.
//!
//! This file gathers and prints. What a fact means is decided in `rules.rs`.

mod access;
mod budgets;
mod devices;
mod facts;
mod health;
mod links;
mod replicas;
mod resources;
mod rules;
mod words;

use braid_client::{Client, GroupId};
use serde_json::{Value, json};

use super::cluster::View;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_line};
use facts::Facts;
pub use health::{Health, run as health};
use rules::{Finding, Step, Urgency, diagnose};

/// Say what is wrong with the cluster, and how to mend it
///
/// Asks every node, and prints what is wrong, the most urgent first: the values, what it means for
/// your records, and the command that mends it.
///
/// `braid cluster health` is the short form, with a verdict in one line. It leaves out what workers run.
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

/// A cluster, and what was found.
pub struct Examined {
    facts: Facts,
    /// The most urgent first. Their commands reach the same cluster.
    findings: Vec<Finding>,
}

impl Examined {
    pub fn of(view: &View, endpoints: &Endpoints) -> Examined {
        let facts = Facts::of(view);
        let findings = diagnose(&facts);
        Examined { facts, findings: Vec::new() }.with(findings, endpoints)
    }

    /// Adds pipelines, devices, lease tables and users, if the catalog can say which exist.
    pub async fn with_resources(self, client: &Client, endpoints: &Endpoints) -> Examined {
        if self.facts.groups.get(&GroupId::CATALOG).is_none_or(|catalog| catalog.leader.is_none()) {
            return self;
        }
        let (resources, devices) = tokio::join!(resources::examine(client), devices::examine(client));
        let (budgets, access) = (budgets::diagnose(&self.facts), access::examine(client, &self.facts).await);
        self.with(resources, endpoints).with(devices, endpoints).with(budgets, endpoints).with(access, endpoints)
    }

    fn with(mut self, mut findings: Vec<Finding>, endpoints: &Endpoints) -> Examined {
        let flags = endpoints.flags();
        for command in findings.iter_mut().flat_map(|it| &mut it.mend).filter_map(|step| step.command.as_mut()) {
            *command = with_flags(command, &flags);
        }
        self.findings.extend(findings);
        self.findings.sort_by_key(|finding| finding.urgency);
        self
    }

    fn is_well(&self) -> bool {
        !self.findings.iter().any(is_wrong)
    }

    fn spare_nodes(&self) -> usize {
        replicas::spare_nodes(&self.facts)
    }

    fn survives(&self) -> String {
        match self.spare_nodes() {
            0 => "There is one copy of each record: the cluster does not survive the loss of a disk.".to_string(),
            1 => "Any one node may fail.".to_string(),
            n => format!("Any {n} nodes may fail."),
        }
    }

    pub fn json(&self) -> Value {
        json!({
            "well": self.is_well(),
            "nodes_that_may_fail": self.spare_nodes(),
            "findings": self.findings.iter().map(finding_json).collect::<Vec<_>>(),
        })
    }
}

async fn examine(endpoints: &Endpoints) -> Result<Examined, Failure> {
    Ok(Examined::of(&connect(endpoints).await?.0, endpoints))
}

async fn connect(endpoints: &Endpoints) -> Result<(View, Client), Failure> {
    let view = async {
        let client = endpoints.connect_now().await?;
        Ok((View::of(&client).await?, client))
    };
    let is_silent = |it: &Failure| it.exit == Exit::Unreachable && it.reason.is_none() && !endpoints.given.is_empty();
    view.await.map_err(|failure| if is_silent(&failure) { no_node(failure) } else { failure })
}

pub async fn run(_: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let (view, client) = connect(endpoints).await?;
    let examined = Examined::of(&view, endpoints).with_resources(&client, endpoints).await;
    let is_well = examined.is_well();
    match format {
        Format::Json => print_json(&examined.json())?,
        Format::Table => {
            if is_well {
                print_line(&all_is_well(&examined))?;
            }
            for (i, finding) in examined.findings.iter().enumerate() {
                if i > 0 || is_well {
                    print_line("")?;
                }
                print_finding(finding)?;
            }
        }
    }
    if is_well { Ok(()) } else { Err(Failure::new(Exit::Refused, "")) }
}

/// For a shorter report that only points here.
pub fn finds_something_wrong(view: &View) -> bool {
    diagnose(&Facts::of(view)).iter().any(is_wrong)
}

fn is_wrong(finding: &Finding) -> bool {
    finding.urgency < Urgency::Note
}

fn no_node(failure: Failure) -> Failure {
    failure.hint(
        "No node answers, so nobody can write or read records through these endpoints.\n\
         Start the nodes. On each machine: systemctl start braid\n\
         If one does not keep running, its log says why: journalctl -u braid -n 100\n\
         If the cluster is elsewhere, name its nodes: --endpoint HOST:PORT or BRAID_ENDPOINT",
    )
}

/// Inserts the flags that every `braid` command needs to reach this cluster.
fn with_flags(command: &str, flags: &str) -> String {
    let one = |command: &str| match command.strip_prefix("braid ") {
        Some(rest) => format!("braid {flags}{rest}"),
        None => command.to_string(),
    };
    command.split(" && ").map(one).collect::<Vec<_>>().join(" && ")
}

/// Says also what was looked at.
fn all_is_well(examined: &Examined) -> String {
    let count = |n: usize, noun: &str| format!("{n} {noun}{}", if n == 1 { "" } else { "s" });
    format!(
        "All is well: {} and {}, their replicas, disks, clocks, settings and versions. {}",
        count(examined.facts.nodes.len(), "node"),
        count(examined.facts.groups.len(), "Raft group"),
        examined.survives()
    )
}

fn print_finding(finding: &Finding) -> Result<(), Failure> {
    print_line(&format!("{:<6}{}", urgency_text(finding.urgency).to_uppercase(), finding.what))?;
    print_line(&format!("      {}", finding.means))?;
    for Step { say, command } in &finding.mend {
        print_line(&format!("    - {say}"))?;
        if let Some(command) = command {
            print_line(&format!("          {command}"))?;
        }
    }
    Ok(())
}

fn urgency_text(urgency: Urgency) -> &'static str {
    match urgency {
        Urgency::Now => "now",
        Urgency::Soon => "soon",
        Urgency::Note => "note",
    }
}

fn finding_json(finding: &Finding) -> Value {
    let step = |step: &Step| json!({ "say": step.say, "command": step.command });
    json!({
        "urgency": urgency_text(finding.urgency),
        "what": finding.what,
        "means": finding.means,
        "mend": finding.mend.iter().map(step).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_reach_the_same_cluster() {
        let flags = "--endpoint a:1 ";
        let both = with_flags("braid safe-to-stop 2 && systemctl restart braid", flags);
        assert_eq!(both, "braid --endpoint a:1 safe-to-stop 2 && systemctl restart braid");
        assert_eq!(with_flags("journalctl -u braid", flags), "journalctl -u braid");
        assert_eq!(with_flags("braid doctor", ""), "braid doctor");
    }
}
