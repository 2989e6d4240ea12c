//! `braid mirror fence`: after a forced promotion of the other site, makes the former source read-only, and saves what only it has.
//!
//! Invariant: the export is reported only after the file was read back, and has as many records as the shards' ends say.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use braid_admin::text::counted;
use braid_client::{Client, Offset, SequenceNumber, ShardId};
use braid_mirror::{Side, Site, fence};
use braid_stream::mirror::calls::{Description, MirroredSlice, TRANSFER_BYTES_MAX};
use braid_stream::slice::EncodedRecords;
use serde_json::json;

use super::failure;
use crate::commands::resource::remote::RemoteFlags;
use crate::exit::{Exit, Failure};
use crate::output::record::Shown;
use crate::output::{Format, note, print_result, waiting};

/// Make a stream read-only, and save the records that the promoted site lacks
///
/// Run it at the former source after a forced promotion of its mirror. Each line of the file is one record, as `braid get
/// --output json` prints it; parents come before their children. Nothing is deleted.
///
/// Don't run it before a planned switch: `braid mirror promote` fences the source by itself, and would need --force.
///
/// Examples:
///   braid mirror fence orders --from https://site-b:7070 --export tail.jsonl
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The stream here
    stream: String,
    /// The promoted site's nodes, separated by commas
    #[arg(long, value_name = "ENDPOINTS", requires = "export")]
    from: Option<String>,
    /// A new file for the records that only this site has
    #[arg(long, value_name = "FILE", requires = "from")]
    export: Option<PathBuf>,
    /// The stream's name at the promoted site [default: the same]
    #[arg(long, value_name = "STREAM", requires = "from")]
    remote_stream: Option<String>,
    #[command(flatten)]
    remote: RemoteFlags,
}

pub async fn run(client: &Client, args: Args, format: Format) -> Result<(), Failure> {
    let stream = &args.stream;
    let here = Site::new(client, stream);
    let export = match (&args.from, &args.export) {
        (Some(from), Some(path)) => Some((promoted_site(&args, from, &here, path).await?, path)),
        _ => None,
    };
    let fenced = waiting("waiting until no shard takes records".into(), fence(&here)).await.map_err(failure)?;
    let Some((there, path)) = export else {
        return Ok(print_result(
            format,
            &format!("Stream {stream} is read-only."),
            json!({ "stream": stream, "fenced": true }),
        )?);
    };

    let still_fenced =
        |failure: Failure| failure.prefixed(&format!("stream {stream} is read-only, but not exported: "));
    let export = async {
        let tails = find_tails(&here, &fenced, &there).await?;
        write_tails(&here.bound_to(&fenced), &fenced, &tails, path).await?;
        Ok((verify(path, &tails)?, tails.len()))
    };
    let (records, shards) = waiting("exporting".into(), export).await.map_err(still_fenced)?;
    let line = format!(
        "Stream {stream} is read-only. {} has the {} that only this site has.",
        path.display(),
        counted(records, "record")
    );
    print_result(format, &line, json!({ "stream": stream, "fenced": true, "exported": records, "shards": shards }))?;
    note(
        format,
        &format!("To mirror the other site afresh: `braid stream delete {stream}`, and then `braid mirror create`."),
    );
    Ok(())
}

/// Checks the arguments of an export, so that a mistake in them fences nothing.
async fn promoted_site(args: &Args, from: &str, here: &Site, export: &Path) -> Result<Site, Failure> {
    if export.exists() {
        return Err(Failure::usage(format!("--export: {} exists", export.display())));
    }
    let client = args.remote.connect(from).await?;
    let there = Site::new(&client, args.remote_stream.as_ref().unwrap_or(&args.stream)).on(Side::Source);
    let own = here.describe().await.map_err(failure)?;
    let other = there.active().await.map_err(failure)?;
    if !is_copy(&other, &own) {
        return Err(Failure::new(Exit::Refused, "the stream at --from was never a mirror of this one"));
    }
    if other.mirror.is_some() {
        return Err(Failure::new(Exit::Refused, "the stream at --from is still a mirror: promote it first"));
    }
    Ok(there.bound_to(&other))
}

