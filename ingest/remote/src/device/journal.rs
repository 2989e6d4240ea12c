//! What the device remembers of its current execution across a restart or a power cut.
//!
//! Invariant: a handler's start is on disk before it runs, and its outcome before it is reported.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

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
    execution: String,
    /// How often the handler was started.
    pub starts: u32,
    pub outcome: Option<Outcome>,
    #[serde(skip)]
    pub directory: PathBuf,
}

/// Keeps a second process from running the same jobs.
pub fn lock(state_dir: &Path) -> Result<File, String> {
    let lock = || {
        create_directory(state_dir)?;
        let directory = File::open(state_dir)?;
        match directory.try_lock() {
            Ok(()) => Ok(directory),
            Err(TryLockError::WouldBlock) => Err(io::Error::other("another `braid device` uses it")),
            Err(TryLockError::Error(error)) => Err(error),
        }
    };
    lock().map_err(|error| format!("state_dir {}: {error}", state_dir.display()))
}

pub fn clear(state_dir: &Path) -> io::Result<()> {
    let directory = state_dir.join(DIRECTORY);
    if directory.exists() { fs::remove_dir_all(directory) } else { Ok(()) }
}

impl Journal {
    /// Discards what another execution has left. Fails if the journal is corrupt, because the handler may have run.
    pub fn open(state_dir: &Path, execution: String) -> io::Result<Journal> {
        let directory = state_dir.join(DIRECTORY);
        let stored: Option<Journal> = match fs::read(directory.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            bytes => Some(serde_json::from_slice(&bytes?)?),
        };
        if let Some(stored) = stored.filter(|stored| stored.execution == execution) {
            return Ok(Journal { directory, ..stored });
        }
        clear(state_dir)?;
        create_directory(&directory)?;
        let journal = Journal { execution, starts: 0, outcome: None, directory };
        journal.save().map(|()| journal)
    }

    pub fn save(&self) -> io::Result<()> {
        let draft = self.directory.join("journal.new");
        let mut file = File::create(&draft)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(draft, self.directory.join(FILE))?;
        File::open(&self.directory)?.sync_all()
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
