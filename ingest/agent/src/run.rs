//! Chooses the producer name of a flow's batches, and their first number.
//!
//! The cluster remembers each name for the stream's retention, so a restart continues under the journal's last name. But a copy of
//! the journal must not: the cluster would take its new lines for stored ones. So half of a name is random, and the other half is a
//! checksum that binds it to one directory, on one host, during one boot.
//!
//! Invariant: a name and a number always mean the same record. Each batch counts from the time in nanoseconds, so a journal or a
//! machine that was rolled back repeats no number either.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use braid_env::random;
use braid_stream::producer::NUMBER_MAX;
use twox_hash::XxHash64;

use crate::batch::{Header, new_run};

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// See [`Header::run`].
    pub id: u128,
    pub next_number: u64,
}

impl Run {
    /// `newest` is the last batch of the journal in `directory`.
    pub fn start(directory: &Path, newest: Option<&Header>) -> Run {
        let last = newest.map(|header| Run { id: header.run, next_number: header.first_number + header.count });
        match location(directory).zip(now_ns()) {
            Some((location, now_ns)) => Run::after(last, &location, now_ns),
            None => Run { id: new_run(), next_number: 1 },
        }
    }

    fn after(last: Option<Run>, location: &str, now_ns: u64) -> Run {
        let bind = |seed: u64| u128::from(XxHash64::oneshot(seed, location.as_bytes())) << 64 | u128::from(seed);
        let id = match last {
            Some(last) if last.id == bind(last.id as u64) && last.next_number <= now_ns => last.id,
            _ => bind(random::u64()),
        };
        Run { id, next_number: now_ns }
    }
}

/// What tells the directory from its copies. Disk images have the same inodes, but each boot has its own id.
fn location(directory: &Path) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let host = fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    let metadata = directory.metadata().ok()?;
    let created_ns = metadata.created().ok().and_then(nanoseconds).unwrap_or(0);
    Some(format!("{boot} {host} {} {} {created_ns}", metadata.dev(), metadata.ino()))
}

/// `None` if the clock is so wrong that the numbers could run out.
pub fn now_ns() -> Option<u64> {
    nanoseconds(SystemTime::now()).filter(|now_ns| (1..NUMBER_MAX / 2).contains(now_ns))
}

fn nanoseconds(time: SystemTime) -> Option<u64> {
    time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_keeps_its_name_and_skips_the_numbers_that_a_lost_batch_may_have() {
        let first = Run::after(None, "here", 100);
        assert_eq!(Run::after(Some(first), "here", 900), Run { id: first.id, next_number: 900 });
    }

    #[test]
    fn a_copy_a_lost_journal_or_a_clock_that_went_back_takes_a_new_name() {
        let first = Run::after(None, "here", 100);
        assert_ne!(Run::after(Some(first), "elsewhere", 900).id, first.id);
        assert_ne!(Run::after(None, "here", 900).id, first.id);
        assert_ne!(Run::after(Some(first), "here", 99).id, first.id);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_directory_keeps_its_location_and_another_one_at_its_path_does_not_get_it() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("flow");
        fs::create_dir(&directory).unwrap();
        let original = location(&directory).unwrap();
        fs::write(directory.join("1.pending"), "batch").unwrap();
        assert_eq!(location(&directory).unwrap(), original);

        fs::rename(&directory, root.path().join("old")).unwrap();
        fs::create_dir(&directory).unwrap();
        assert_ne!(location(&directory).unwrap(), original);
    }
}
