//! `braid cluster replace-ca`.
//!
//! ```text
//!  --begin      ca.pem: old, new   new-ca.key: new   ─▶ all nodes and clients trust both
//!  --continue   ca.key: new                          ─▶ all nodes present the new CA's certificates
//!  --continue   ca.pem: new                          ─▶ all nodes trust only the new CA
//! ```
//! Invariant: every node trusts the CA of every certificate that a node presents. Each step takes effect by the rename of one file.

use std::fs;
use std::path::{Path, PathBuf};

use braid_client::{Client, Fingerprint, NodeId, NodeKeys};
use braid_node::authority::{Authority, leads_to};
use braid_node::random_word;

use super::{Action, Next, ask_nodes, nodes_text, select};
use crate::commands::node_files::{at, read, write, write_secret};
use crate::exit::{Exit, Failure};
use crate::output::Format;

const BUNDLE: &str = "ca.pem";
const KEY: &str = "ca.key";
const NEW_KEY: &str = "new-ca.key";

const DONE: &str = "done";
const SWITCH: &str = "switch";
const RETIRE: &str = "retire";

/// Replace the cluster's CA, step by step
///
/// Compares DIR with the certificates that every node trusts and presents, and says what is next:
/// repeat it after each step. No node restarts, and writers and readers go on.
///
/// Examples:
///   braid cluster replace-ca orders --begin
///   braid cluster replace-ca orders
///   braid cluster replace-ca orders --continue
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct ReplaceCa {
    /// The directory with ca.pem and ca.key that `braid cluster init` has made
    dir: PathBuf,
    #[command(flatten)]
    action: Action,
}

/// The operator's files. The certificates are PEM texts.
struct Folder<'a> {
    dir: &'a Path,
    bundle: String,
    /// The certificate that belongs to `ca.key`.
    signer: String,
    /// The certificate that belongs to `new-ca.key`.
    successor: Option<String>,
}

/// `own_ca` is the file that this program trusts.
pub async fn run(client: &Client, args: &ReplaceCa, own_ca: Option<&Path>, format: Format) -> Result<(), Failure> {
    let folder = Folder::read(&args.dir)?;
    let nodes = ask_nodes(client, &client.cluster_status().await?).await?;
    let next = folder.next_step(&nodes)?;
    if args.action.begin && folder.successor.is_none() {
        if folder.has_several() {
            let why = format!("no new CA was made: {BUNDLE} has several, so an earlier replacement is not finished");
            return Err(Failure::new(Exit::Refused, why).hint(next.instruction));
        }
        if next.step != DONE {
            return Err(next.refusal());
        }
        folder.add_successor()?;
    } else if args.action.proceed {
        match next.step {
            SWITCH => folder.switch(own_ca)?,
            RETIRE => write(&args.dir.join(BUNDLE), &folder.signer)?,
            DONE => {}
            _ => return Err(next.refusal()),
        }
    }
    Folder::read(&args.dir)?.next_step(&nodes)?.print(format)
}

