//! Whether a file is sent, and may be deleted. Compares the file with the acknowledged checkpoint, so the agent needn't run.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use crate::config::Flow;
use crate::container::Held;
use crate::content::Content;
use crate::gaps::{Cause, Gap};
use crate::journal::Journal;
use crate::pattern::{self, Listed, is_gzip, regular_file, resolve_directory};
use crate::restores::Clusters;
use crate::tail::{FileState, Identity, START_BYTES, check_start, id};
use crate::{Config, Error, tracker};

/// One file in one flow.
pub struct FileStatus {
    pub path: PathBuf,
    /// `None`: no flow has the file.
    pub destination: Option<String>,
    pub verdict: Verdict,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The cluster has acknowledged all of its present content.
    Sent,
    /// Only a line without a line feed is left.
    UnfinishedLine {
        bytes: u64,
    },
    Unsent {
        bytes: u64,
    },
    /// All is sent but this much at its start, which `initialPosition` has left out.
    Skipped {
        bytes: u64,
    },
    /// The file has left its place since the checkpoint, and the agent has yet to find out whether it had more lines.
    Moved,
    /// The agent can't prove that it has read the file to its end. `bytes`: what it knows to be lost.
    Gap {
        bytes: Option<u64>,
        why: String,
    },
    /// The flow's gap after a restore. It may be in any of its files.
    Restored,
    Unreadable(String),
    NotTailed,
}

/// The status of each of `paths` in every flow that has it; without paths, of all the flows' files.
pub fn status(config: &Config, paths: &[PathBuf], clusters: &Clusters) -> Result<Vec<FileStatus>, Error> {
    let mut statuses = Vec::new();
    for flow in &config.flows {
        let destination = Some(flow.destination.to_string());
        let verdicts = judge_flow(config, flow, paths, clusters)?.into_iter();
        statuses.extend(verdicts.map(|(path, verdict)| FileStatus { path, destination: destination.clone(), verdict }));
    }
    for path in paths {
        if !statuses.iter().any(|status| status.path == *path) {
            path.metadata().map_err(Error::at(path))?;
            statuses.push(FileStatus { path: path.clone(), destination: None, verdict: Verdict::NotTailed });
        }
    }
    statuses.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(statuses)
}

/// Accepts the open gaps of `paths`, or all without paths, and returns them. The gap of a restore belongs to no path. The agent
/// needn't run.
pub fn acknowledge(config: &Config, paths: &[PathBuf], clusters: &Clusters) -> Result<Vec<FileStatus>, Error> {
    let mut statuses = Vec::new();
    for flow in &config.flows {
        let journal = Journal::new(&config.checkpoint, flow);
        let earlier = journal.acknowledged()?;
        let gaps = journal.stored()?.map(|(_, header)| header.history.gaps).unwrap_or_default();
        let mut ids = Vec::new();
        for gap in gaps.iter().filter(|gap| !earlier.contains(&gap.id)) {
            if let Some(path) = asked_name(paths, Path::new(&gap.path), Path::new(&gap.log)) {
                ids.push(gap.id);
                statuses.push(FileStatus {
                    path,
                    destination: Some(flow.destination.to_string()),
                    verdict: gap.into(),
                });
            }
        }
        let restore_gap = clusters.gap(&journal, &flow.destination)?;
        if let Some(id) = restore_gap.filter(|id| paths.is_empty() && !earlier.contains(id)) {
            ids.push(id);
            let destination = Some(flow.destination.to_string());
            statuses.push(FileStatus {
                path: flow.pattern.text.clone().into(),
                destination,
                verdict: Verdict::Restored,
            });
        }
        if !ids.is_empty() {
            let is_obsolete = |id: &u64| restore_gap != Some(*id) && gaps.iter().all(|gap| gap.id != *id);
            let obsolete: Vec<u64> = earlier.into_iter().filter(is_obsolete).collect();
            journal.acknowledge(&ids, &obsolete)?;
        }
    }
    Ok(statuses)
}

