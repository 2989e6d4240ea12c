//! `braid cluster rotate-key`.
//!
//! ```text
//!  --begin: [new, old] ─▶ on all nodes ─▶ the cluster activates it ─▶ nothing needs old ─▶ --continue: [new] ─▶ on all nodes
//! ```
//! Invariant: a key leaves the file only if no node needs it, and after a copy of it is written: older backups and audit events do.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use braid_client::{Client, NodeKeys};
use braid_node::ClusterKeys;
use braid_stream::Level;
use braid_stream::level::LevelError;

use super::{Action, Next, ask_nodes, nodes_text, select};
use crate::commands::node_files::{at, read, write_secret};
use crate::exit::{Exit, Failure};
use crate::output::{Format, note};

const DONE: &str = "done";
const RETIRE: &str = "retire";

/// Replace the cluster's key, step by step
///
/// Compares FILE with the keys of every node, and says what is next: repeat it after each step.
/// The cluster uses a new key only once all nodes have it. Writers and readers go on.
///
/// Examples:
///   braid cluster rotate-key orders/cluster.key --begin
///   braid cluster rotate-key orders/cluster.key
///   braid cluster rotate-key orders/cluster.key --continue
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct RotateKey {
    /// Your copy of the nodes' cluster_key file
    file: PathBuf,
    #[command(flatten)]
    action: Action,
}

pub async fn run(client: &Client, args: &RotateKey, format: Format) -> Result<(), Failure> {
    let path = &args.file;
    let text = read(path)?;
    let names = key_names(path, &text)?;
    let status = client.cluster_status().await?;
    let in_force = Level(status.feature_level.unwrap_or(Level::FIRST.0));
    if in_force < Level::OPERATIONS {
        return Err(Failure::new(
            Exit::Refused,
            LevelError::NotInForce { needs: Level::OPERATIONS, in_force }.to_string(),
        ));
    }
    let nodes = ask_nodes(client, &status).await?;
    let next = next_step(path, &names, &nodes)?;
    let is_rotating = names.len() > 1;
    if args.action.begin && is_rotating && is_active(&names[0], &nodes) {
        let why = format!("no new key was made: the rotation to the key {} is not finished", names[0]);
        return Err(Failure::new(Exit::Refused, why).hint(next.instruction));
    }
    let edited = if args.action.begin && !is_rotating {
        if next.step != DONE {
            return Err(next.refusal());
        }
        // Until a key is active, each node would use the new one as soon as it has it.
        if !is_active(&names[0], &nodes) {
            return Err(wait_for_activation(&names[0]).refusal());
        }
        format!("{}\n{text}", ClusterKeys::create())
    } else if args.action.proceed && next.step != DONE {
        if next.step != RETIRE {
            return Err(next.refusal());
        }
        let mut copy = path.clone().into_os_string();
        copy.push(format!(".before-{}", names[0]));
        write_secret(copy.as_ref(), &text)?;
        note(format, &format!("Keep {}: older backups and audit events need the old key.", copy.display()));
        let newest = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
        format!("{}\n", newest.expect("the file has a key"))
    } else {
        return next.print(format);
    };
    write_secret(path, &edited)?;
    next_step(path, &key_names(path, &edited)?, &nodes)?.print(format)
}

fn key_names(path: &Path, text: &str) -> Result<Vec<String>, Failure> {
    let keys = ClusterKeys::parse(text).map_err(|why| at(path, &why))?;
    Ok(keys.names().iter().map(ToString::to_string).collect())
}

/// `names` are the keys in the operator's file. Fails if that file would harm the nodes.
fn next_step(path: &Path, names: &[String], nodes: &[NodeKeys]) -> Result<Next, Failure> {
    let file = path.display();
    let keys = || nodes.iter().flat_map(|node| &node.cluster_keys);
    if let Some(key) = keys().find(|key| (key.active || key.needed_by.is_some()) && !names.contains(&key.name)) {
        return Err(Failure::new(Exit::Refused, format!("{file} lacks the key {}, which the cluster uses", key.name))
            .hint("Don't copy this file to a node. Name a copy of the file that the nodes have."));
    }
    let newest = &names[0];
    let outdated = select(nodes, |node| !node.cluster_keys.iter().map(|key| &key.name).eq(names));
    if !outdated.is_empty() {
        let restart = match nodes {
            [_] => "restart it. Clients wait meanwhile:\n  sudo systemctl restart braid",
            _ => "restart one node at a time:\n  braid safe-to-stop NODE && sudo systemctl restart braid",
        };
        let instruction =
            format!("Next: copy {file} over the cluster_key file of {}, and {restart}", nodes_text(&outdated));
        return Ok(Next { step: "distribute", nodes: outdated, instruction });
    }
    if names.len() == 1 {
        let instruction = format!("All nodes have only the key {newest}. --begin starts a rotation.");
        return Ok(Next { step: DONE, nodes: Vec::new(), instruction });
    }
    if !is_active(newest, nodes) {
        return Ok(wait_for_activation(newest));
    }
    let needs: BTreeSet<&str> =
        keys().filter(|key| key.name != *newest).filter_map(|key| key.needed_by.as_deref()).collect();
    if !needs.is_empty() {
        let instruction = format!(
            "The key {newest} is active. An old key is still needed by {}.\n\
             Next: replace such access keys (`braid access key`), give such resources their secrets again, and run `braid thing encrypt-ca` for the \
             devices' CA. Streams move by themselves.",
            Vec::from_iter(needs).join("; ")
        );
        return Ok(Next { step: "renew", nodes: Vec::new(), instruction });
    }
    let instruction = format!(
        "The key {newest} is active, and the old key can go. Temporary keys from OpenID tokens that are older than the new key will \
         stop working; they last at most 12 hours.\nNext: repeat this command with --continue."
    );
    Ok(Next { step: RETIRE, nodes: Vec::new(), instruction })
}

fn is_active(name: &str, nodes: &[NodeKeys]) -> bool {
    nodes.iter().all(|node| node.cluster_keys.iter().any(|key| key.name == name && key.active))
}

fn wait_for_activation(name: &str) -> Next {
    let instruction =
        format!("All nodes have the key {name}. Next: wait some seconds, until the cluster has activated it.");
    Next { step: "wait", nodes: Vec::new(), instruction }
}