impl Folder<'_> {
    fn read(dir: &Path) -> Result<Folder<'_>, Failure> {
        let bundle = read(&dir.join(BUNDLE))?;
        let certificate = |name: &str| {
            let path = dir.join(name);
            let authority = Authority::open(&bundle, &read(&path)?).map_err(|why| at(&path, &why))?;
            Ok::<_, Failure>(authority.certificate().to_owned())
        };
        let signer = certificate(KEY)?;
        // An interrupted --begin leaves a new key without its certificate.
        let has_successor = dir.join(NEW_KEY).exists() && fingerprints(&bundle).len() > 1;
        let successor = if has_successor { Some(certificate(NEW_KEY)?) } else { None };
        Ok(Folder { dir, bundle, signer, successor })
    }

    fn has_several(&self) -> bool {
        fingerprints(&self.bundle).len() > 1
    }

    fn add_successor(&self) -> Result<(), Failure> {
        // Some TLS libraries try only the first CA of a name.
        let name = format!("CA {}", random_word(8));
        let (_, made) = Authority::create(&name).map_err(|why| Failure::failed(why.to_string()))?;
        write_secret(&self.dir.join(NEW_KEY), &made.key)?;
        write(&self.dir.join(BUNDLE), &format!("{}\n{}", self.bundle.trim_end(), made.certificate))
    }

    fn switch(&self, own_ca: Option<&Path>) -> Result<(), Failure> {
        let successor = self.successor.as_deref().expect("only a folder with a new key switches");
        if let Some(path) = own_ca
            && !fingerprints(&read(path)?).contains(&fingerprints(successor)[0])
        {
            let why = format!("{} lacks the new CA, so this program would be locked out", path.display());
            return Err(Failure::new(Exit::Refused, why).hint("Give the new ca.pem to all clients first."));
        }
        let new_key = self.dir.join(NEW_KEY);
        fs::rename(&new_key, self.dir.join(KEY)).map_err(|why| at(&new_key, &why))
    }

    /// Fails if the folder's files would harm the nodes.
    fn next_step(&self, nodes: &[NodeKeys]) -> Result<Next, Failure> {
        let bundle = self.dir.join(BUNDLE);
        let bundle = bundle.display();
        let strangers = select(nodes, |node| !presents_only(node, &self.bundle, &node.authorities));
        if !strangers.is_empty() {
            let why = format!("no CA in {bundle} has signed the certificates of {}", nodes_text(&strangers));
            return Err(Failure::new(Exit::Refused, why)
                .hint("Don't copy this file to a node. It has to contain the CA that the nodes use now."));
        }
        let outdated = select(nodes, |node| fingerprints(&node.authorities) != fingerprints(&self.bundle));
        if !outdated.is_empty() {
            let instruction =
                format!("Next: copy {bundle} to {}. A node reads it within seconds.", nodes_text(&outdated));
            return Ok(Next { step: "distribute", nodes: outdated, instruction });
        }
        let without_nodes = |step, instruction| Ok(Next { step, nodes: Vec::new(), instruction });
        if self.successor.is_some() {
            let instruction = format!(
                "All nodes trust the new CA. This command can't check the clients.\n\
                 Next: give {bundle} to every client, worker, gateway and agent, and restart them. Then repeat this command with \
                 --continue."
            );
            return without_nodes(SWITCH, instruction);
        }
        let old = select(nodes, |node| !presents_only(node, &self.signer, &self.bundle));
        if !old.is_empty() {
            return Ok(Next { step: "certify", instruction: self.how_to_certify(nodes, &old), nodes: old });
        }
        if self.has_several() {
            let instruction = format!(
                "All nodes present certificates of the CA that ca.key belongs to.\n\
                 Next: repeat this command with --continue, which removes every other CA from {bundle}."
            );
            return without_nodes(RETIRE, instruction);
        }
        let instruction = format!(
            "All nodes trust and present only the CA in {bundle}. Clients need no other. --begin starts a replacement."
        );
        without_nodes(DONE, instruction)
    }

    fn how_to_certify(&self, nodes: &[NodeKeys], old: &[NodeId]) -> String {
        let with_key = select(nodes, |node| old.contains(&node.node) && node.has_ca_key);
        let without_key = select(nodes, |node| old.contains(&node.node) && !node.has_ca_key);
        let mut lines = Vec::new();
        if !with_key.is_empty() {
            let key = self.dir.join(KEY);
            let names = nodes_text(&with_key);
            lines.push(format!(
                "Next: copy {} to {names}. A node makes its new certificate within seconds.",
                key.display()
            ));
        }
        if !without_key.is_empty() {
            lines.push(format!(
                "Next: run `braid cluster certify` with this directory, and copy node.key and node.pem to {}.",
                nodes_text(&without_key)
            ));
        }
        lines.push("If the old CA has signed a separate tls_certificate, replace that too.".into());
        lines.join("\n")
    }
}

/// Whether the node's certificates lead to the `wanted` CAs. Its certificate for clients counts only if it leads to one of the
/// `cluster`'s CAs: otherwise a public CA has signed it.
fn presents_only(node: &NodeKeys, wanted: &str, cluster: &str) -> bool {
    let client = &node.client_certificate;
    leads_to(&node.peer_certificate, wanted) && (leads_to(client, wanted) || !leads_to(client, cluster))
}

/// The certificates of a PEM text, in an order that does not depend on the text's.
fn fingerprints(pem: &str) -> Vec<[u8; 32]> {
    let mut all: Vec<_> = Fingerprint::of_all(pem.as_bytes()).unwrap_or_default().iter().map(|found| found.0).collect();
    all.sort_unstable();
    all.dedup();
    all
}
