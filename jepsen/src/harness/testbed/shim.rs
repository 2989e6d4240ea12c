//! A library that is preloaded into a node (`shim.c`). It steps the wall clock, makes fsyncs fail or do nothing, and
//! gives the node its own address on loopback.
//!
//! The machine's clock never changes, and the node's program is the one that users run.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use tokio::process::Command;

use super::execute;

/// The 64-bit words of the file that the harness shares with the library.
#[derive(Clone, Copy)]
pub enum Word {
    ClockOffsetSeconds,
    /// How often the node has read a shifted clock.
    ShiftedReadings,
    SkipFsync,
    /// If not 0, one in this many fdatasyncs fails.
    FailOneSyncIn,
    FailedSyncs,
    /// If not 0, the IPv4 address from which the node connects.
    SourceAddress,
}

pub struct Shim {
    library: PathBuf,
    control_path: PathBuf,
    control: File,
}

impl Shim {
    /// Compiles the library into `scratch` unless it is there, and creates a node's control file in `home`.
    pub(super) async fn create(scratch: &Path, home: &Path) -> Result<Shim> {
        let (source, library) = (scratch.join("shim.c"), scratch.join("shim.so"));
        if !library.exists() {
            std::fs::write(&source, include_str!("shim.c"))?;
            execute(Command::new("cc").args(["-O2", "-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl"))
                .await?;
        }
        let control_path = home.join("shim");
        let control = File::create_new(&control_path)?;
        control.set_len(4096)?;
        Ok(Shim { library, control_path, control })
    }

    pub(super) fn preload(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library).env("JEPSEN_SHIM", &self.control_path);
    }

    pub fn set(&self, word: Word, value: i64) -> io::Result<()> {
        self.control.write_all_at(&value.to_ne_bytes(), word as u64 * 8)
    }

    pub fn get(&self, word: Word) -> io::Result<i64> {
        let mut bytes = [0; 8];
        self.control.read_exact_at(&mut bytes, word as u64 * 8)?;
        Ok(i64::from_ne_bytes(bytes))
    }
}
