//! Keeps a replica closed that differs from its peers, until an operator decides.
//!
//! Invariant: nothing repairs, rebuilds, compacts or deletes such a replica. The majority may be the side that is wrong.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use braid_env::{disk, time};

use super::open::OpenError;

/// In the replica's directory, so that it goes with the replica. It has the reason as text.
const FILE_NAME: &str = "diverged";

/// Renames a quarantined replica's directory, so that its files outlive its removal from the group.
pub async fn keep_if_diverged(group_dir: &Path) -> io::Result<()> {
    if disk::exists(group_dir.join(FILE_NAME)).await? {
        let kept = group_dir.with_extension(format!("{FILE_NAME}-{}", time::wall_ms()));
        disk::rename(group_dir, &kept).await?;
        tracing::warn!("the files of a diverged replica stay in {}", kept.display());
    }
    Ok(())
}

pub(super) struct Quarantine {
    file: PathBuf,
    why: OnceLock<String>,
}

impl Quarantine {
    pub fn new(group_dir: &Path) -> Quarantine {
        Quarantine { file: group_dir.join(FILE_NAME), why: OnceLock::new() }
    }

    /// Fails if an earlier comparison has stopped the replica.
    pub async fn check(group_dir: &Path) -> Result<(), OpenError> {
        let file = group_dir.join(FILE_NAME);
        if !disk::exists(&file).await.map_err(OpenError::at(group_dir))? {
            return Ok(());
        }
        let why = disk::read_file(&file).await.map_err(OpenError::at(group_dir))?;
        Err(OpenError::Diverged { why: String::from_utf8_lossy(&why).into_owned(), file })
    }

    /// The replica counts as ended from now on, so the node closes it.
    pub async fn begin(&self, why: &str) -> io::Result<()> {
        disk::write_file_durably(&self.file, why.to_owned().into()).await?;
        self.why.get_or_init(|| why.to_owned());
        Ok(())
    }

    pub fn why(&self) -> Option<&String> {
        self.why.get()
    }
}
