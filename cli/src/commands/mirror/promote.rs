//! `braid mirror promote`. A worker carries out a planned promotion; this program carries out a forced one.
//!
//! Invariant: a planned promotion is stored only for a mirror that has caught up since the command began, and it expires. Otherwise it
//! would leave new streams behind, or fence the source at some later time, when nobody expects it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use braid_admin::mirrors::{MirrorStatus, StreamRole};
use braid_admin::resources::State;
use braid_admin::text::{age_text, counted};
use braid_client::{Reason, Secrets, ShardId};
use braid_env::time::wall_ms;
use braid_mirror::{Site, promote_by_force};
use braid_pipeline::{Mirror, MirrorProgress, Promotion, Spec};
use braid_stream::ShardState;
use futures_util::future::join_all;
use serde_json::json;

use super::failure;
use crate::commands::resource::Admin;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json, print_result, print_table, print_warning, table, waiting};
use crate::units::time::utc;

const LAG_MAX: Duration = Duration::from_secs(30);
const FENCED_WITHIN_MS: u64 = 60_000;
const PROMOTED_WITHIN: Duration = Duration::from_secs(120);
/// An election at either site is over sooner.
const STALLED_AFTER: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// Let the mirror's streams take writes
///
/// Without --force, the source becomes read-only, the last records are copied, and the same shards continue here. Nothing
/// is lost, and the source can then mirror this site without a copy, unless the mirror has a prefix.
///
/// With --force, the source is not needed. Its records that were not copied are lost here. The mirrored shards close,
/// and new ones continue them. Stop all writers to the source first: it is not fenced. Repeat the command to see again
/// up to when each shard is complete.
///
/// Examples:
///   braid mirror promote dr
///   braid mirror promote dr --force
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Its name
    #[arg(required_unless_present = "stream")]
    name: Option<String>,
    /// Don't wait for the source
    #[arg(long)]
    force: bool,
    /// Instead of a mirror's streams, promote this read-only stream: a fenced one, or one whose mirror is deleted
    #[arg(long, value_name = "STREAM", requires = "force", conflicts_with = "name")]
    stream: Vec<String>,
}

/// A mirrored shard that a forced promotion has closed.
struct ClosedShard {
    stream: String,
    shard: ShardId,
    records: u64,
    /// It has every record that the source had acknowledged before this time.
    complete_ms: Option<u64>,
}

pub async fn run(admin: &Admin, Args { name, force, stream }: Args) -> Result<(), Failure> {
    let Some(name) = name else {
        for name in &stream {
            let found = Site::new(&admin.client, name).describe().await.map_err(failure)?;
            // An earlier run of this command may have promoted it, and ended before the others.
            let was_forced = found.first_own_shard > 0;
            if found.mirror.is_none() && !was_forced {
                return Err(Failure::new(Exit::Refused, format!("stream {name} takes writes already")));
            }
        }
        return force_streams(admin, &Vec::from_iter(&stream), &[], &MirrorProgress::default()).await;
    };
    let mut status = fetch(admin, &name).await?;
    if status.is_promoted() {
        check_writable(admin, &status, false).await?;
        if status.spec.promotion.as_ref().is_some_and(|promotion| promotion.forced) {
            return force_streams(admin, &[], &status.promoted(), &status.progress).await;
        }
        let json = json!({ "name": name, "promoted": true, "changed": false });
        return Ok(print_result(admin.format, &format!("Mirror {name} is promoted already."), json)?);
    }
    if !force {
        status = waiting("waiting until the mirror has caught up".into(), until_ready(admin, &name)).await?;
    }
    let terms = match &status.spec.promotion {
        Some(begun) => begun.terms.clone(),
        None => terms(admin, &status, force).await?,
    };
    let promotion = Promotion { terms, forced: force, fence_until_ms: wall_ms() + FENCED_WITHIN_MS };
    let spec = Mirror { promotion: Some(promotion), ..status.spec.clone() };
    admin.replace(&status.resource, &spec, Secrets::new()).await?;
    if force {
        let status = fetch(admin, &name).await?;
        return force_streams(admin, &status.unpromoted(), &status.promoted(), &status.progress).await;
    }

    note(
        admin.format,
        "The promotion has begun. It goes on if this command ends, but expires unless it fences within a minute.",
    );
    let status = waiting("waiting for the last records".into(), until_promoted(admin, &name)).await?;
    let streams = counted(check_writable(admin, &status, true).await?, "stream");
    let line = format!("Promoted mirror {name}: {streams} now taking writes here, with no record lost.");
    print_result(admin.format, &line, json!({ "name": name, "promoted": true, "forced": false }))?;
    let way_back = if status.spec.prefix.is_empty() {
        "a mirror there continues without a copy"
    } else {
        "the prefix stays, so a mirror there copies them afresh under their new names"
    };
    note(
        admin.format,
        &format!("Point producers and consumers here. These streams are read-only at the source; {way_back}."),
    );
    Ok(())
}

async fn fetch(admin: &Admin, name: &str) -> Result<MirrorStatus, Failure> {
    Ok(MirrorStatus::fetch(&admin.client, admin.fetch(name).await?).await?)
}

