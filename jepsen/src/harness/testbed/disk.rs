//! A node's own disk: a real ext4 on a loop device, on top of a simulated [drive](super::drive).
//!
//! ```text
//! node ─ ext4 ─ page cache ─ loop device ─ FUSE ─ drive with a volatile write cache ─ image file
//! ```
//! A power loss thus loses what a real one does: the page cache, ext4's open transaction, and the drive's cache, which
//! also holds `O_DIRECT` writes until an fsync flushes it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use rustix::fs::{FallocateFlags, fallocate};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::Mutex;

use super::drive::{BLOCK_BYTES, Order};
use super::execute;

/// The image is sparse, so it takes only the space that the node has written.
const DISK_BYTES: u64 = 4 << 30;

pub struct Disk {
    image: PathBuf,
    /// The file on which the drive is mounted.
    device: PathBuf,
    mount_point: PathBuf,
    drive: Mutex<Option<Drive>>,
}

/// The drive's process. As a thread of the harness, it could die while the harness waits for its disk, and hang it.
struct Drive {
    process: Child,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Drive {
    async fn reply(&mut self) -> Result<u64> {
        Ok(self.replies.next_line().await?.context("the drive's process has ended")?.parse()?)
    }
}

impl Disk {
    /// Formats and mounts a disk under `home`.
    pub(super) async fn create(home: &Path) -> Result<Disk> {
        let [image, device, mount_point] = ["image", "device", "disk"].map(|name| home.join(name));
        File::create_new(&image)?.set_len(DISK_BYTES)?;
        File::create_new(&device)?;
        std::fs::create_dir(&mount_point)?;
        let options = ["-q", "-b", "4096", "-m", "0", "-N", "8192", "-E", "lazy_journal_init=1,nodiscard"];
        execute(Command::new("mkfs.ext4").args(options).arg(&image)).await?;
        let disk = Disk { image, device, mount_point, drive: Mutex::new(None) };
        disk.power_on().await?;
        Ok(disk)
    }

    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Starts the drive and mounts the file system, which replays its journal.
    pub async fn power_on(&self) -> Result<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("drive").args([&self.image, &self.device]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn()?;
        let replies = BufReader::new(process.stdout.take().expect("it has a pipe")).lines();
        let mut drive = Drive { process, replies };
        drive.reply().await?;
        *self.drive.lock().await = Some(drive);
        // `mount` sets the loop device up so that it vanishes with the mount.
        let mut mount = Command::new("mount");
        execute(mount.args(["-t", "ext4", "-o", "loop,noinit_itable"]).args([&self.device, &self.mount_point])).await?;
        Ok(())
    }

    /// Sends an order to the drive, and returns its reply.
    pub async fn order(&self, order: Order) -> Result<u64> {
        let mut drive = self.drive.lock().await;
        let drive = drive.as_mut().context("the drive has no power")?;
        let line = serde_json::to_string(&order)? + "\n";
        drive.process.stdin.as_mut().expect("it has a pipe").write_all(line.as_bytes()).await?;
        drive.reply().await
    }

    /// Cuts the power. The node must have been killed. Of the blocks in the drive's cache, a random `surviving_percent`
    /// reach the image. Returns the number of bytes that were written but are lost.
    pub async fn power_off(&self, surviving_percent: u32, seed: u64) -> Result<u64> {
        self.order(Order::CutPower { surviving_percent, seed }).await?;
        // The kernel writes its page cache back now, but the drive no longer keeps anything.
        execute(Command::new("umount").arg(&self.mount_point)).await?;
        let lost_blocks = self.order(Order::Stop).await?;
        execute(Command::new("umount").arg("--lazy").arg(&self.device)).await?;
        let mut drive = self.drive.lock().await.take().context("the drive has no power")?;
        ensure!(drive.process.wait().await?.success(), "the drive's process has failed");
        Ok(lost_blocks * BLOCK_BYTES)
    }

    /// Allocates all free space, until the returned file is dropped.
    pub fn fill(&self) -> Result<File> {
        let filler = tempfile::tempfile_in(&self.mount_point)?;
        let mut length = 0;
        for step in [64 << 20, 1 << 20, BLOCK_BYTES] {
            while fallocate(&filler, FallocateFlags::empty(), length, step).is_ok() {
                length += step;
            }
        }
        Ok(filler)
    }

    pub(super) async fn remove(&self) -> Result<()> {
        if self.drive.lock().await.is_some() {
            self.power_off(0, 0).await?;
        }
        Ok(std::fs::remove_file(&self.image)?)
    }
}
