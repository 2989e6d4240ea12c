//! `braid group`: consumer groups, whose members share a stream's shards.

use braid_admin::text::counted;
use braid_client::{Client, ConsumerGroup, Error, Position, Reason, SequenceNumber};
use serde_json::{Value, json};

use super::consumer::{self, LagArgs};
use super::get::Start;
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, note, print_json, print_table, table};
use crate::units::time::Moment;

/// See and change consumer groups: programs that share a stream's shards
#[derive(clap::Subcommand)]
pub enum Command {
    /// List a stream's consumer groups
    List {
        /// The stream
        stream: String,
    },
    /// Show who reads which shard, and how far each is processed
    Describe {
        /// The stream
        stream: String,
        /// The consumer group
        group: String,
    },
    /// Show what a consumer group has not processed yet, and when it will be lost
    ///
    /// Example:
    ///   braid group lag clicks billing --watch
    #[command(verbatim_doc_comment)]
    Lag(LagArgs),
    /// Move a consumer group to another position
    ///
    /// Stop its members first, or use --force: then they lose their shards, and get them again.
    ///
    /// Examples:
    ///   braid group reset clicks billing --from trim-horizon
    ///   braid group reset clicks billing --since 2h
    ///   braid group reset clicks billing --after 49673041950253…
    #[command(verbatim_doc_comment)]
    Reset {
        /// The stream
        stream: String,
        /// The consumer group
        group: String,
        /// Begin here: trim-horizon (the oldest record kept), latest (what arrives from now on) or a time
        #[arg(long, value_name = "POSITION", value_parser = Start::parse, required_unless_present_any = ["since", "after"])]
        from: Option<Start>,
        /// Begin with records that arrived at this time or this long ago: 2026-01-31T12:00:00Z, 2h
        #[arg(long, value_name = "TIME", value_parser = Moment::parse_start, conflicts_with = "from")]
        since: Option<Moment>,
        /// Go on after this record in its shard, for example to pass over a bad one; all other shards stay as they are
        #[arg(long, value_name = "NUMBER", conflicts_with_all = ["from", "since"])]
        after: Option<String>,
        /// Also while members are alive
        #[arg(long)]
        force: bool,
    },
    /// Delete a consumer group and its committed positions
    Delete {
        /// The stream
        stream: String,
        /// The consumer group
        group: String,
        /// Also while members are alive
        #[arg(long)]
        force: bool,
    },
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = match command {
        Command::Lag(args) => return consumer::run(consumer::Command::Lag(args), endpoints, format).await,
        _ => endpoints.connect().await?,
    };
    match command {
        Command::List { stream } => list(&client, &stream, format).await,
        Command::Describe { stream, group } => describe(&client, &stream, &group, format).await,
        Command::Lag(_) => unreachable!("done above"),
        Command::Reset { stream, group, from, since, after, force } => {
            let after = after.map(|number| SequenceNumber::parse(&number)).transpose();
            let after = after.map_err(|e| Failure::usage(format!("--after: {e}")))?;
            let to = match (after, since.map(Start::Time).or(from)) {
                (Some(after), _) => Position::AfterSequence(after),
                (_, Some(Start::Sequence(_))) => {
                    return Err(Failure::usage(
                        "--from: a consumer group begins at trim-horizon or latest, or --since a time; --after NUMBER \
                         is for one shard",
                    ));
                }
                (_, start) => start.unwrap_or(Start::TrimHorizon).position(),
            };
            client.reset_consumer_group(&stream, &group, to, force).await.map_err(|e| refused(e, &stream))?;
            if format == Format::Json {
                return Ok(print_json(&json!({ "stream": stream, "group": group, "reset": true }))?);
            }
            note(
                format,
                &match after {
                    Some(after) if after.is_beginning() => {
                        format!("Consumer group {group} continues at the start of its shard.")
                    }
                    Some(after) => {
                        format!("Consumer group {group} continues after offset {} in its shard.", after.offset)
                    }
                    None => format!("Consumer group {group} is reset."),
                },
            );
            Ok(())
        }
        Command::Delete { stream, group, force } => {
            client.delete_consumer_group(&stream, &group, force).await.map_err(|e| refused(e, &stream))?;
            if format == Format::Json {
                return Ok(print_json(&json!({ "stream": stream, "group": group, "deleted": true }))?);
            }
            note(format, &format!("Consumer group {group} is deleted."));
            Ok(())
        }
    }
}

async fn list(client: &Client, stream: &str, format: Format) -> Result<(), Failure> {
    let groups = client.consumer_groups(stream, None).await?;
    if format == Format::Json {
        return Ok(print_json(&groups.iter().map(to_json).collect())?);
    }
    if groups.is_empty() {
        note(format, &format!("Stream {stream} has no consumer groups."));
        return Ok(());
    }
    let mut table = table(&["group", "members", "shards", "finished"]);
    for group in &groups {
        let finished = group.shards.iter().filter(|it| it.finished).count();
        let counts = [group.members.len(), group.shards.len() - finished, finished];
        table.add_row([group.name.clone()].into_iter().chain(counts.map(|count| count.to_string())));
    }
    Ok(print_table(&table)?)
}

async fn describe(client: &Client, stream: &str, group: &str, format: Format) -> Result<(), Failure> {
    for found in client.consumer_groups(stream, Some(group)).await.map_err(|e| refused(e, stream))? {
        if format == Format::Json {
            return Ok(print_json(&to_json(&found))?);
        }
        note(format, &format!("{}: {}", counted(found.members.len() as u64, "member"), found.members.join(", ")));
        let mut table = table(&["shard", "member", "processed to"]);
        for it in &found.shards {
            let place = match (it.finished, it.processed) {
                (true, _) => "its end".to_string(),
                (false, Some(number)) if number.is_beginning() => "its start".to_string(),
                (false, Some(number)) => format!("offset {}", number.offset),
                (false, None) => String::new(),
            };
            table.add_row([it.shard.to_string(), it.member.clone().unwrap_or_default(), place]);
        }
        print_table(&table)?;
    }
    Ok(())
}

/// Adds the command or the flag that helps: nodes don't know how they are called here.
fn refused(error: Error, stream: &str) -> Failure {
    let is_unknown = error.reason() == Some(Reason::ConsumerNotFound);
    let has_members = error.to_string().ends_with("or force it");
    let failure = Failure::from(error);
    if is_unknown {
        failure.hint(format!("`braid group list {stream}` shows its consumer groups."))
    } else if has_members {
        failure.hint("--force does it while they run.")
    } else {
        failure
    }
}

fn to_json(group: &ConsumerGroup) -> Value {
    let shards = group.shards.iter().map(|it| {
        json!({
            "shard": it.shard.to_string(),
            "member": it.member,
            "processed": it.processed.map(|number| number.to_string()),
            "finished": it.finished,
        })
    });
    json!({ "group": group.name, "members": group.members, "shards": shards.collect::<Vec<_>>() })
}
