//! What the device remembers of its current execution across a restart or a power cut.
//!
//! Invariant: a handler's start and its document are on disk before it runs, and its outcome before it is reported.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::files;

/// In `state_dir`. All of it is deleted when an execution ends.
const DIRECTORY: &str = "current-job";
const FILE: &str = "journal-1.json";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Succeeded,
    Failed(String),
    Rejected(String),
}

#[derive(Serialize, Deserialize)]
pub struct Journal {
    pub execution: String,
    /// How often the handler was started.
    pub starts: u32,
    pub outcome: Option<Outcome>,
    #[serde(skip)]
    pub directory: PathBuf,
}

pub fn clear(state_dir: &Path) -> io::Result<()> {
    let directory = state_dir.join(DIRECTORY);
    if directory.exists() { fs::remove_dir_all(directory) } else { Ok(()) }
}

impl Journal {
    /// Fails if the journal is corrupt, because the handler may have run.
    pub fn load(state_dir: &Path) -> io::Result<Option<Journal>> {
        let directory = state_dir.join(DIRECTORY);
        match fs::read(directory.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(Journal { directory, ..serde_json::from_slice(&bytes?)? })),
        }
    }

    /// Discards what another execution has left.
    pub fn open(state_dir: &Path, execution: String) -> io::Result<Journal> {
        if let Some(stored) = Journal::load(state_dir)?.filter(|stored| stored.execution == execution) {
            return Ok(stored);
        }
        clear(state_dir)?;
        let directory = state_dir.join(DIRECTORY);
        files::create_directory(&directory)?;
        let journal = Journal { execution, starts: 0, outcome: None, directory };
        journal.save().map(|()| journal)
    }

    pub fn save(&self) -> io::Result<()> {
        files::replace(&self.directory.join(FILE), &serde_json::to_vec(self)?)
    }

    /// The job's document, which is the handler's standard input.
    pub fn document_path(&self) -> PathBuf {
        self.directory.join("document.json")
    }
}
