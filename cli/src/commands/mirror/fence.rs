//! `braid mirror fence`: after a forced promotion of the other site, makes the former source read-only, and saves what only it has.
//!
//! Invariant: the export is reported only after the file was read back, and has every record after the other site's ends
//! that has not expired.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use braid_admin::text::counted;
use braid_client::{Client, Offset, SequenceNumber, ShardId};
use braid_mirror::{EXPIRY_MARGIN_MS, Side, Site, fence};
use braid_stream::catalog::StreamShard;
use braid_stream::mirror::calls::{Description, MirroredSlice, ShardEnd, ShardSlices, TRANSFER_BYTES_MAX};
use braid_stream::slice::EncodedRecords;
use serde_json::json;

use super::failure;
use crate::commands::resource::remote::RemoteFlags;
use crate::exit::{Exit, Failure};
use crate::output::record::Shown;
use crate::output::{Format, note, print_result, print_warning, waiting};

/// Make a stream read-only, and save the records that the promoted site lacks
///
/// Run it at the former source after a forced promotion of its mirror. Each line of the file is one record, as `braid get
/// --output json` prints it; parents come before their children. Nothing is deleted, but retention goes on: export
/// before the records expire.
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

type Shards = BTreeMap<u32, StreamShard>;
type Ends = BTreeMap<u32, ShardEnd>;

/// Consecutive records of one shard that the other site lacks.
struct Span {
    shard: u32,
    offsets: Range<Offset>,
    kind: SpanKind,
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum SpanKind {
    /// The records precede the oldest one of the other site's shard.
    Older,
    /// The other site never had them.
    Tail,
    /// The other site may have forgotten their shard, so nothing shows how far it had copied.
    Unknown,
}

/// The records that the other site lacks.
#[derive(Default)]
struct Missing {
    /// This site still has these. They are in the order of shards and offsets.
    kept: Vec<Span>,
    /// Retention has removed these here.
    expired: Vec<Span>,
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
        let mut missing = find_missing(&here, &fenced, &there).await?;
        let written = write_file(&here.bound_to(&fenced), &fenced, &mut missing, path).await?;
        verify(path, &written)?;
        Ok((written, missing.expired))
    };
    let (written, expired): (Vec<Span>, Vec<Span>) = waiting("exporting".into(), export).await.map_err(still_fenced)?;
    let records = count(&written);
    let shards = BTreeSet::from_iter(written.iter().map(|span| span.shard)).len();
    let line = format!(
        "Stream {stream} is read-only. {} has the {} that only this site has.",
        path.display(),
        counted(records, "record")
    );
    print_result(format, &line, json!({ "stream": stream, "fenced": true, "exported": records, "shards": shards }))?;
    let older = count(written.iter().filter(|span| span.kind != SpanKind::Tail));
    if older > 0 {
        let older = counted(older, "record");
        let message =
            format!("the file has {older} from before the other site's oldest, which it may have had and removed");
        print_warning(&message, format);
    }
    warn_of_expired(&expired, format);
    note(
        format,
        &format!("To mirror the other site afresh: `braid stream delete {stream}`, and then `braid mirror create`."),
    );
    Ok(())
}

fn warn_of_expired(expired: &[Span], format: Format) {
    for (kind, verdict) in [(SpanKind::Tail, "never had"), (SpanKind::Unknown, "may never have had")] {
        let records = count(expired.iter().filter(|span| span.kind == kind));
        if records > 0 {
            let records = counted(records, "record");
            print_warning(
                &format!("the file lacks {records} that expired here, and that the other site {verdict}"),
                format,
            );
        }
    }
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
    let has_mirrored_shard =
        own.shards.range(..other.first_own_shard).any(|(index, _)| is_common(*index, &own.shards, &other.shards));
    let is_related = other.created_ms == own.created_ms || (other.created_ms < own.created_ms && has_mirrored_shard);
    is_related && other.identity != own.identity
}

fn is_common(shard: u32, own: &Shards, other: &Shards) -> bool {
    let pair = own.get(&shard).zip(other.get(&shard));
    pair.is_some_and(|(own, other)| (own.created_s, own.range) == (other.created_s, other.range))
}

async fn find_missing(here: &Site, own: &Description, there: &Site) -> Result<Missing, Failure> {
    let other = there.active().await.map_err(failure)?;
    let own_ends = here.ends(own).await.map_err(failure)?;
    let other_ends = there.ends(&other).await.map_err(failure)?;
    Ok(compare(&own.shards, &own_ends, &other.shards, &other_ends))
}

