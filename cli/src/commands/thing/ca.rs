//! `braid thing ca`: the user's own CAs.

use std::path::PathBuf;

use braid_devices::registry::Registry;
use braid_devices::x509::X509;
use clap::Subcommand;
use serde_json::json;

use super::identity::parse_file;
use super::print_deleted;
use crate::exit::Failure;
use crate::output::{Format, print_json, print_line, print_result, print_table, table};

/// Manage your own CAs, whose devices register when they first connect
#[derive(Subcommand)]
pub enum Command {
    /// Add or replace a CA; gateways use it at once
    ///
    /// A certificate's common name becomes its thing's name, unless that name is taken or was taken before.
    Set {
        /// A name for the CA
        name: String,
        /// The certificate of the CA that signs the devices, in PEM
        file: PathBuf,
        /// The policy of its new things [default: their own topics]
        #[arg(long, value_name = "NAME")]
        policy: Option<String>,
    },
    /// List your CAs
    List,
    /// Register no more devices of a CA; its things stay
    Delete {
        /// The CA's name
        name: String,
    },
    /// Print the gateways' root certificates, which devices must trust
    Roots,
}

pub async fn run(command: Command, registry: &Registry, format: Format) -> Result<(), Failure> {
    match command {
        Command::Set { name, file, policy } => {
            registry.put_own_ca(&name, &parse_file(&file, parse_one)?, policy).await?;
            let line = "Set. Its devices must trust the gateways: `braid thing ca roots` prints their roots.";
            Ok(print_result(format, line, json!({ "ca": name }))?)
        }
        Command::List => list(registry, format).await,
        Command::Delete { name } => {
            registry.delete_own_ca(&name).await?;
            print_deleted("ca", &name, format)
        }
        Command::Roots => {
            let roots = Vec::from_iter(registry.prepare().await?.roots().iter().map(X509::to_pem));
            Ok(match format {
                Format::Json => print_json(&json!({ "roots": roots })),
                Format::Table => print_line(roots.concat().trim_end()),
            }?)
        }
    }
}

fn parse_one(text: &str) -> Result<X509, String> {
    if text.matches("BEGIN CERTIFICATE-").count() > 1 {
        return Err("it has several certificates: give only that of the CA that signs the devices".into());
    }
    X509::from_pem(text)
}

async fn list(registry: &Registry, format: Format) -> Result<(), Failure> {
    let (mut cas, mut rows) = (Vec::new(), table(&["CA", "subject", "policy"]));
    for (name, ca) in registry.own_cas().await? {
        let subject = X509::from_pem(&ca.pem).map(|x509| x509.subject()).unwrap_or_default();
        cas.push(json!({ "name": name, "subject": subject, "policy": ca.policy, "certificate": ca.pem }));
        rows.add_row([name, subject, ca.policy.unwrap_or("(own topics)".into())]);
    }
    Ok(if format == Format::Json { print_json(&json!({ "cas": cas })) } else { print_table(&rows) }?)
}