/// Returns a status whose streams are all that the mirror selects, and whose source has responded about each.
async fn until_ready(admin: &Admin, name: &str) -> Result<MirrorStatus, Failure> {
    let began_ms = wall_ms();
    loop {
        let status = fetch(admin, name).await?;
        check_ready(&status)?;
        let has_listed = !status.spec.has_pattern() || status.progress.listed_ms > began_ms;
        if status.spec.promotion.is_some() || (has_listed && status.progress.complete_ms > began_ms) {
            return Ok(status);
        }
        if wall_ms() > began_ms + LAG_MAX.as_millis() as u64 {
            return Err(not_ready(&status, &format!("it has not caught up within {}", age_text(LAG_MAX))));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// A promotion also ends if a stream is deleted or forced meanwhile. Returns the number of its streams.
async fn check_writable(admin: &Admin, status: &MirrorStatus, is_lossless: bool) -> Result<u64, Failure> {
    let namespace = status.resource.name.split_inclusive('/').find(|part| part.ends_with('/')).unwrap_or_default();
    let streams = Vec::from_iter(status.spec.promotion.iter().flat_map(|promotion| promotion.terms.keys()));
    for local in &streams {
        let why = match Site::new(&admin.client, &format!("{namespace}{local}")).find().await.map_err(failure)? {
            None => "has been deleted",
            Some(found) if found.mirror.is_some() => "is read-only again",
            Some(found) if is_lossless && found.first_own_shard > 0 => "was promoted by force, and may lack records",
            Some(_) => continue,
        };
        return Err(Failure::failed(format!(
            "the promotion of mirror {} is over, but stream {local} {why}",
            status.resource.name
        )));
    }
    Ok(streams.len() as u64)
}

fn check_ready(status: &MirrorStatus) -> Result<(), Failure> {
    let lag = status.lag().unwrap_or_default();
    let why = match &status.spec.promotion {
        Some(promotion) if promotion.forced => "its forced promotion has begun".to_owned(),
        Some(_) => return Ok(()),
        None if status.state != State::Running => format!("it is not running ({})", status.state),
        None if lag > LAG_MAX => format!("it lags by {}", age_text(lag)),
        None => return Ok(()),
    };
    Err(not_ready(status, &why))
}

fn not_ready(status: &MirrorStatus, why: &str) -> Failure {
    let name = &status.resource.name;
    let hint = format!("If the source is lost for good: braid mirror promote {name} --force");
    Failure::new(Exit::Refused, format!("mirror {name} can't be promoted without a loss now: {why}")).hint(hint)
}

async fn terms(admin: &Admin, status: &MirrorStatus, force: bool) -> Result<BTreeMap<String, u64>, Failure> {
    let term = |(name, role): (&String, &StreamRole)| match role {
        StreamRole::Mirror { term } => Some((name.rsplit('/').next()?.to_owned(), *term)),
        _ => None,
    };
    let terms: BTreeMap<String, u64> = status.streams.iter().filter_map(term).collect();
    if terms.is_empty() {
        return Err(Failure::new(Exit::Refused, format!("mirror {} has no stream to promote", status.resource.name)));
    }
    let refused = |why: String| {
        let hint =
            "Delete a copy that you don't need. To promote one alone: braid mirror promote --force --stream STREAM";
        Err(Failure::new(Exit::Refused, why).hint(hint))
    };
    let name = &status.resource.name;
    if let Some((other, stream)) = rival(admin, name, &terms, force).await? {
        return refused(format!("mirrors {name} and {other} both select stream {stream}: change one of them"));
    }
    let followed = status.progress.streams as usize;
    if !force && terms.len() > followed {
        return refused(format!(
            "mirror {name} has {} copies, and its source has only {followed} of these streams",
            terms.len()
        ));
    }
    Ok(terms)
}

/// Another mirror that may be writing one of the streams, and that stream.
async fn rival(
    admin: &Admin,
    name: &str,
    streams: &BTreeMap<String, u64>,
    force: bool,
) -> Result<Option<(String, String)>, Failure> {
    let unchecked = |why: String| {
        print_warning(&format!("can't check that no other mirror writes the same streams: {why}"), admin.format);
    };
    let mirrors = match admin.resources.list().await {
        // A missing right must not prolong a disaster.
        Err(error) if force && error.reason() == Some(Reason::PermissionDenied) => {
            unchecked(error.to_string());
            return Ok(None);
        }
        listed => listed?,
    };
    let namespace = |name: &str| name.rsplit_once('/').map(|(namespace, _)| namespace.to_owned());
    for other in mirrors.into_iter().filter(|other| other.name != name && namespace(&other.name) == namespace(name)) {
        // A mirror that may not run is denied too, but shows its spec.
        if let Some(why) = other.denied
            && other.spec.is_empty()
        {
            unchecked(why);
            continue;
        }
        let spec = Mirror::from_bytes(&other.spec).ok().filter(|spec| spec.promotion.is_none());
        if let Some(stream) = spec.and_then(|spec| streams.keys().find(|stream| spec.writes(stream))) {
            return Ok(Some((other.name, stream.clone())));
        }
    }
    Ok(None)
}

async fn until_promoted(admin: &Admin, name: &str) -> Result<MirrorStatus, Failure> {
    let began = Instant::now();
    loop {
        let status = fetch(admin, name).await?;
        if status.spec.promotion.as_ref().is_some_and(|promotion| promotion.forced) {
            return Err(Failure::failed(format!("somebody has forced the promotion of mirror {name}")));
        }
        if status.is_promoted() {
            return Ok(status);
        }
        let is_stalled = status.state.reason().is_some() && began.elapsed() > STALLED_AFTER;
        if is_stalled || began.elapsed() > PROMOTED_WITHIN {
            let message = format!("the promotion goes on, and the source may be read-only already ({})", status.state);
            let hint = "Repeat the command to keep waiting. With --force, it ends without the source.";
            return Err(Failure::new(Exit::Unknown, message).hint(hint));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Promotes the `pending` streams, and prints their shards with those of the `promoted` ones. `progress` is the worker's last report.
async fn force_streams(
    admin: &Admin,
    pending: &[&String],
    promoted: &[&String],
    progress: &MirrorProgress,
) -> Result<(), Failure> {
    // The worker drops a stream that its pattern no longer finds, and its report says nothing about that one.
    let reported_ms = (progress.streams as usize >= pending.len() + promoted.len()).then_some(progress.complete_ms);
    let forced = join_all(pending.iter().map(|stream| force_stream(admin, stream, reported_ms)));
    let mut results = waiting("closing the mirrored shards".into(), forced).await;
    // A promoted stream no longer shows whether the report is about it.
    results.extend(join_all(promoted.iter().map(|stream| closed_shards(admin, stream, None))).await);

    let mut closed = Vec::new();
    let mut outcome = Ok(());
    for result in results {
        match result {
            Ok(shards) => closed.extend(shards),
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    if outcome.is_ok() || !closed.is_empty() {
        print_closed(admin, closed, &progress.readers_ahead, outcome.is_ok())?;
    }
    outcome
}

fn print_closed(
    admin: &Admin,
    closed: Vec<ClosedShard>,
    readers_ahead: &[String],
    is_done: bool,
) -> Result<(), Failure> {
    if admin.format == Format::Json {
        let shard_json = |closed: &ClosedShard| {
            let ClosedShard { stream, shard, records, complete_ms } = closed;
            json!({ "stream": stream, "shard": shard.to_string(), "records": records, "complete_ms": complete_ms })
        };
        let shards = Vec::from_iter(closed.iter().map(shard_json));
        return Ok(print_json(
            &json!({ "promoted": is_done, "forced": true, "shards": shards, "readers_ahead": readers_ahead }),
        )?);
    }
    let mut rows = table(&["stream", "shard", "records", "complete up to"]);
    for ClosedShard { stream, shard, records, complete_ms } in closed {
        rows.add_row([stream, shard.to_string(), records.to_string(), complete_ms.map_or("unknown".to_owned(), utc)]);
    }
    print_table(&rows)?;
    for reader in readers_ahead {
        print_warning(&format!("{reader} had read records that this site lacks"), admin.format);
    }
    note(
        admin.format,
        "These streams take writes now, in new shards. The source's later records are not here, although consumers may have \
         processed them. When the source is back, run `braid mirror fence` there first.",
    );
    Ok(())
}

async fn force_stream(admin: &Admin, stream: &str, reported_ms: Option<u64>) -> Result<Vec<ClosedShard>, Failure> {
    let site = Site::new(&admin.client, stream);
    // A report from before the copy existed is not about it.
    let mirror = site.describe().await.map_err(failure)?.mirror;
    let reported_ms = reported_ms.filter(|ms| mirror.is_some_and(|mirror| mirror.since_ms <= *ms));
    promote_by_force(&site).await.map_err(failure)?;
    closed_shards(admin, stream, reported_ms).await
}

async fn closed_shards(admin: &Admin, stream: &str, reported_ms: Option<u64>) -> Result<Vec<ClosedShard>, Failure> {
    let site = Site::new(&admin.client, stream);
    let promoted = site.describe().await.map_err(failure)?;
    let ends = site.ends(&promoted).await.map_err(failure)?;
    let is_mirrored = |index: &u32| *index < promoted.first_own_shard;
    let mut closed = Vec::new();
    for (index, shard) in promoted.shards.iter().filter(|(index, _)| is_mirrored(index)) {
        let ShardState::Closed { children, .. } = &shard.state else { continue };
        if !children.iter().any(is_mirrored) {
            let end = ends[index];
            let last_ms = (end.trimmed < end.next).then_some(end.last_time_ms);
            let complete_ms = last_ms.max(reported_ms);
            closed.push(ClosedShard {
                stream: stream.to_owned(),
                shard: ShardId(*index),
                records: end.next.0,
                complete_ms,
            });
        }
    }
    Ok(closed)
}
