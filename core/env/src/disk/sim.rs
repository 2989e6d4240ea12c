//! A simulated disk, with power cuts, lost and torn writes, and every fault that a test can request.
//!
//! ```
//! use braid_env::disk::{self, File, Open, sim::{self, SimDisk, Survive}};
//! # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
//! let disk = SimDisk::new(7);
//! let _guard = sim::enter(&disk);
//! let file = File::open("/a", Open::CreateNew).await.unwrap();
//! file.write_at_sync(0, vec!["kept".into()]).await.unwrap();
//! disk::fsync_dir("/").await.unwrap();
//! file.write_at(4, vec![" lost".into()]).await.unwrap();
//! disk.power_cut();
//! disk.restart(Survive::Nothing);
//! assert_eq!(disk.read_raw("/a"), b"kept");
//! # });
//! ```
//!
//! Invariant: synced data survives every [`Survive`]; [`Survive`] decides what happens to everything else. The same
//! seed and the same calls in the same order give the same disk, byte for byte.
//!
//! # When an operation happens
//!
//! ```text
//!    write, rename, …   in the page cache ── its time ── stuck? ── returns
//!    fsync, fsync_dir   begins ── its time ── stuck? ── durable ── returns
//!    read               has the bytes ── its time ── stuck? ── returns
//! ```
//!
//! So every reader sees writes in the order of the calls. An fsync makes durable what was requested before *it* was; if
//! the power is cut during an fsync, the restart decides about all of that. Without [`SimDisk::set_latency`], an
//! operation takes no time, only one turn of the scheduler: other tasks run before its caller continues. If the power
//! is cut before the caller continues, the operation fails with "power is off".
//!
//! # How it differs from a real disk
//!
//! Fsyncing a file does not sync its name. Failed and lost writes never come back. An operation never waits for
//! another. If the caller of an fsync that takes time is dropped, the fsync does not happen. There is no working
//! directory, and there are no links and no permissions. Synced sectors are damaged only if a test requests it.

mod content;
mod course;
mod digest;
mod events;
mod faults;
mod file;
mod names;
mod pace;
mod world;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use self::content::FileData;
pub use self::events::{DiskEvent, Hook, Verdict};
use self::faults::WriteFault;
pub use self::faults::{FaultCounters, Flip};
pub(super) use self::file::{SimFile, SimLock};
use self::names::{Ino, Names};
pub use self::pace::Latency;
use self::pace::Work;
use self::world::World;
use crate::disk::Space;
use crate::seam::{Guard, Seams};

/// Which unsynced data survives a power cut.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Survive {
    Nothing,
    Everything,
    /// Drawn from the disk's seed. Writes vanish, survive, or tear: either each 512-byte sector independently, or at
    /// some point in the order of writing. Changes of names and lengths survive or not.
    Random,
}

/// Sends this thread's disk calls to `disk` until the guard is dropped. Other seams are unchanged. Tasks that are
/// started meanwhile with [`crate::task::spawn`] keep using `disk`.
pub fn enter(disk: &SimDisk) -> Guard {
    Seams::current().with_disk(disk).enter()
}

/// The content of a simulated disk at some moment.
#[derive(Clone)]
pub struct DiskCopy {
    names: Names,
    files: BTreeMap<Ino, FileData>,
}

/// A simulated disk. Initially it contains only its root directory. Clones share it.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<World>>);

