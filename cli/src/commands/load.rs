//! `braid shard top` and `braid shard explain`: the load of shards, their hot keys, and whether a split would help.

use braid_client::{Client, HashKey, HotKey, ShardId, ShardLoad, ShardLoads, SplitAdvice};
use serde_json::{Value, json};

use super::get::parse_shard;
use crate::exit::{Exit, Failure};
use crate::output::record::escaped;
use crate::output::watch::Watch;
use crate::output::{Format, note, print_json, print_line, print_table, table};
use crate::units::size::bytes_text;
use crate::units::time::age_text;

/// Of `shard top`.
#[derive(clap::Args)]
pub struct TopArgs {
    /// The stream
    stream: String,
    #[command(flatten)]
    watch: Watch,
    /// Show the N busiest shards
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 20,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
}

/// Hot keys shown on one line.
const KEYS_SHOWN: usize = 3;

/// Most shards that a node reports.
const SHARDS_MAX: u32 = 1_000;

pub async fn top(client: &Client, args: &TopArgs, format: Format) -> Result<(), Failure> {
    args.watch.run(format, || look(client, args, format)).await
}

async fn look(client: &Client, args: &TopArgs, format: Format) -> Result<(), Failure> {
    let mut loads = client.shard_loads(&args.stream, None, SHARDS_MAX).await?;
    let all = loads.shards.len();
    loads.shards.truncate(args.limit as usize);
    args.watch.clear(format)?;
    match format {
        Format::Json => print_json(&loads.shards.iter().map(to_json).collect())?,
        Format::Table => print_loads(&loads)?,
    }
    if all > loads.shards.len() {
        note(format, &format!("The busiest {} of {all} shards. To see more: -n {all}", loads.shards.len()));
    }
    if !loads.missing.is_empty() {
        let missing: Vec<String> = loads.missing.iter().map(ShardId::to_string).collect();
        note(format, &format!("No answer from the leaders of: {}", missing.join(", ")));
    }
    Ok(())
}

fn print_loads(loads: &ShardLoads) -> Result<(), Failure> {
    let mut table = table(&[
        "shard",
        "leader",
        "of limit",
        "records/s in",
        "in/s",
        "refused/s",
        "records/s out",
        "out/s",
        "age",
        "hottest keys",
    ]);
    for it in &loads.shards {
        let leader = format!("node {}", leader_number(it));
        if it.window.is_zero() {
            let idle = [it.shard.to_string(), leader, "idle".into()];
            table.add_row(idle.into_iter().chain(std::iter::repeat_n(String::new(), 7)).collect::<Vec<_>>());
            continue;
        }
        let hot = it.hot_keys.iter().take(KEYS_SHOWN);
        let hot: Vec<String> =
            hot.map(|key| format!("{} {:.0}%", escaped(&key.partition_key), key.share_percent)).collect();
        table.add_row([
            it.shard.to_string(),
            leader,
            format!("{:.0}%", it.write_percent),
            format!("{:.0}", it.incoming_records_per_s),
            bytes_text(it.incoming_bytes_per_s as u64),
            format!("{:.0}", it.throttled_records_per_s),
            format!("{:.0}", it.outgoing_records_per_s),
            bytes_text(it.outgoing_bytes_per_s as u64),
            age_text(it.iterator_age),
            hot.join(", "),
        ]);
    }
    Ok(print_table(&table)?)
}

/// One shard's load, from its leader.
async fn load_of(client: &Client, stream: &str, shard: ShardId) -> Result<ShardLoad, Failure> {
    let loads = client.shard_loads(stream, Some(shard), 1).await?;
    loads.shards.into_iter().next().ok_or_else(|| {
        Failure::new(Exit::Unreachable, format!("the leader of {shard} did not answer"))
            .hint("`braid cluster status` shows which Raft group has none. A new leader counts from zero.")
    })
}

