//! `braid access`: users and roles, their access keys, and what they may do.
//!
//! Invariant: a key's secret goes to stdout, once, and nowhere else.

mod quota;
mod rights;
mod role;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_client::{AccessKey, KeyLimits, Reason, User, UserKey};
use serde_json::{Value, json};

use self::rights::Rights;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json, print_line, print_table, table};
use crate::units::time::{age_text, parse_limit, utc};

/// Decide who may use the cluster, and for what
///
/// The nodes must ask for access keys, and share a cluster key: `braid cluster init` configures both.
///
/// Examples:
///   braid access user set ann --stream clicks \
///     --allow 'kinesis:Get*' --allow kinesis:ListShards
///   braid access key create ann > ann.key
///   braid access explain ann kinesis:PutRecord clicks
#[derive(clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(subcommand)]
    User(UserCommand),
    #[command(subcommand)]
    Key(KeyCommand),
    #[command(subcommand)]
    Role(role::Command),
    Quota(quota::Args),
    /// Show whether a user may do something, and why not
    ///
    /// Examples:
    ///   braid access explain ann kinesis:PutRecord clicks
    ///   braid access explain ann s3:PutObject s3://lake/ann/
    ///   braid access explain ann braid:DrainNode --from 10.1.2.3
    #[command(verbatim_doc_comment)]
    Explain {
        /// The user's name
        user: String,
        /// The action: `kinesis:` and an operation of Kinesis, or `braid:` and a call of the gRPC API
        action: String,
        /// What to perform it on: STREAM, STREAM/consumer/NAME, TABLE, TABLE/index/NAME, or a destination's URL
        stream: Option<String>,
        /// The address that the user calls from
        #[arg(long, value_name = "ADDRESS")]
        from: Option<IpAddr>,
    },
}

/// Create, change, list and delete users
///
/// Names are about your own account. Operators name a user of another one as ACCOUNT/NAME.
#[derive(clap::Subcommand)]
pub enum UserCommand {
    /// Create a user, or change what the user may do
    ///
    /// An option replaces its own part of an existing user's rights; the other parts stay.
    /// A new user is restricted only by the options given: without any, it may do everything.
    ///
    /// Examples:
    ///   braid access user set ann --stream clicks \
    ///     --allow 'kinesis:Get*' --allow kinesis:ListShards
    ///   braid access user set ops --allow '*' --from 10.1.0.0/16
    ///   braid access user set ci --policy ci.json
    #[command(verbatim_doc_comment)]
    Set(SetArgs),
    /// List the users, their access keys and what they may do
    List,
    /// Delete a user with all access keys
    Delete {
        /// The user's name
        name: String,
    },
}

/// Create, limit and delete access keys
#[derive(clap::Subcommand)]
pub enum KeyCommand {
    /// Create an access key and print it, as ID:SECRET
    ///
    /// The cluster does not store the secret, so it can't be shown again.
    ///
    /// Example:
    ///   braid access key create ann --valid 90d > ann.key
    #[command(verbatim_doc_comment)]
    Create {
        /// The user's name
        user: String,
        /// How long the key can be used [default: until it is deleted]
        #[arg(long, value_name = "DURATION", value_parser = parse_limit)]
        valid: Option<Duration>,
    },
    /// Make a key that may do less from your own, and print it, as ID:SECRET
    ///
    /// Needs no cluster. The new key works as long as yours does. Its id contains its limits, and
    /// nobody can remove them.
    ///
    /// Example:
    ///   braid access key limit --stream clicks --valid 1h \
    ///     --allow 'kinesis:Get*' --allow kinesis:ListShards
    #[command(verbatim_doc_comment)]
    Limit {
        #[command(flatten)]
        rights: Rights,
        /// How long the key can be used [default: as long as your own]
        #[arg(long, value_name = "DURATION", value_parser = parse_limit)]
        valid: Option<Duration>,
    },
    /// Delete an access key, and so all keys that were made from it
    Delete {
        /// The key's id
        id: String,
    },
}

#[derive(clap::Args)]
pub struct SetArgs {
    /// The user's name
    name: String,
    #[command(flatten)]
    rights: Rights,
    /// The network or address that the user must call from; can be repeated
    #[arg(long = "from", value_name = "NETWORK")]
    networks: Vec<String>,
    /// Drop the user's present restrictions, and keep only those given here
    #[arg(long, requires = "allow")]
    replace: bool,
    /// A file with a policy as in AWS' IAM; it replaces the user's rights
    #[arg(long, value_name = "FILE", conflicts_with_all = ["allow", "streams", "tables", "networks"])]
    policy: Option<PathBuf>,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::User(command) => users(command, endpoints, format).await,
        Command::Key(command) => keys(command, endpoints, format).await,
        Command::Role(command) => role::run(command, endpoints, format).await,
        Command::Quota(args) => quota::run(args, endpoints, format).await,
        Command::Explain { user, action, stream, from } => {
            let client = endpoints.connect().await?;
            let it = client.explain_access(&user, &action, stream.as_deref(), from).await?;
            match (format, it.allowed) {
                (Format::Json, _) => print_json(&json!({ "allowed": it.allowed, "reason": it.reason }))?,
                (_, true) if it.reason.starts_with("from ") => print_line(&format!("yes, {}", it.reason))?,
                (_, true) if !it.reason.is_empty() => print_line(&format!("yes: {}", it.reason))?,
                (_, true) => print_line("yes")?,
                (_, false) => print_line(&it.reason)?,
            }
            // The answer was printed.
            if it.allowed { Ok(()) } else { Err(Failure::new(Exit::Refused, "")) }
        }
    }
}