/// A copy takes its source's creation time, unless its own clock was behind that. Then a mirrored shard must show the relation.
fn is_copy(other: &Description, own: &Description) -> bool {
    let has_mirrored_shard = own.shards.range(..other.first_own_shard).any(|(index, _)| is_common(*index, own, other));
    let is_related = other.created_ms == own.created_ms || (other.created_ms < own.created_ms && has_mirrored_shard);
    is_related && other.identity != own.identity
}

fn is_common(shard: u32, own: &Description, other: &Description) -> bool {
    let pair = own.shards.get(&shard).zip(other.shards.get(&shard));
    pair.is_some_and(|(own, other)| (own.created_s, own.range) == (other.created_s, other.range))
}

/// By shard, the offsets of the readable records that the other site lacks.
async fn find_tails(here: &Site, own: &Description, there: &Site) -> Result<BTreeMap<u32, Range<Offset>>, Failure> {
    let other = there.active().await.map_err(failure)?;
    let own_ends = here.ends(own).await.map_err(failure)?;
    let other_ends = there.ends(&other).await.map_err(failure)?;
    let tails = own.shards.keys().map(|index| {
        let copied = if is_common(*index, own, &other) { other_ends[index].next } else { Offset::ZERO };
        (*index, copied.max(own_ends[index].trimmed)..own_ends[index].next)
    });
    Ok(tails.filter(|(_, offsets)| !offsets.is_empty()).collect())
}

async fn write_tails(
    here: &Site,
    stream: &Description,
    tails: &BTreeMap<u32, Range<Offset>>,
    path: &Path,
) -> Result<(), Failure> {
    let unwritable = |error: std::io::Error| Failure::failed(format!("{}: {error}", path.display()));
    let mut file = BufWriter::new(File::create_new(path).map_err(unwritable)?);
    for (&shard, offsets) in tails {
        let mut next = offsets.start;
        while next < offsets.end {
            let read = here.slices(vec![(shard, next)], TRANSFER_BYTES_MAX).await.map_err(failure)?.pop();
            let slices = read.filter(|read| read.first == next).map(|read| read.slices).unwrap_or_default();
            let gone = || Failure::failed(format!("the records of {} from offset {next} on are gone", ShardId(shard)));
            next = slices.last().ok_or_else(gone)?.end();
            for slice in slices {
                for line in lines(shard, stream.shards[&shard].created_s, &slice)? {
                    writeln!(file, "{line}").map_err(unwritable)?;
                }
            }
        }
    }
    file.flush().and_then(|()| file.get_ref().sync_all()).map_err(unwritable)
}

fn lines(shard_index: u32, created_s: u64, slice: &MirroredSlice) -> Result<Vec<String>, Failure> {
    let records = EncodedRecords::parse_received(slice.records.clone(), slice.plain_bytes);
    let records =
        records.map_err(|error| Failure::failed(format!("a node has returned malformed records: {error}")))?;
    let line = |(record, nth): (braid_stream::Record, u64)| {
        let offset = slice.first.advance(nth);
        let metadata = record.metadata.view();
        let shown = Shown {
            shard: ShardId(shard_index),
            number: SequenceNumber { created_s, shard_index, offset, arrival_s: slice.arrival_ms / 1_000 },
            arrival_ms: slice.arrival_ms,
            key: record.partition_key.as_str(),
            data: &record.data,
            headers: metadata.headers().collect(),
            producer_time_ms: metadata.producer_time_ms(),
        };
        shown.json()
    };
    Ok(records.records().zip(0..).map(line).collect())
}

/// Returns the number of records.
fn verify(path: &Path, tails: &BTreeMap<u32, Range<Offset>>) -> Result<u64, Failure> {
    let wrong = |why: &dyn std::fmt::Display| Failure::failed(format!("{} does not read back: {why}", path.display()));
    let mut lines = BufReader::new(File::open(path).map_err(|error| wrong(&error))?).lines();
    let mut count = 0;
    for offset in tails.values().flat_map(|offsets| offsets.start.0..offsets.end.0) {
        let line = lines.next().ok_or_else(|| wrong(&"it ends early"))?.map_err(|error| wrong(&error))?;
        let record: serde_json::Value = serde_json::from_str(&line).map_err(|error| wrong(&error))?;
        count += 1;
        if record["offset"] != offset {
            return Err(wrong(&format!("line {count} has another record")));
        }
    }
    Ok(count)
}
