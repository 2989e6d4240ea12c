//! `braid scale`: changes a stream's number of shards, and gives each an equal share of the keys.
//!
//! The cluster carries this out. The command first prints the plan that the cluster would make for the current shards.

use std::time::{Duration, Instant};

use braid_client::{Client, HashRange, StreamDescription, StreamMode};
use braid_stream::limits::SHARDS_PER_STREAM_MAX;
use braid_stream::scale::{self, Step};
use serde_json::{Value, json};

use super::shard;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json, print_line, print_table, steps, table};
use crate::units::time::duration_text;

/// Change a stream's number of shards while it is used; each gets an equal share of the keys
///
/// Prints the plan of splits and merges first; with --dry-run, nothing else. The cluster then
/// carries it out by itself, and this command shows the progress. You can interrupt it: the cluster
/// continues, and the same command shows the rest.
///
/// Any number from 1 to 10,000 is allowed, as often as you like. The limits of UpdateShardCount
/// (twice as many, half as many, ten times a day) apply to applications only.
///
/// Examples:
///   braid scale clicks --shards 8 --dry-run
///   braid scale clicks --shards 8
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The stream
    stream: String,
    /// The number of open shards
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(SHARDS_PER_STREAM_MAX)))]
    shards: u32,
    /// Only print the plan
    #[arg(long)]
    dry_run: bool,
    /// Return immediately, without waiting for the new shards
    #[arg(long)]
    no_wait: bool,
}

/// Interval between progress checks.
const LOOK: Duration = Duration::from_millis(200);

/// The open shards, in order of their keys.
struct Open(Vec<(HashRange, String)>);

impl Open {
    async fn of(client: &Client, stream: &str) -> Result<Open, Failure> {
        let shards = client.list_shards(stream).await?;
        let open = shards.iter().filter(|shard| shard.is_open());
        let mut open: Vec<_> = open.map(|shard| (shard.keys, shard.id.to_string())).collect();
        open.sort();
        Ok(Open(open))
    }

    fn ranges(&self) -> Vec<HashRange> {
        self.0.iter().map(|(range, _)| *range).collect()
    }

    fn plan(&self, shards: u32) -> Result<Vec<Step>, Failure> {
        scale::plan(&self.ranges(), shards).map_err(|e| Failure::usage(e.to_string()))
    }

    /// The name of the shard that has `range` now; `None` if an earlier step of the plan creates that shard.
    fn name(&self, range: &HashRange) -> Option<&str> {
        self.0.iter().find(|(it, _)| it == range).map(|(_, name)| name.as_str())
    }
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    let Args { stream, shards, dry_run, no_wait } = args;
    let found = client.describe_stream(&stream).await?;
    if found.mode == StreamMode::OnDemand {
        let why = format!("stream {stream} is in on-demand mode: the cluster sets its number of shards");
        return Err(Failure::new(Exit::Refused, why)
            .hint(format!("Set the bounds in which it does: braid stream update {stream} --autoscale MIN..MAX")));
    }
    if is_on_its_way(&found, shards) && !dry_run {
        note(format, &format!("Stream {stream} is on its way to {shards} shards already."));
        if !no_wait {
            follow(&client, &stream, shards, endpoints.patience).await?;
        }
        return shard::list(&client, &stream, format).await;
    }
    client.wait_active(&stream).await?;
    let open = Open::of(&client, &stream).await?;
    let steps = open.plan(shards)?;
    if format == Format::Table {
        print_plan(&stream, &open, shards, &steps)?;
    } else if dry_run {
        print_json(&plan_json(&stream, &open, &steps))?;
    }
    if dry_run {
        return Ok(());
    }
    if !steps.is_empty() {
        ask(&client, &stream, shards).await?;
        match no_wait {
            true => note(
                format,
                &format!("The cluster goes on by itself; `braid stream describe {stream}` shows how far it is."),
            ),
            false => follow(&client, &stream, shards, endpoints.patience).await?,
        }
    }
    shard::list(&client, &stream, format).await
}