async fn users(command: UserCommand, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        UserCommand::Set(args) => set_user(args, endpoints, format).await,
        UserCommand::List => {
            let users = endpoints.connect().await?.users().await?;
            if format == Format::Json {
                return Ok(print_json(&users.iter().map(user_json).collect())?);
            }
            let mut rows = table(&["user", "may", "access keys"]);
            let has_accounts = users.iter().any(|user| user.account != users[0].account);
            for user in &users {
                let name = if has_accounts { format!("{}/{}", user.account, user.name) } else { user.name.clone() };
                let keys: Vec<String> = user.keys.iter().map(key_text).collect();
                rows.add_row([name, rights::describe(user.policy.as_deref()), keys.join("\n")]);
            }
            Ok(print_table(&rows)?)
        }
        UserCommand::Delete { name } => {
            endpoints.connect().await?.delete_user(&name).await?;
            done(format, &json!({ "deleted_user": name }), &format!("{name} is deleted"))
        }
    }
}

async fn set_user(args: SetArgs, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    const REPLACE: &str = "Give all of the user's rights: --policy FILE, or --replace --allow ACTION …";
    let SetArgs { name, rights, networks, replace, policy: path } = args;
    let (given, file) = (Rights { networks, ..rights }, path.as_deref().map(read).transpose()?);
    given.check().map_err(Failure::usage)?;
    let client = endpoints.connect().await?;
    let found = client.user(&name).await;
    let sees_users = found.is_ok();
    let before = match found {
        Err(error) if error.reason() != Some(Reason::PermissionDenied) => return Err(error.into()),
        Err(error) if !replace && file.is_none() => return Err(Failure::from(error).hint(REPLACE)),
        found => found.ok().flatten(),
    };
    let policy = match (file, &before) {
        (Some(file), _) => Some(file),
        (None, Some(user)) if !replace => {
            let is_complex = || Failure::usage(format!("{name} has a policy that options can't change")).hint(REPLACE);
            given.over(Rights::from_policy(user.policy.as_deref()).ok_or_else(is_complex)?).policy()
        }
        (None, _) => given.policy(),
    };
    let policy = policy.as_deref();
    client.put_user(&name, policy).await?;
    let (may, notes) = (rights::describe(policy), rights::policy_notes(policy));
    let document = json!({ "user": name, "may": may, "policy": rights::to_json(policy), "notes": notes });
    done(format, &document, &format!("{name} may now do: {may}"))?;
    match before {
        Some(user) => note(format, &format!("Before: {}", rights::describe(user.policy.as_deref()))),
        None if !sees_users => {}
        None => note(format, &format!("{name} is a new user; `braid access key create {name}` makes a key")),
    }
    notes.iter().for_each(|text| note(format, text));
    Ok(())
}

async fn keys(command: KeyCommand, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        KeyCommand::Create { user, valid } => {
            let key = endpoints.connect().await?.create_key(&user, valid).await?;
            print_key(&key, format)
        }
        KeyCommand::Limit { rights, valid } => {
            let own = endpoints.key()?.ok_or_else(|| {
                Failure::usage("there is no key to limit").hint("Give yours: --key-file FILE, or BRAID_KEY=ID:SECRET.")
            })?;
            rights.check().map_err(Failure::usage)?;
            rights.notes().iter().for_each(|text| note(format, text));
            let limits = rights.allow.iter().fold(KeyLimits::new(), |limits, action| limits.action(action));
            let limits = rights.streams.iter().fold(limits, |limits, stream| limits.stream(stream));
            let limits = rights.tables.iter().fold(limits, |limits, table| limits.table(table));
            let limits = valid.map_or(limits.clone(), |valid| limits.valid(valid));
            print_key(&own.limited(&limits)?, format)
        }
        KeyCommand::Delete { id } => {
            endpoints.connect().await?.delete_key(&id).await?;
            done(format, &json!({ "deleted_key": id }), &format!("{id} is deleted"))
        }
    }
}

fn key_text(key: &UserKey) -> String {
    let left = key.until.map(|until| until.duration_since(std::time::SystemTime::now()).unwrap_or_default());
    match left {
        None => key.id.clone(),
        Some(Duration::ZERO) => format!("{} (expired)", key.id),
        Some(left) => format!("{} (expires in {})", key.id, age_text(left)),
    }
}

fn user_json(user: &User) -> Value {
    let time = |at: std::time::SystemTime| {
        utc(at.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
    };
    let key = |key: &UserKey| json!({ "id": key.id, "created": time(key.created), "expires": key.until.map(time) });
    json!({
        "account": user.account,
        "user": user.name,
        "created": time(user.created),
        "policy": rights::to_json(user.policy.as_deref()),
        "keys": user.keys.iter().map(key).collect::<Vec<_>>(),
    })
}

fn print_key(key: &AccessKey, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(print_json(&json!({ "id": key.id(), "secret": key.secret() }))?);
    }
    Ok(print_line(&format!("{}:{}", key.id(), key.secret()))?)
}

fn done(format: Format, document: &Value, text: &str) -> Result<(), Failure> {
    if format == Format::Json {
        print_json(document)?;
    }
    note(format, text);
    Ok(())
}

fn read(path: &Path) -> Result<String, Failure> {
    braid_env::text::read_blocking(path).map_err(|e| Failure::usage(format!("{}: {e}", path.display())))
}