fn judge_flow(
    config: &Config,
    flow: &Flow,
    paths: &[PathBuf],
    clusters: &Clusters,
) -> Result<Vec<(PathBuf, Verdict)>, Error> {
    let journal = Journal::new(&config.checkpoint, flow);
    let acknowledged = journal.acknowledged()?;
    let (states, history, held) =
        journal.stored()?.map(|(_, header)| (header.files, header.history, header.trailer.held)).unwrap_or_default();
    let (known, mut problems) = (states.iter().map(|state| state.identity).collect(), Vec::new());
    let mut listed = tracker::list(flow, &history.namings, &known, &config.checkpoint, &mut problems);
    // A file that has moved out of the pattern is the flow's until it has ended.
    let open = || states.iter().filter(|state| state.is_unexplained());
    let moved =
        open().filter_map(|state| regular_file(state.path().into(), &mut Vec::new()).filter(|file| state.is_in(file)));
    pattern::merge(&mut listed, moved.collect());

    let mut verdicts = Vec::new();
    let ids: BTreeSet<_> = listed.iter().map(|file| id(&file.metadata)).collect();
    let asked: Vec<Listed> = paths.iter().filter_map(|path| regular_file(path.clone(), &mut Vec::new())).collect();
    for file in if paths.is_empty() { &listed } else { &asked } {
        let identity = Identity::new(&file.metadata);
        let state = states.iter().rfind(|state| state.identity == identity);
        if state.is_some() || ids.contains(&id(&file.metadata)) {
            let verdict =
                judge(flow, &file.path, state, &held).unwrap_or_else(|error| Verdict::Unreadable(error.to_string()));
            verdicts.push((file.path.clone(), verdict));
        }
    }
    let present: BTreeMap<_, _> = listed.iter().map(|file| (Identity::new(&file.metadata), file)).collect();
    for state in open().filter(|state| !present.get(&state.identity).is_some_and(|file| state.is_in(file))) {
        verdicts.extend(asked_name(paths, state.path(), state.log()).map(|path| (path, Verdict::Moved)));
    }
    for held in held.iter().filter(|held| !Path::new(&held.log).exists()) {
        let (log, bytes) = (Path::new(&held.log), held.bytes() as u64);
        verdicts.extend(asked_name(paths, log, log).map(|path| (path, Verdict::Unsent { bytes })));
    }
    for gap in history.gaps.iter().filter(|gap| !acknowledged.contains(&gap.id)) {
        verdicts.extend(asked_name(paths, Path::new(&gap.path), Path::new(&gap.log)).map(|path| (path, gap.into())));
    }
    // After the batch was read: the agent notes a new cluster before it marks that cluster's first batch.
    if clusters.gap(&journal, &flow.destination)?.is_some_and(|id| !acknowledged.contains(&id)) {
        add_restore_gap(&mut verdicts, flow, paths);
    }
    let problems = problems.into_iter().filter(|_| paths.is_empty());
    verdicts.extend(problems.map(|problem| (flow.pattern.text.clone().into(), Verdict::Unreadable(problem))));
    Ok(verdicts)
}

/// No file of the flow counts as sent. The gap also shows if the flow has no such file.
fn add_restore_gap(verdicts: &mut Vec<(PathBuf, Verdict)>, flow: &Flow, paths: &[PathBuf]) {
    for (_, verdict) in verdicts.iter_mut() {
        if matches!(verdict, Verdict::Sent | Verdict::Skipped { .. }) {
            *verdict = Verdict::Restored;
        }
    }
    if paths.is_empty() && verdicts.iter().all(|(_, verdict)| *verdict != Verdict::Restored) {
        verdicts.push((flow.pattern.text.clone().into(), Verdict::Restored));
    }
}

/// The name under which to show a file that is gone, if `paths` ask for it or for its log.
fn asked_name(paths: &[PathBuf], path: &Path, log: &Path) -> Option<PathBuf> {
    if paths.is_empty() {
        return Some(path.to_owned());
    }
    let names = [resolve_directory(path), resolve_directory(log), pattern::resolve(log)];
    paths.iter().find(|asked| names.contains(&resolve_directory(asked))).cloned()
}

impl From<&Gap> for Verdict {
    fn from(gap: &Gap) -> Verdict {
        let noticed = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(gap.noticed_ms));
        let bytes = if let Cause::Lost { bytes } = gap.cause { Some(bytes) } else { None };
        Verdict::Gap { bytes, why: format!("{}; noticed at {noticed}", gap.cause) }
    }
}

fn judge(flow: &Flow, path: &Path, state: Option<&FileState>, held: &[Held]) -> io::Result<Verdict> {
    /// How much of the unsent part is searched for a line feed.
    const SEARCH_BYTES: u64 = 64 << 10;
    let mut content = Content::open(path)?;
    let (mut offset, mut skipped_bytes) = (0, 0);
    if let Some(state) = state
        && is_gzip(path) == state.is_closed
        && content.contains(&state.position)?
    {
        (offset, skipped_bytes) = (state.position.offset, state.skipped_bytes);
    }
    let size = if is_gzip(path) { content.metadata()?.len() } else { content.size()? };
    let bytes = size.saturating_sub(offset);
    let rest = content.read(offset, bytes.min(SEARCH_BYTES) as usize)?;
    // An archive that is being written can't be judged yet.
    if let Ok(start) = Content::open_text(path)?.read(0, START_BYTES)
        && bytes > 0
    {
        check_start(flow, &start, is_gzip(path) || flow.waits.unfinished_line.is_some())?;
    }
    let held: Vec<&Held> = held.iter().filter(|held| state.is_some_and(|state| held.may_be_from(state))).collect();
    Ok(match bytes {
        0 if !held.is_empty() => Verdict::Unsent { bytes: held.iter().map(|held| held.bytes() as u64).sum() },
        0 if skipped_bytes > 0 => Verdict::Skipped { bytes: skipped_bytes },
        0 => Verdict::Sent,
        _ if bytes == rest.len() as u64 && !rest.contains(&b'\n') && !is_gzip(path) => {
            Verdict::UnfinishedLine { bytes }
        }
        _ => Verdict::Unsent { bytes },
    })
}