/// Requests the change, unless the stream is already scaling to this number.
async fn ask(client: &Client, stream: &str, shards: u32) -> Result<(), Failure> {
    match client.update_shard_count(stream, shards).await {
        Ok(()) => Ok(()),
        Err(e) => {
            // Requested before, or by an attempt of this call whose answer was lost.
            let found = client.describe_stream(stream).await?;
            if is_on_its_way(&found, shards) { Ok(()) } else { Err(e.into()) }
        }
    }
}

fn is_on_its_way(stream: &StreamDescription, shards: u32) -> bool {
    stream.scaling.is_some_and(|scaling| scaling.target == shards)
}

/// Shows the progress on a terminal until the change is complete. Fails if there is none for `patience`.
async fn follow(client: &Client, stream: &str, shards: u32, patience: Duration) -> Result<(), Failure> {
    let (mut said, mut moved) = (None, Instant::now());
    let bar = steps(0);
    bar.set_message("splits and merges; Ctrl-C leaves them to the cluster");
    loop {
        let found = client.describe_stream(stream).await?;
        let Some(scaling) = found.scaling.filter(|scaling| scaling.target == shards) else {
            bar.finish_and_clear();
            return Ok(());
        };
        if said != Some(scaling.steps_left) {
            bar.set_length(scaling.steps.into());
            bar.set_position((scaling.steps - scaling.steps_left).into());
            (said, moved) = (Some(scaling.steps_left), Instant::now());
        }
        if moved.elapsed() > patience {
            let why = format!("no split or merge of {stream} was finished within {}", duration_text(patience));
            return Err(Failure::failed(why).hint(
                "It goes on by itself once every Raft group has a leader: `braid cluster status` shows which has none, \
                 `braid stream describe` how far it is.",
            ));
        }
        tokio::time::sleep(LOOK).await;
    }
}

fn describe(open: &Open, step: &Step) -> String {
    let name = |range: &HashRange| open.name(range).map_or_else(|| range.to_string(), str::to_owned);
    match step {
        Step::Split { range, at } => format!("split {} at {at}", name(range)),
        Step::Merge { lower, upper } => format!("merge {} and {}", name(lower), name(upper)),
    }
}

fn print_plan(stream: &str, open: &Open, shards: u32, steps: &[Step]) -> Result<(), Failure> {
    let splits = steps.iter().filter(|step| matches!(step, Step::Split { .. })).count();
    let (now, merges) = (open.0.len(), steps.len() - splits);
    print_line(&format!("{stream}: from {now} open shards to {shards}, by {splits} splits and {merges} merges"))?;
    for (nth, step) in steps.iter().enumerate() {
        print_line(&format!("{:>4}  {}", nth + 1, describe(open, step)))?;
    }
    if steps.is_empty() {
        return Ok(());
    }
    let mut table = table(&["first key", "last key", "shard now"]);
    for range in scale::outcome(&open.ranges(), steps) {
        let now = open.name(&range).unwrap_or("new").to_owned();
        table.add_row([range.start().to_string(), range.end().to_string(), now]);
    }
    Ok(print_table(&table)?)
}

fn plan_json(stream: &str, open: &Open, steps: &[Step]) -> Value {
    let keys = |range: &HashRange| {
        json!({
            "starting_hash_key": range.start().to_string(),
            "ending_hash_key": range.end().to_string(),
            "shard": open.name(range),
        })
    };
    let step = |step: &Step| match step {
        Step::Split { range, at } => json!({ "split": keys(range), "at": at.to_string() }),
        Step::Merge { lower, upper } => json!({ "merge": [keys(lower), keys(upper)] }),
    };
    let outcome = scale::outcome(&open.ranges(), steps);
    json!({
        "stream": stream,
        "open_shards": open.0.len(),
        "steps": steps.iter().map(step).collect::<Vec<_>>(),
        "ranges": outcome.iter().map(keys).collect::<Vec<_>>(),
    })
}
