//! Files and directories in `state_dir` that survive a power cut.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Keeps a second process from using the same jobs and telemetry.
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

pub fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync_parent(path)
}

/// After a power cut, the file has its old content or the new one.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("new");
    let mut file = File::create(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    sync_parent(path)
}

pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