fn compare(own: &Shards, own_ends: &Ends, other: &Shards, other_ends: &Ends) -> Missing {
    let never_mirrored = never_mirrored(own, other);
    let mut missing = Missing::default();
    for &shard in own.keys() {
        let end = own_ends[&shard];
        let mut copied_until = Offset::ZERO;
        let mut kind = SpanKind::Tail;
        if is_common(shard, own, other) {
            let copy = other_ends[&shard];
            missing.kept.push(Span { shard, offsets: end.trimmed..copy.trimmed.min(end.next), kind: SpanKind::Older });
            copied_until = copy.next;
        } else if !never_mirrored.contains(&shard) {
            kind = SpanKind::Unknown;
        }
        if copied_until < end.trimmed {
            missing.expired.push(Span { shard, offsets: copied_until..end.trimmed, kind });
        }
        missing.kept.push(Span { shard, offsets: copied_until.max(end.trimmed)..end.next, kind });
    }
    missing.kept.retain(|span| !span.offsets.is_empty());
    missing
}

/// The shards that the other site certainly never had. It forgets parents first, so it never had a missing child of a shard that it has.
fn never_mirrored(own: &Shards, other: &Shards) -> BTreeSet<u32> {
    let mut found: BTreeSet<u32> = BTreeSet::new();
    for (&index, shard) in own {
        let mut parents = shard.parents.iter().flatten();
        let is_later = parents.any(|parent| other.contains_key(parent) || found.contains(parent));
        if is_later && !is_common(index, own, other) {
            found.insert(index);
        }
    }
    found
}

/// Returns what the file has. Adds the records that expire meanwhile to `missing.expired`.
async fn write_file(
    here: &Site,
    stream: &Description,
    missing: &mut Missing,
    path: &Path,
) -> Result<Vec<Span>, Failure> {
    let unwritable = |error: std::io::Error| Failure::failed(format!("{}: {error}", path.display()));
    let mut file = BufWriter::new(File::create_new(path).map_err(unwritable)?);
    let mut written = Vec::new();
    for span in &missing.kept {
        let mut next = span.offsets.start;
        while next < span.offsets.end {
            let read = here.slices(vec![(span.shard, next)], TRANSFER_BYTES_MAX).await.map_err(failure)?.pop();
            for slice in accept_read(read, span, stream.settings.retention_ms, &mut next, &mut missing.expired)? {
                for line in lines(span.shard, stream.shards[&span.shard].created_s, &slice)? {
                    writeln!(file, "{line}").map_err(unwritable)?;
                }
                note_written(&mut written, Span { offsets: slice.first..slice.end(), ..*span });
            }
        }
    }
    file.flush().and_then(|()| file.get_ref().sync_all()).map_err(unwritable)?;
    Ok(written)
}

/// Returns the slices to export of a read from `next`, and advances `next`. Of the older records, it leaves out those that expire here too.
fn accept_read(
    read: Option<ShardSlices>,
    span: &Span,
    retention_ms: u64,
    next: &mut Offset,
    expired: &mut Vec<Span>,
) -> Result<Vec<MirroredSlice>, Failure> {
    let from = *next;
    let gone = || Failure::failed(format!("the records of {} from offset {from} on are gone", ShardId(span.shard)));
    // Retention goes on. If a trim failed the export, the next trim could fail its repetition.
    let read = read.filter(|read| read.first == from.max(read.end.trimmed) || span.kind == SpanKind::Older);
    let read = read.ok_or_else(gone)?;
    if from < read.first {
        expired.push(Span { offsets: from..read.first.min(span.offsets.end), ..*span });
    }
    *next = read.slices.last().map_or(read.first, MirroredSlice::end);
    if *next <= from {
        return Err(gone());
    }
    let kept_since_ms = (read.time_ms + EXPIRY_MARGIN_MS).saturating_sub(retention_ms);
    let mut slices = read.slices;
    if span.kind == SpanKind::Older {
        slices.retain(|slice| slice.first < span.offsets.end && slice.arrival_ms >= kept_since_ms);
    }
    Ok(slices)
}

fn note_written(written: &mut Vec<Span>, span: Span) {
    if let Some(last) = written.last_mut()
        && (last.shard, last.kind, last.offsets.end) == (span.shard, span.kind, span.offsets.start)
    {
        last.offsets.end = span.offsets.end;
    } else {
        written.push(span);
    }
}