impl SimDisk {
    /// Creates a disk. `seed` determines all random events.
    pub fn new(seed: u64) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(World::new(seed))))
    }

    /// The number of operations so far. Every creation, write, allocate, set_len, rename, removal of one name, fsync
    /// and fsync_dir counts as one; `write_at_sync` counts as two. A restart does not reset the number.
    pub fn ops(&self) -> u64 {
        self.world().ops()
    }

    /// Cuts the power at operation `n` (the first is 0), or at the next one if `n` has passed. That operation and all
    /// later ones fail with "power is off". If it is an fsync, it may or may not have synced; the restart decides about
    /// everything else.
    pub fn crash_at_op(&self, n: u64) {
        self.world().crash_at_op(n);
    }

    /// Cuts the power now: every call fails with "power is off" until [`SimDisk::restart`].
    pub fn power_cut(&self) {
        self.change(World::power_cut);
    }

    /// Whether the power is on.
    pub fn is_powered(&self) -> bool {
        self.world().is_powered()
    }

    /// Cuts the power if it is on, decides which data survives, and turns the power on again. The surviving data is
    /// durable. Open files no longer work, locks are released, and faults requested for the next or n-th operation are
    /// forgotten. Settings (capacity, latency, slowness, stuck, hook) stay.
    pub fn restart(&self, how: Survive) {
        self.change(|world| world.restart(how));
    }

    /// Does what kill -9 does: open files no longer work and locks are released, but nothing is lost and nothing is
    /// synced. Data that the next process reads may still vanish at a power cut. Operations in progress fail like
    /// calls on these open files; an fsync among them has synced nothing.
    pub fn kill_process(&self) {
        self.change(World::kill_process);
    }

    /// Forgets the requested faults that have not happened yet (but not the capacity).
    pub fn forget_ordered(&self) {
        self.change(World::forget_ordered);
    }

    /// Reverses a power cut: nothing is lost and nothing is synced. Used to kill a process in the middle of its work:
    /// first its disk is cut off, so that its last operations are not done; then the disk is given to the next process.
    pub fn thaw(&self) {
        self.change(World::thaw);
    }

    /// Same as [`SimDisk::fail_nth_fsync`] with 0.
    pub fn fail_next_fsync(&self) {
        self.fail_nth_fsync(0);
    }

    /// The `n`-th fsync of a file from now on fails with EIO (the next is 0; the one in `write_at_sync` counts). The
    /// unsynced data in that file can still be read, but never becomes durable, and later fsyncs succeed.
    pub fn fail_nth_fsync(&self, n: u64) {
        self.world().fail_nth_fsync(n);
    }

    /// The next fsync_dir fails with EIO; its changes stay unsynced.
    pub fn fail_next_fsync_dir(&self) {
        self.world().ordered.next_fsync_dir = true;
    }

    /// The next write fails with EIO and writes nothing.
    pub fn fail_next_write(&self) {
        self.world().ordered.next_write = Some(WriteFault::Nothing);
    }

    /// The next write fails with EIO and writes only some of its first bytes: at least one if there is space, and all
    /// of them only if there is just one. Replaces [`SimDisk::fail_next_write`].
    pub fn shorten_next_write(&self) {
        self.world().ordered.next_write = Some(WriteFault::Prefix);
    }

    /// The next read of a file's bytes fails with EIO.
    pub fn fail_next_read(&self) {
        self.world().ordered.next_read = true;
    }

    /// The next rename fails with EIO and renames nothing.
    pub fn fail_next_rename(&self) {
        self.world().ordered.next_rename = true;
    }

    /// Makes operations take time, drawn from the disk's seed; `None` turns this off. Operations in progress are not
    /// affected.
    ///
    /// # Panics
    ///
    /// If a range is empty.
    pub fn set_latency(&self, latency: Option<Latency>) {
        self.world().pace.set_latency(latency);
    }

    /// Multiplies the latency of operations that begin from now on. 1 is normal.
    ///
    /// # Panics
    ///
    /// If it is 0.
    pub fn set_slowness(&self, factor: u32) {
        self.world().pace.set_slowness(factor);
    }

    /// While the disk is stuck, no call returns and no fsync takes effect, however long ago it began. Afterwards, the
    /// blocked operations continue, in the order in which they got stuck. If the power is cut, they fail.
    pub fn set_stuck(&self, stuck: bool) {
        self.change(|world| world.line.set_stuck(stuck));
    }

    /// Calls `hook` for every [`DiskEvent`] from now on.
    pub fn set_hook(&self, hook: Option<Hook>) {
        let before = std::mem::replace(&mut self.world().hook, hook);
        drop(before); // After releasing the lock: the hook may own a clone of this disk.
    }

    /// How often each kind of fault has taken effect.
    pub fn counters(&self) -> FaultCounters {
        self.world().counters()
    }

    /// A hash of all requests to this disk and all data read from it, in order.
    pub fn digest(&self) -> u64 {
        self.world().digest()
    }

    /// Limits the disk to this many bytes, counted as the lengths of all files; `None` removes the limit. Operations
    /// that exceed it fail with ENOSPC; a write still writes the part that fits.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.world().set_capacity(bytes);
    }

    /// Flips bit `bit` (0..8) of byte `byte`, durably. Does nothing beyond the end of the file.
    ///
    /// # Panics
    ///
    /// If there is no such file. This also applies to all functions below.
    pub fn flip_bit(&self, path: impl AsRef<Path>, byte: u64, bit: u8) {
        self.world().flip(path.as_ref(), byte, bit);
    }

    /// Flips, durably, one bit of a synced byte that no unsynced write covers, in a file whose name is durable. `range`
    /// returns, for a path and a durable length in bytes, which bytes may be hit, if any. File and byte are drawn from
    /// the disk's seed, with equal probability. `None` if (almost) all bytes that may be hit are unsynced.
    pub fn flip_random_durable_bit(&self, range: impl Fn(&Path, u64) -> Option<Range<u64>>) -> Option<Flip> {
        let files = self.world().durable_files();
        let may_be_hit = |(path, len): (PathBuf, u64)| {
            let Range { start, end } = range(&path, len)?;
            Some((path, start..end.min(len)))
        };
        let ranges = files.into_iter().filter_map(may_be_hit).collect();
        self.world().flip_any(ranges)
    }

    /// How many bytes of a file were durable before its last `syncs` fsyncs (up to 3). Only fsyncs that made writes
    /// durable count; 0 if there were fewer. Meant for a file that is written sequentially from its start.
    pub fn durable_before(&self, path: impl AsRef<Path>, syncs: usize) -> u64 {
        self.named(path.as_ref(), |file| file.durable_before(syncs))
    }

    /// The next read of byte `byte` returns it with bit `bit` flipped, even after a power cut; later reads are correct.
    /// A second call for the same byte spoils the second read too.
    pub fn flip_on_next_read(&self, path: impl AsRef<Path>, byte: u64, bit: u8) {
        self.named(path.as_ref(), |file| file.flip_on_next_read(byte, bit));
    }

    /// Cuts a file to `len` bytes, durably. Its unsynced data is lost too. Does not extend a file that is shorter.
    pub fn truncate_file(&self, path: impl AsRef<Path>, len: u64) {
        self.named(path.as_ref(), |file| file.cut(len));
    }

    /// A file's whole content as readers see it, synced or not.
    pub fn read_raw(&self, path: impl AsRef<Path>) -> Vec<u8> {
        self.named(path.as_ref(), |file| file.live().read(0, usize::MAX))
    }

    /// Creates or replaces a file and its parent directories, durably. Open handles of it see the new bytes. This takes
    /// no operation number, but syncs every name on the disk.
    pub fn write_raw(&self, path: impl AsRef<Path>, bytes: Vec<u8>) {
        self.world().put_durably(path.as_ref(), &bytes);
    }

    /// Everything on the disk now, synced or not: what a snapshot of the volume has.
    pub fn copy(&self) -> DiskCopy {
        self.world().copy()
    }

    /// Replaces everything on the disk by an older copy of it. Only while the power is off: call [`SimDisk::restart`]
    /// after that.
    ///
    /// # Panics
    ///
    /// If the power is on.
    pub fn replace_by(&self, copy: DiskCopy) {
        assert!(!self.is_powered(), "a disk is replaced while the power is off");
        self.world().replace_by(copy);
    }

    /// Removes a directory and everything in it, durably, if it exists. Like [`SimDisk::write_raw`], this syncs every
    /// name on the disk.
    pub fn lose_dir(&self, path: impl AsRef<Path>) {
        self.world().lose_dir(path.as_ref());
    }

    /// A file's content if the power were cut now and no unsynced data survived. `None` if its name would not survive
    /// either.
    pub fn durable(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        self.world().durable(path.as_ref())
    }

    /// The paths of all files as readers see them, sorted.
    pub fn files(&self) -> Vec<PathBuf> {
        self.world().files()
    }

    // The functions that `disk` calls.

    pub(super) async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.op(Work::Write, Some(DiskEvent::Renamed { from, to }), |world| world.rename(from, to)).await
    }

    pub(super) async fn fsync_dir(&self, path: &Path) -> io::Result<()> {
        self.sync(path, |world| world.begin_fsync_dir(path)).await
    }

    pub(super) async fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.op(Work::Write, Some(DiskEvent::Removed { path }), |world| world.remove_file(path)).await
    }

    pub(super) fn space(&self) -> Space {
        self.world().space()
    }

    pub(super) async fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let removed = self.remove_tree(path);
        let (turn, ()) = self.change(|world| (world.turn(Work::Write), ()));
        self.wait(turn).await?;
        removed
    }

    fn remove_tree(&self, path: &Path) -> io::Result<()> {
        let names = self.world().list_dir(path)?;
        for name in names {
            let path = &path.join(name);
            if self.world().is_dir(path)? {
                self.remove_tree(path)?;
            } else {
                self.change(|world| world.remove_file(path))?;
                self.tell(DiskEvent::Removed { path });
            }
        }
        self.change(|world| world.remove_dir(path))?;
        self.tell(DiskEvent::Removed { path });
        Ok(())
    }

    pub(super) async fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.op(Work::Write, Some(DiskEvent::Created { path }), |world| world.create_dir(path)).await
    }

    pub(super) async fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        self.op(Work::Read, None, |world| world.list_dir(path)).await
    }

    pub(super) async fn exists(&self, path: &Path) -> io::Result<bool> {
        self.op(Work::Read, None, |world| world.exists(path)).await
    }

    pub(super) async fn is_dir(&self, path: &Path) -> io::Result<bool> {
        self.op(Work::Read, None, |world| world.is_dir(path)).await
    }

    pub(super) async fn read_file(&self, path: &Path) -> io::Result<Bytes> {
        self.op(Work::Read, None, |world| world.read_file(path)).await
    }

    fn named<T>(&self, path: &Path, what: impl FnOnce(&mut FileData) -> T) -> T {
        let mut world = self.world();
        match world.named(path) {
            Some(file) => what(file),
            None => panic!("no file {} on the simulated disk", path.display()),
        }
    }

    /// Ignores poisoning: if a test panicked while it held the lock, it has failed already, and its cleanup may
    /// continue.
    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
