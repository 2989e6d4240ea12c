//! `braid shard`: lists the shards of a stream with their leaders, shows their load, splits, merges and moves them.

use braid_client::{Client, GroupId, HashKey, Shard, ShardId};
use serde_json::{Value, json};

use super::get::parse_shard;
use super::load;
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, print_json, print_table, table, waiting};

/// Look at, split, merge or move the shards of a stream
#[derive(clap::Subcommand)]
pub enum Command {
    /// List a stream's shards: their keys, their Raft group, and who leads it
    ///
    /// Examples:
    ///   braid shard list clicks
    ///   braid shard list clicks -o json
    #[command(verbatim_doc_comment)]
    List {
        /// The stream
        stream: String,
    },
    /// Show the busiest shards of a stream: rates, refusals, how far readers are behind, hot keys
    ///
    /// Covers about the last minute, as each shard's leader counts it; a new leader starts from zero.
    /// "Of limit" is what writers ask for, refused records included: above 100% they wait.
    ///
    /// Examples:
    ///   braid shard top clicks
    ///   braid shard top clicks --watch
    #[command(verbatim_doc_comment)]
    Top(load::TopArgs),
    /// Explain a shard's load: whether a split helps, and where, or which key is too hot
    ///
    /// Examples:
    ///   braid shard explain clicks shardId-000000000001
    #[command(verbatim_doc_comment)]
    Explain {
        /// The stream
        stream: String,
        /// The shard, by id or number
        shard: String,
    },
    /// Split a shard in two while it is used, and wait until its children take records
    ///
    /// Writers and readers go on: writes to the shard wait for some milliseconds and go to its
    /// children. Each child has the limits of a whole shard. Existing records stay in the parent;
    /// readers finish it first.
    ///
    /// Examples:
    ///   braid shard split clicks shardId-000000000000
    ///   braid shard split clicks shardId-000000000000 --by-load
    ///   braid shard split clicks shardId-000000000000 --at 1234567890
    #[command(verbatim_doc_comment)]
    Split {
        /// The stream
        stream: String,
        /// The shard, by id or number
        shard: String,
        /// Split at this hash key, which becomes the upper child's first [default: the middle]
        #[arg(long, value_name = "HASH", value_parser = parse_hash, conflicts_with_all = ["even", "by_load"])]
        at: Option<HashKey>,
        /// Split in the middle of the shard's keys (default)
        #[arg(long, conflicts_with = "by_load")]
        even: bool,
        /// Split where it halves the last minute's writes
        #[arg(long)]
        by_load: bool,
        /// Return immediately, without waiting for the new shards
        #[arg(long)]
        no_wait: bool,
    },
    /// Merge two shards with adjacent keys into one while they are used, and wait until it takes records
    ///
    /// Examples:
    ///   braid shard merge clicks shardId-000000000001 shardId-000000000002
    #[command(verbatim_doc_comment)]
    Merge {
        /// The stream
        stream: String,
        /// One shard, by id or number
        shard: String,
        /// The shard next to it
        adjacent: String,
        /// Return immediately, without waiting for the new shards
        #[arg(long)]
        no_wait: bool,
    },
    /// Move shards to another Raft group while they are used, without copying a record
    ///
    /// They keep their ids and sequence numbers. Writes to them wait for some milliseconds.
    ///
    /// Examples:
    ///   braid shard move clicks shardId-000000000001 --to-group 4
    ///   braid shard move clicks 2 3 --to-group 5
    #[command(verbatim_doc_comment)]
    Move {
        /// The stream
        stream: String,
        /// Open shards, by id or number
        #[arg(required = true)]
        shards: Vec<String>,
        /// The Raft group that takes their next records
        #[arg(long, value_name = "GROUP")]
        to_group: u32,
    },
}

fn parse_hash(text: &str) -> Result<HashKey, String> {
    HashKey::parse(text).map_err(|e| e.to_string())
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    let (stream, wait) = match command {
        Command::List { stream } => (stream, false),
        Command::Top(args) => return load::top(&client, &args, format).await,
        Command::Explain { stream, shard } => return load::explain(&client, &stream, &shard, format).await,
        Command::Split { stream, shard, at, even: _, by_load, no_wait } => {
            let shard = parse_shard(&shard)?;
            let at = match by_load {
                true => Some(load::split_point(&client, &stream, shard).await?),
                false => at,
            };
            client.split_shard(&stream, shard, at).await?;
            (stream, !no_wait)
        }
        Command::Move { stream, shards, to_group } => {
            let shards: Vec<ShardId> = shards.iter().map(|shard| parse_shard(shard)).collect::<Result<_, _>>()?;
            client.move_shards(&stream, &shards, GroupId(to_group)).await?;
            (stream, false)
        }
        Command::Merge { stream, shard, adjacent, no_wait } => {
            client.merge_shards(&stream, parse_shard(&shard)?, parse_shard(&adjacent)?).await?;
            (stream, !no_wait)
        }
    };
    if wait {
        waiting(format!("waiting for the new shards of {stream}"), client.wait_active(&stream)).await?;
    }
    list(&client, &stream, format).await
}

pub async fn list(client: &Client, stream: &str, format: Format) -> Result<(), Failure> {
    let shards = client.list_shards(stream).await?;
    if format == Format::Json {
        return Ok(print_json(&shards.iter().map(to_json).collect())?);
    }
    let mut table = table(&["shard", "state", "group", "leader", "leader address", "first key", "last key"]);
    for shard in &shards {
        table.add_row([
            shard.id.to_string(),
            state(shard).to_string(),
            shard.group.to_string(),
            shard.leader.map_or("none".to_string(), |leader| format!("node {leader}")),
            shard.leader_address.clone().unwrap_or_default(),
            shard.keys.start().to_string(),
            shard.keys.end().to_string(),
        ]);
    }
    Ok(print_table(&table)?)
}

fn state(shard: &Shard) -> &'static str {
    if shard.is_open() { "open" } else { "closed" }
}

fn to_json(shard: &Shard) -> Value {
    let parent = |nth: usize| shard.parents.get(nth).map_or_else(String::new, ShardId::to_string);
    json!({
        "shard": shard.id.to_string(),
        "state": state(shard),
        "group": shard.group,
        "leader_node": shard.leader.map_or(0, |leader| leader.0),
        "leader_address": shard.leader_address.as_deref().unwrap_or_default(),
        "starting_hash_key": shard.keys.start().to_string(),
        "ending_hash_key": shard.keys.end().to_string(),
        "starting_sequence_number": shard.starting_number.to_string(),
        "ending_sequence_number": shard.ending_number.map_or_else(String::new, |number| number.to_string()),
        "parent_shard": parent(0),
        "adjacent_parent_shard": parent(1),
    })
}