fn count<'a>(spans: impl IntoIterator<Item = &'a Span>) -> u64 {
    spans.into_iter().map(|span| span.offsets.end.0 - span.offsets.start.0).sum()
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

fn verify(path: &Path, written: &[Span]) -> Result<(), Failure> {
    let wrong = |why: &dyn std::fmt::Display| Failure::failed(format!("{} does not read back: {why}", path.display()));
    let mut lines = BufReader::new(File::open(path).map_err(|error| wrong(&error))?).lines();
    let offsets = written.iter().flat_map(|span| span.offsets.start.0..span.offsets.end.0);
    for (offset, line_number) in offsets.zip(1_u64..) {
        let line = lines.next().ok_or_else(|| wrong(&"it ends early"))?.map_err(|error| wrong(&error))?;
        let record: serde_json::Value = serde_json::from_str(&line).map_err(|error| wrong(&error))?;
        if record["offset"] != offset {
            return Err(wrong(&format!("line {line_number} has another record")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use braid_stream::{GroupId, HashRange, ShardState};

    use super::*;

    /// Each shard is its index, its parent and the offsets that it still has.
    fn site(shards: &[(u32, Option<u32>, Range<u64>)]) -> (Shards, Ends) {
        let mut described = Shards::new();
        let mut ends = Ends::new();
        for (index, parent, kept) in shards {
            let shard = StreamShard {
                range: HashRange::FULL,
                group: GroupId(1),
                created_s: 0,
                parents: [*parent, None],
                state: ShardState::Open,
            };
            let end = ShardEnd {
                trimmed: Offset(kept.start),
                next: Offset(kept.end),
                last_time_ms: 0,
                bytes: 0,
                closed_ms: None,
            };
            described.insert(*index, shard);
            ends.insert(*index, end);
        }
        (described, ends)
    }

    /// The numbers of older, tail and unknown records.
    fn counts(spans: &[Span]) -> [u64; 3] {
        [SpanKind::Older, SpanKind::Tail, SpanKind::Unknown]
            .map(|kind| count(spans.iter().filter(|span| span.kind == kind)))
    }

    #[test]
    fn a_shard_that_the_other_site_may_have_forgotten_is_no_tail() {
        let (own, own_ends) = site(&[(0, None, 0..15), (1, Some(0), 0..100), (2, Some(1), 0..200)]);
        let (other, other_ends) = site(&[(0, None, 3..10), (9, Some(0), 0..1)]);
        assert_eq!(counts(&compare(&own, &own_ends, &other, &other_ends).kept), [3, 305, 0]);

        let (other, other_ends) = site(&[(9, Some(0), 0..1)]);
        assert_eq!(counts(&compare(&own, &own_ends, &other, &other_ends).kept), [0, 0, 315]);
    }

    #[test]
    fn expired_records_are_missing_unless_the_other_site_has_copied_them() {
        let (own, own_ends) = site(&[(0, None, 15..15), (1, Some(0), 40..100)]);
        let (other, other_ends) = site(&[(0, None, 10..10), (9, Some(0), 0..1)]);
        let missing = compare(&own, &own_ends, &other, &other_ends);
        assert_eq!(counts(&missing.expired), [0, 45, 0]);
        assert_eq!(counts(&missing.kept), [0, 60, 0]);

        let (other, other_ends) = site(&[(9, Some(0), 0..1)]);
        assert_eq!(counts(&compare(&own, &own_ends, &other, &other_ends).expired), [0, 0, 55]);

        let (other, other_ends) = site(&[(0, None, 15..15), (1, Some(0), 40..50)]);
        assert!(compare(&own, &own_ends, &other, &other_ends).expired.is_empty());
    }

    #[test]
    fn a_trim_during_the_export_is_counted_but_another_gap_fails_it() {
        let read = |trimmed: u64| {
            let (_, ends) = site(&[(0, None, trimmed..15)]);
            let end = ends[&0];
            Some(ShardSlices { shard: 0, first: Offset(15), slices: Vec::new(), end, time_ms: 0, is_encrypted: false })
        };
        let mut expired = Vec::new();
        for kind in [SpanKind::Tail, SpanKind::Unknown] {
            let span = Span { shard: 0, offsets: Offset(5)..Offset(15), kind };
            assert!(accept_read(read(5), &span, 0, &mut Offset(5), &mut expired).is_err());

            let mut next = Offset(5);
            accept_read(read(15), &span, 0, &mut next, &mut expired).unwrap();
            assert_eq!(next, Offset(15));
        }
        assert_eq!(counts(&expired), [0, 10, 10]);
    }
}