pub async fn explain(client: &Client, stream: &str, shard: &str, format: Format) -> Result<(), Failure> {
    let load = load_of(client, stream, parse_shard(shard)?).await?;
    if format == Format::Json {
        return Ok(print_json(&to_json(&load))?);
    }
    print_line(&text(stream, &load))?;
    let mut table = table(&["hottest keys", "hash key", "of the load"]);
    for key in &load.hot_keys {
        let less = key.share_percent - key.error_percent;
        let share = match key.error_percent < 0.5 {
            true => format!("{:.1}%", key.share_percent),
            false => format!("{less:.1}% to {:.1}%", key.share_percent),
        };
        table.add_row([escaped(&key.partition_key), key.hash_key.to_string(), share]);
    }
    if load.hot_keys.is_empty() {
        return Ok(());
    }
    Ok(print_table(&table)?)
}

fn text(stream: &str, load: &ShardLoad) -> String {
    let shard = load.shard;
    let asked = format!(
        "{shard} was asked for {:.0}% of its write limits over the last {} s: {:.0} records/s ({}/s) appended, {:.0} \
         records/s refused.",
        load.write_percent,
        load.window.as_secs(),
        load.incoming_records_per_s,
        bytes_text(load.incoming_bytes_per_s as u64),
        load.throttled_records_per_s,
    );
    let first = load.hot_keys.first().map(|key| escaped(&key.partition_key)).unwrap_or_default();
    let advice = match load.advice {
        SplitAdvice::Split => format!(
            "A split helps: the busier child would have {:.0}% of the load.\n  \
             braid shard split {stream} {shard} --at {}",
            load.larger_half_percent,
            split_at(load)
        ),
        SplitAdvice::OneKey => format!(
            "No split helps: {:.0}% of the load is one key, {first:?}, and all records of a key are in one shard. \
             Spread it over several keys, write it less, or raise the stream's limits: \
             braid stream update {stream} --help",
            load.larger_half_percent
        ),
        SplitAdvice::NotNeeded => "No split is needed: it is far from its limits.".to_string(),
        _ => "Too little was written to it under its leader to tell more. A new leader counts from zero.".to_string(),
    };
    format!("{asked}\n{advice}")
}

/// The leader's node id; 0 if unknown.
fn leader_number(load: &ShardLoad) -> u64 {
    load.leader.map_or(0, |leader| leader.0)
}

/// The hash key to split at; empty if no split divides the load.
fn split_at(load: &ShardLoad) -> String {
    load.split_at.map_or_else(String::new, |at| at.to_string())
}

/// The hash key where a split divides a shard's load best.
pub async fn split_point(client: &Client, stream: &str, shard: ShardId) -> Result<HashKey, Failure> {
    let load = load_of(client, stream, shard).await?;
    load.split_at.ok_or_else(|| {
        Failure::new(Exit::Refused, text(stream, &load)).hint(format!(
            "--even splits it in the middle of its keys all the same; see `braid shard explain {stream} {shard}`"
        ))
    })
}

fn to_json(it: &ShardLoad) -> Value {
    let key = |key: &HotKey| {
        json!({
            "partition_key": key.partition_key,
            "hash_key": key.hash_key.to_string(),
            "share_percent": key.share_percent,
            "error_percent": key.error_percent,
        })
    };
    json!({
        "shard": it.shard.to_string(),
        "leader_node": leader_number(it),
        "window_ms": it.window.as_millis() as u64,
        "write_percent": it.write_percent,
        "incoming_records_per_s": it.incoming_records_per_s,
        "incoming_bytes_per_s": it.incoming_bytes_per_s,
        "throttled_records_per_s": it.throttled_records_per_s,
        "outgoing_records_per_s": it.outgoing_records_per_s,
        "outgoing_bytes_per_s": it.outgoing_bytes_per_s,
        "throttled_reads_per_s": it.throttled_reads_per_s,
        "iterator_age_ms": it.iterator_age.as_millis() as u64,
        "hot_keys": it.hot_keys.iter().map(key).collect::<Vec<_>>(),
        "advice": advice_name(it.advice),
        "split_at": split_at(it),
        "larger_half_percent": it.larger_half_percent,
    })
}

/// The advice's name in JSON.
fn advice_name(advice: SplitAdvice) -> &'static str {
    match advice {
        SplitAdvice::NotNeeded => "not_needed",
        SplitAdvice::Split => "split",
        SplitAdvice::OneKey => "one_key",
        _ => "unspecified",
    }
}
