//! Keeps the end of a handler's output for the operator, and passes all of it on to the log.
//!
//! A second process of this program does the copying. A handler may restart the first one, and would then die of a broken pipe.

use std::fs::{self, File};
use std::io::{self, PipeWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::time::timeout;

/// AWS's limit for a value of `statusDetails`.
const TAIL_BYTES: usize = 1_024;
/// A daemon that the handler has started may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Copier(Child);

impl Copier {
    /// Also returns the pipe for the handler's output.
    pub fn start(directory: &Path) -> io::Result<(Copier, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        // This path leads to the program also after an update has replaced its file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("braid-device").arg("--copy-output").arg(path(directory)).stdin(reader).process_group(0);
        Ok((Copier(command.spawn()?), writer))
    }

    pub async fn finish(mut self) {
        let _ = timeout(DRAIN_TIMEOUT, self.0.wait()).await;
    }
}

/// The end of the last run's output, as text without control characters but line feeds.
pub fn tail(directory: &Path) -> String {
    let bytes = fs::read(path(directory)).unwrap_or_default();
    let is_unprintable = |c: char| c == char::REPLACEMENT_CHARACTER || c.is_control() && c != '\n';
    String::from_utf8_lossy(&bytes).replace(is_unprintable, " ").trim().to_owned()
}

/// The second process. It reads to the end, whatever it fails to write.
pub fn copy(tail: &Path) {
    let file = File::create(tail);
    let mut kept = Vec::new();
    let mut buffer = [0; 8 << 10];
    while let Ok(count @ 1..) = io::stdin().read(&mut buffer) {
        kept.extend_from_slice(&buffer[..count]);
        kept.drain(..kept.len().saturating_sub(TAIL_BYTES));
        if let Ok(file) = &file {
            let _ = file.write_all_at(&kept, 0);
        }
        let _ = io::stderr().write_all(&buffer[..count]);
    }
}

fn path(directory: &Path) -> PathBuf {
    directory.join("output")
}
