//! `braid thing policy`: IoT policies, which things name in place of their own topics.

use std::path::PathBuf;

use braid_devices::policy::PolicyText;
use braid_devices::registry::Registry;
use clap::Subcommand;
use serde_json::{Value, json};

use super::print_deleted;
use crate::exit::Failure;
use crate::output::{Format, print_json, print_line};

/// Manage the IoT policies that say what things may do
#[derive(Subcommand)]
pub enum Command {
    /// Create or replace a policy; connected things follow it at once
    Set {
        /// The policy's name
        name: String,
        /// A policy in AWS IoT's JSON
        file: PathBuf,
    },
    /// List the policies
    List,
    /// Print a policy
    Describe {
        /// The policy's name
        name: String,
    },
    /// Delete a policy that no thing has
    Delete {
        /// The policy's name
        name: String,
    },
}

pub async fn run(command: Command, registry: &Registry, format: Format) -> Result<(), Failure> {
    let (json, text) = match command {
        Command::Set { name, file } => {
            let text = braid_env::text::read_blocking(&file);
            let text = text.map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
            registry.put_policy(&name, &text).await?;
            (json!({ "policy": name }), format!("Set. To give it to a thing: braid thing update NAME --policy {name}"))
        }
        Command::List => {
            let policies = registry.list_each::<PolicyText>().await?;
            let mut names = Vec::from_iter(policies.readable.into_iter().map(|policy| policy.name));
            names.extend(policies.unreadable.into_iter().map(|policy| policy.name));
            names.sort();
            (json!({ "policies": names }), names.join("\n"))
        }
        Command::Describe { name } => {
            let text = registry.policy(&name).await?.text;
            (json!({ "policy": name, "document": serde_json::from_str::<Value>(&text).ok() }), text)
        }
        Command::Delete { name } => {
            registry.delete_policy(&name).await?;
            return print_deleted("policy", &name, format);
        }
    };
    Ok(if format == Format::Json { print_json(&json) } else { print_line(text.trim_end()) }?)
}
