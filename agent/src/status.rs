//! Whether a file is sent, and may be deleted. Compares the file with the acknowledged checkpoint, so the agent needn't run.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use crate::content::Content;
use crate::journal::Journal;
use crate::pattern::{Listed, is_gzip};
use crate::tail::{FileState, Identity, check_encoding, id};
use crate::{Config, Error};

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
    Unreadable(String),
    NotTailed,
}

/// The status of each of `paths` in every flow that has it; without paths, of all the flows' files.
pub fn status(config: &Config, paths: &[PathBuf]) -> Result<Vec<FileStatus>, Error> {
    let asked =
        paths.iter().map(|path| Ok(Listed { path: path.clone(), metadata: path.metadata().map_err(Error::at(path))? }));
    let asked: Vec<Listed> = asked.collect::<Result<_, Error>>()?;
    let mut statuses = Vec::new();
    for flow in &config.flows {
        let stored = Journal::new(&config.checkpoint, flow).stored()?;
        let states = stored.map(|(_, header)| header.files).unwrap_or_default();
        let mut problems = Vec::new();
        let mut listed = flow.pattern.list(&mut problems);
        listed.retain(|file| !file.path.starts_with(&config.checkpoint));
        let ids: BTreeSet<_> = listed.iter().map(|file| id(&file.metadata)).collect();
        let destination = Some(flow.destination.to_string());
        for file in if paths.is_empty() { &listed } else { &asked } {
            let identity = Identity::new(&file.metadata);
            let state = states.iter().rfind(|state| state.identity == identity);
            if state.is_some() || ids.contains(&id(&file.metadata)) {
                let verdict = judge(&file.path, state).unwrap_or_else(|error| Verdict::Unreadable(error.to_string()));
                statuses.push(FileStatus { path: file.path.clone(), destination: destination.clone(), verdict });
            }
        }
        for problem in problems.into_iter().filter(|_| paths.is_empty()) {
            let (path, verdict) = (flow.pattern.text.clone().into(), Verdict::Unreadable(problem));
            statuses.push(FileStatus { path, destination: destination.clone(), verdict });
        }
    }
    for path in paths {
        if !statuses.iter().any(|status| status.path == *path) {
            statuses.push(FileStatus { path: path.clone(), destination: None, verdict: Verdict::NotTailed });
        }
    }
    statuses.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(statuses)
}

fn judge(path: &Path, state: Option<&FileState>) -> io::Result<Verdict> {
    /// How much of the unsent part is searched for a line feed.
    const SEARCH_BYTES: usize = 64 << 10;
    let mut content = Content::open(path)?;
    let (mut offset, mut skipped_bytes) = (0, 0);
    if let Some(state) = state
        && is_gzip(path) == state.is_closed
        && content.contains(&state.position)?
    {
        (offset, skipped_bytes) = (state.position.offset, state.skipped_bytes);
    }
    let rest = content.read(offset, SEARCH_BYTES)?;
    let bytes = content.metadata()?.len().saturating_sub(offset);
    if offset == 0 && !is_gzip(path) {
        check_encoding(&rest)?;
    }
    Ok(match bytes {
        0 if skipped_bytes > 0 => Verdict::Skipped { bytes: skipped_bytes },
        0 => Verdict::Sent,
        _ if bytes == rest.len() as u64 && !rest.contains(&b'\n') && !is_gzip(path) => {
            Verdict::UnfinishedLine { bytes }
        }
        _ => Verdict::Unsent { bytes },
    })
}
