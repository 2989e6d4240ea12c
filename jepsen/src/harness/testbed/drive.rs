//! A drive with a volatile write cache, served as one file through FUSE. It runs as `braid-jepsen drive`, and takes
//! [`Order`]s on its standard input.
//!
//! Invariant: a write survives a power loss for certain only if a flush has followed it. The loop device above turns
//! each cache flush into an fsync of the file.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyAttr, ReplyData,
    ReplyEmpty, ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};

/// The unit that a power loss keeps or loses as a whole.
pub const BLOCK_BYTES: u64 = 4096;

/// The drive answers each order with one number.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Answers with the number of flushes that hung or failed since the last such order.
    SetHealth(Health),
    /// Keeps a random part of the cache, and nothing that is written later.
    CutPower { surviving_percent: u32, seed: u64 },
    /// Answers with the number of lost blocks, and exits.
    Stop,
}

/// What the drive does with a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    Working,
    Hanging,
    Failing,
}

/// Serves `image` on the file `device`, until it is told to stop or its input ends.
pub fn serve(image: &Path, device: &Path) -> Result<()> {
    let image = File::options().read(true).write(true).open(image)?;
    let bytes = image.metadata()?.len();
    let state = State { cache: Cache::new(image), health: Health::Working, disturbed: 0 };
    let drive = Drive(Arc::new(Shared { bytes, state: Mutex::new(state), health_changed: Condvar::new() }));
    // The process's exit ends the session. `Disk` unmounts it.
    std::mem::forget(fuser::spawn_mount(drive.clone(), device, &fuser::Config::default())?);
    println!("{bytes}");
    for line in io::stdin().lines() {
        let order = serde_json::from_str(&line?)?;
        let mut state = drive.state();
        match order {
            Order::SetHealth(health) => {
                state.health = health;
                drive.0.health_changed.notify_all();
                println!("{}", std::mem::take(&mut state.disturbed));
            }
            Order::CutPower { surviving_percent, seed } => {
                let mut rng = ChaCha8Rng::seed_from_u64(seed);
                state.cache.cut_power(|| rng.random_ratio(surviving_percent, 100));
                println!("0");
            }
            Order::Stop => {
                println!("{}", state.cache.discard()?);
                break;
            }
        }
    }
    Ok(())
}

/// Writes go to the image at once. The cache is an undo log: the durable content of each block that is not flushed.
struct Cache {
    image: File,
    undo: BTreeMap<u64, Vec<u8>>,
    powered: bool,
}

impl Cache {
    fn new(image: File) -> Cache {
        Cache { image, undo: BTreeMap::new(), powered: true }
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        for block in offset / BLOCK_BYTES..(offset + data.len() as u64).div_ceil(BLOCK_BYTES) {
            if let Entry::Vacant(entry) = self.undo.entry(block) {
                self.image.read_exact_at(entry.insert(vec![0; BLOCK_BYTES as usize]), block * BLOCK_BYTES)?;
            }
        }
        self.image.write_all_at(data, offset)
    }

    fn flush(&mut self) {
        if self.powered {
            self.undo.clear();
        }
    }

    fn cut_power(&mut self, mut survives: impl FnMut() -> bool) {
        self.undo.retain(|_, _| !survives());
        self.powered = false;
    }

    /// Undoes the writes that are not durable. Returns the number of blocks.
    fn discard(&mut self) -> io::Result<usize> {
        for (block, durable) in &self.undo {
            self.image.write_all_at(durable, block * BLOCK_BYTES)?;
        }
        Ok(std::mem::take(&mut self.undo).len())
    }
}

#[derive(Clone)]
struct Drive(Arc<Shared>);

struct Shared {
    bytes: u64,
    state: Mutex<State>,
    health_changed: Condvar,
}

struct State {
    cache: Cache,
    health: Health,
    /// Flushes that hung or failed.
    disturbed: u64,
}

impl Drive {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Filesystem for Drive {
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.0.bytes,
            blocks: self.0.bytes / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            flags: 0,
            blksize: BLOCK_BYTES as u32,
        };
        reply.attr(&Duration::from_secs(3600), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // A second page cache would only cost memory.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut data = vec![0; size as usize];
        match self.state().cache.image.read_at(&mut data, offset) {
            Ok(length) => reply.data(&data[..length]),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.state().cache.write(offset, data) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut state = self.state();
        state.disturbed += u64::from(state.health != Health::Working);
        let resumed = self.0.health_changed.wait_while(state, |state| state.health == Health::Hanging);
        let mut state = resumed.unwrap_or_else(PoisonError::into_inner);
        if state.health == Health::Failing {
            return reply.error(Errno::EIO);
        }
        state.cache.flush();
        reply.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: usize = BLOCK_BYTES as usize;

    fn cache() -> Cache {
        let image = tempfile::tempfile().unwrap();
        image.set_len(4 * BLOCK_BYTES).unwrap();
        Cache::new(image)
    }

    /// The last byte of each block.
    fn content(cache: &Cache) -> Vec<u8> {
        let mut image = vec![0; 4 * BLOCK];
        cache.image.read_exact_at(&mut image, 0).unwrap();
        image.chunks(BLOCK).map(|block| block[BLOCK - 1]).collect()
    }

    #[test]
    fn only_writes_that_were_flushed_under_power_survive() {
        let mut cache = cache();
        cache.write(0, &[1; 2 * BLOCK]).unwrap();
        cache.flush();
        cache.write(BLOCK_BYTES + 512, &[2; 2 * BLOCK - 512]).unwrap();
        cache.write(BLOCK_BYTES, &[3; BLOCK]).unwrap();
        cache.cut_power(|| false);
        cache.write(3 * BLOCK_BYTES, &[4; BLOCK]).unwrap();
        cache.flush();
        assert_eq!(content(&cache), [1, 3, 2, 4]);
        assert_eq!(cache.discard().unwrap(), 3);
        assert_eq!(content(&cache), [1, 1, 0, 0]);
    }

    #[test]
    fn a_write_can_be_torn() {
        let mut cache = cache();
        cache.write(0, &[1; 4 * BLOCK]).unwrap();
        let mut survivors = [false, true, false, true].into_iter();
        cache.cut_power(|| survivors.next().unwrap());
        cache.write(3 * BLOCK_BYTES, &[2; BLOCK]).unwrap();
        cache.discard().unwrap();
        assert_eq!(content(&cache), [0, 1, 0, 1]);
    }
}
