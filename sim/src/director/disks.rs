//! Disk faults: errors, slowness, and damage to durable data.
//!
//! Invariant: durable bytes are damaged in only one zone at a time, and never where damage looks like a torn write.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use braid_env::disk::sim::{DiskEvent, SimDisk};
use braid_stream::ids::GroupId;

use super::{Damaged, Director};
use crate::fault::{Effect, Fault, Left};

/// The minimum size of a batch in a log, in bytes.
const FRAME: u64 = 64;

/// The size of a segment's header, in bytes.
const SEGMENT_HEADER: u64 = 4_096;

/// Where nodes keep their replicas. Each has a directory named after its group's number.
const GROUPS_DIR: &str = "/data/groups";

impl Director {
    pub(super) fn prepare_disk(&self, number: u64) {
        let machines = self.world.machines();
        let disk = &machines[&number].disk;
        disk.set_latency(Some(crate::plan::latency(&self.plan.disks)));
        let director = self.clone();
        disk.set_hook(Some(Arc::new(move |event: &DiskEvent<'_>| director.on_disk(number, event))));
    }

    pub(super) fn with_disk(&self, number: u64, what: impl FnOnce(&SimDisk)) -> bool {
        let disk = self.world.machines()[&number].disk.clone();
        what(&disk);
        true
    }

    pub(super) fn fail_read(&self, number: u64) -> bool {
        self.state().misread.insert(number);
        self.with_disk(number, |disk| disk.fail_next_read())
    }

    pub(super) fn fill_disk(&self, number: u64, for_ms: u64) -> bool {
        self.mend_disk_after(number, for_ms, |disk| disk.set_capacity(None));
        self.with_disk(number, |disk| disk.set_capacity(Some(0)))
    }

    pub(super) fn slow_disk(&self, number: u64, times: u32, for_ms: u64) -> bool {
        self.mend_disk_after(number, for_ms, |disk| disk.set_slowness(1));
        self.with_disk(number, |disk| disk.set_slowness(times))
    }

    pub(super) fn stick_disk(&self, number: u64, for_ms: u64) -> bool {
        self.mend_disk_after(number, for_ms, |disk| disk.set_stuck(false));
        self.with_disk(number, |disk| disk.set_stuck(true))
    }

    fn mend_disk_after(&self, number: u64, for_ms: u64, mend: impl FnOnce(&SimDisk) + Send + 'static) {
        self.after(for_ms, move |director| {
            director.with_disk(number, mend);
        });
    }

    pub(super) fn lose_index(&self, number: u64, for_ms: u64) -> bool {
        let down = self.take_down(&[number], Effect::Killed, Left::Everything, for_ms);
        self.world.machines()[&number].index.lose();
        down
    }

    /// Flips a bit of a durable checkpoint or segment in the unlucky zone. Files that have no final name yet are exempt, so
    /// that the damage can be found again.
    pub(super) fn flip(&self) -> bool {
        let victims = self.of_zone(self.plan.unlucky_zone);
        let Some(number) = self.state().rng.pick(&victims).copied() else { return false };
        self.flip_bit_of(number, |path, len| match name(path) {
            file if !path.starts_with(GROUPS_DIR) || file.ends_with(".tmp") || file.ends_with("-install") => None,
            file if file.starts_with("checkpoint-") => Some(0..len),
            file if file.starts_with("segment-") => Some(0..self.settled(number, path, len)),
            _ => None,
        })
    }

    /// Flips a bit among the entries of each of the group's full segments on this node.
    pub fn corrupt_segments(&self, number: u64, group: GroupId) {
        let mut segments = self.world.machines()[&number].disk.files();
        segments.retain(|path| is_segment(path, &dir_of(group)));
        segments.sort();
        segments.pop();
        for segment in segments {
            self.flip_bit_of(number, |path, len| (path == segment).then_some(SEGMENT_HEADER..len * 3 / 4));
        }
    }

    /// How much of a segment may be damaged. The last batches of the last segment are exempt: damage in the last batch
    /// before a crash can't be told from a torn write, which is a documented limit.
    pub(super) fn settled(&self, number: u64, segment: &Path, len: u64) -> u64 {
        let disk = self.world.machines()[&number].disk.clone();
        let later = |file: &Path| segment.parent().is_some_and(|dir| is_segment(file, dir)) && file > segment;
        match disk.files().iter().any(|file| later(file)) {
            true => len,
            false => disk.durable_before(segment, 2).min(len),
        }
    }

    pub(super) fn flip_bit_of(&self, number: u64, range: impl Fn(&Path, u64) -> Option<Range<u64>>) -> bool {
        let disk = self.world.machines()[&number].disk.clone();
        let range = |path: &Path, len| range(path, len).filter(|range| !range.is_empty());
        let Some(flip) = disk.flip_random_durable_bit(range) else { return false };
        self.tell(format!(
            "flipped bit {} of byte {} of {} on node {number}",
            flip.bit,
            flip.byte,
            flip.path.display()
        ));
        let value = disk.read_raw(&flip.path)[flip.byte as usize];
        let damaged = Damaged { path: flip.path, byte: flip.byte, value };
        self.state().damaged.entry(number).or_default().push(damaged);
        true
    }

    /// Whether a byte that a fault damaged is still on the node's disk, or the disk has forgotten something. The node may
    /// have repaired the file, or deleted it.
    pub(super) fn is_still_damaged(&self, number: u64) -> bool {
        if self.state().forgetful.contains(&number) {
            return true;
        }
        let (disk, damaged) = (self.world.machines()[&number].disk.clone(), self.state().damaged.get(&number).cloned());
        let files = disk.files();
        let is_there =
            |it: Damaged| files.contains(&it.path) && disk.read_raw(&it.path).get(it.byte as usize) == Some(&it.value);
        damaged.into_iter().flatten().any(is_there)
    }

    pub(super) fn misread(&self, number: u64, amount: u64) -> bool {
        let disk = self.world.machines()[&number].disk.clone();
        let mut files = disk.files();
        files.retain(|f| f.starts_with(GROUPS_DIR) && !name(f).ends_with(".tmp"));
        if files.is_empty() {
            return false;
        }
        let path = &files[amount as usize % files.len()];
        let len = disk.read_raw(path).len() as u64;
        if len == 0 {
            return false;
        }
        self.misread_byte(number, path, (amount >> 8) % len, amount);
        true
    }

    /// A node loses power. When it starts again, it misreads one bit in the last batch of one of its logs. Unsynced
    /// data is gone: a later frame would show that the batch was durable.
    pub(super) fn misread_tail(&self, number: u64, fault: &Fault) -> bool {
        let Some(node) = self.world.node(number) else { return false };
        let groups: Vec<GroupId> = node.groups().all().into_iter().map(|replica| replica.id()).collect();
        let Some(group) = self.state().rng.pick(&groups).copied() else { return false };
        let (disk, dir) = (self.world.machines()[&number].disk.clone(), dir_of(group));
        let segments = disk.files().into_iter().filter(|path| is_segment(path, &dir));
        let Some(segment) = segments.max() else { return false };
        let last_batch = disk.durable_before(&segment, 1)..disk.durable_before(&segment, 0);
        if last_batch.is_empty() || !self.take_down(&[number], Effect::PowerLost, Left::Nothing, fault.for_ms) {
            return false;
        }
        // In the header of the batch's first frame.
        let byte = last_batch.start + (fault.amount >> 8) % (last_batch.end - last_batch.start).min(FRAME);
        // Recovery reads a segment twice: first to find its end, then to decode its frames.
        for _ in 0..2 {
            self.misread_byte(number, &segment, byte, fault.amount);
        }
        true
    }

    /// Misreads one bit of the byte, chosen by the fault's amount.
    fn misread_byte(&self, number: u64, path: &Path, byte: u64, amount: u64) {
        self.state().misread.insert(number);
        self.with_disk(number, |disk| disk.flip_on_next_read(path, byte, (amount % 8) as u8));
        self.tell(format!("byte {byte} of {} on node {number} is to be misread", path.display()));
    }
}

/// The directory of a group's replica on a node.
pub(crate) fn dir_of(group: GroupId) -> PathBuf {
    Path::new(GROUPS_DIR).join(group.0.to_string())
}

/// Whether the file is a log segment in that directory.
pub(super) fn is_segment(path: &Path, dir: &Path) -> bool {
    path.parent() == Some(dir) && name(path).starts_with("segment-") && !name(path).ends_with(".tmp")
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|n| n.to_str()).unwrap_or_default()
}
