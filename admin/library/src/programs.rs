//! Finds Braid's other programs on this machine.

use std::env;
use std::path::PathBuf;
use std::process::{Output, Stdio};

use tokio::io::AsyncWriteExt;

use crate::Error;

/// Finds `braid-NAME`. Prefers the one beside this program, which has the same version.
pub fn find(name: &str) -> Result<PathBuf, Error> {
    let program = format!("braid-{name}");
    let beside = env::current_exe().ok().map(|braid| braid.with_file_name(&program));
    let path = env::var_os("PATH").unwrap_or_default();
    let on_path = env::split_paths(&path).filter(|directory| directory.is_absolute());
    let mut candidates = beside.into_iter().chain(on_path.map(|directory| directory.join(&program)));
    let missing = || Error::Failed(format!("the program {program} is neither beside braid nor on PATH"));
    candidates.find(|candidate| candidate.is_file()).ok_or_else(missing)
}

pub async fn ask_worker(subcommand: &str, input: &[u8]) -> Result<Output, Error> {
    let mut command = tokio::process::Command::new(find("worker")?);
    command.arg(subcommand).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let run = async {
        let mut child = command.kill_on_drop(true).spawn()?;
        child.stdin.take().expect("it is piped").write_all(input).await?;
        child.wait_with_output().await
    };
    run.await.map_err(|error| Error::Failed(format!("can't run braid-worker {subcommand}: {error}")))
}
