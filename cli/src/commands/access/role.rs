//! `braid access role`: rights for the visitors of a web page, the users of an app, and other guests.

use std::path::PathBuf;

use braid_client::Role;
use serde_json::{Value, json};

use super::rights::{self, Rights};
use super::{done, read};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, note, print_json, print_table, table};
use crate::units::size::{bytes_text, parse_bytes};

/// Create, change, list and delete roles, which any number of visitors can assume
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a role, or change it
    ///
    /// Each subject gets a temporary key from STS: for a token of the role's issuer, or from a user
    /// who may sts:AssumeRole. An option replaces its own part of an existing role.
    ///
    /// Examples:
    ///   braid access role set web --allow 'kinesis:PutRecord*' --stream clicks \
    ///     --partition-key '${braid:Subject}' \
    ///     --issuer "$ISSUER" --audience shop --issuer-keys jwks.json
    ///   braid access role set web --issuer-keys jwks.json
    #[command(verbatim_doc_comment)]
    Set(Box<SetArgs>),
    /// List the roles, whom they trust and what they may do
    List,
    /// Delete a role; the keys of its subjects stop working
    Delete {
        /// The role's name
        name: String,
    },
}

#[derive(clap::Args)]
pub struct SetArgs {
    /// The role's name
    name: String,
    #[command(flatten)]
    rights: Rights,
    /// An allowed partition key, also with *, ? and ${braid:Subject}; can be repeated
    #[arg(long = "partition-key", value_name = "KEY")]
    partition_keys: Vec<String>,
    /// A file with a policy as in AWS' IAM; it replaces the role's rights
    #[arg(long, value_name = "FILE", conflicts_with_all = ["allow", "streams", "tables", "partition_keys"])]
    policy: Option<PathBuf>,
    /// The `iss` of the OpenID tokens to accept, or none
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// The `aud` of these tokens
    #[arg(long, value_name = "TEXT")]
    audience: Option<String>,
    /// A file with the issuer's JSON Web Key Set; not needed for the nodes' oidc_issuer
    #[arg(long, value_name = "FILE")]
    issuer_keys: Option<PathBuf>,
    /// Records per second, and as many calls, for each subject and node [default: 100]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    records_per_second: Option<u64>,
    /// Bytes written per second, for each subject and node [default: 100KiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    bytes_per_second: Option<u64>,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Set(args) => set(&args, endpoints, format).await,
        Command::List => {
            let roles = endpoints.connect().await?.roles().await?;
            if format == Format::Json {
                return Ok(print_json(&roles.iter().map(to_json).collect())?);
            }
            let mut rows = table(&["role", "trusts", "may", "per second"]);
            for role in &roles {
                let issuer = role.issuer.as_ref().map(|issuer| format!("{} for {}", issuer.url, issuer.audience));
                let rates = format!("{} records, {}", role.records_per_s, bytes_text(role.bytes_per_s));
                let may = rights::describe(Some(&role.policy));
                rows.add_row([arn(role), issuer.unwrap_or_else(|| "no issuer".into()), may, rates]);
            }
            Ok(print_table(&rows)?)
        }
        Command::Delete { name } => {
            endpoints.connect().await?.delete_role(&name).await?;
            done(format, &json!({ "deleted_role": name }), &format!("{name} is deleted"))
        }
    }
}

async fn set(args: &SetArgs, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    args.rights.check().map_err(Failure::usage)?;
    let client = endpoints.connect().await?;
    let before = client.role(&args.name).await?;
    let policy = args.policy(before.as_ref())?;
    let mut role = before.unwrap_or_else(|| Role::new(&args.name, ""));
    role.policy = policy;
    role.records_per_s = args.records_per_second.unwrap_or(role.records_per_s);
    role.bytes_per_s = args.bytes_per_second.unwrap_or(role.bytes_per_s);
    args.change_issuer(&mut role)?;
    client.put_role(&role).await?;
    // Only the cluster knows the account.
    let role = client.role(&args.name).await?.unwrap_or(role);
    done(format, &to_json(&role), &format!("{} may now do: {}", arn(&role), rights::describe(Some(&role.policy))))?;
    if role.issuer.is_none() {
        note(format, "It trusts no issuer: only users who may sts:AssumeRole can admit subjects");
    }
    Ok(())
}

impl SetArgs {
    fn policy(&self, before: Option<&Role>) -> Result<String, Failure> {
        if let Some(path) = &self.policy {
            return read(path);
        }
        if self.partition_keys.iter().any(String::is_empty) {
            return Err(Failure::usage("a partition key can't be empty").hint("Put ${braid:Subject} in single quotes."));
        }
        let given = Rights { partition_keys: self.partition_keys.clone(), ..self.rights.clone() };
        let rights = match before {
            None if given.allow.is_empty() => return Err(Failure::usage("a new role needs --allow or --policy")),
            None => given,
            Some(role) if given == Rights::default() => return Ok(role.policy.clone()),
            Some(role) => {
                let is_complex = || Failure::usage(format!("{} has a policy that options can't change", role.name));
                let before = Rights::from_policy(Some(&role.policy));
                given.over(before.ok_or_else(|| is_complex().hint("Give --policy FILE."))?)
            }
        };
        if !self.partition_keys.is_empty() && !rights.allows_puts() {
            return Err(Failure::usage(
                "--partition-key restricts only kinesis:PutRecord and kinesis:PutRecords: allow one",
            ));
        }
        Ok(rights.document().to_string())
    }

    fn change_issuer(&self, role: &mut Role) -> Result<(), Failure> {
        let mut issuer = role.issuer.take().unwrap_or_default();
        if let Some(url) = self.issuer.as_ref().filter(|url| **url != issuer.url) {
            // Another issuer's keys must not vouch for this one's tokens.
            issuer = Default::default();
            issuer.url = if url == "none" { String::new() } else { url.clone() };
        }
        if issuer.url.is_empty() {
            if self.audience.is_some() || self.issuer_keys.is_some() {
                return Err(Failure::usage("--audience and --issuer-keys need an --issuer"));
            }
            return Ok(());
        }
        issuer.audience = self.audience.clone().unwrap_or(issuer.audience);
        if issuer.audience.is_empty() {
            return Err(Failure::usage("--issuer needs --audience: the `aud` of the tokens"));
        }
        if let Some(path) = &self.issuer_keys {
            issuer.keys = Some(read(path)?);
        }
        role.issuer = Some(issuer);
        Ok(())
    }
}

fn arn(role: &Role) -> String {
    format!("arn:aws:iam::{}:role/{}", role.account, role.name)
}

fn to_json(role: &Role) -> Value {
    json!({
        "account": role.account,
        "role": role.name,
        "arn": arn(role),
        "policy": rights::to_json(Some(&role.policy)),
        "issuer": role.issuer.as_ref().map(|issuer| &issuer.url),
        "audience": role.issuer.as_ref().map(|issuer| &issuer.audience),
        "records_per_s": role.records_per_s,
        "bytes_per_s": role.bytes_per_s,
    })
}
