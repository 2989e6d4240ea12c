//! Reads blocks of files with direct I/O, into memory that is used again.
//!
//! For a backlog that is read once, the page cache allocates, tracks and later reclaims a page for every 4 KiB. In a virtual
//! machine, the host may have to supply each of them too. That takes several times as much CPU time as copying the bytes.
//!
//! Invariant: there are never more pages than were once lent at the same time, and never more unused ones than lent ones.

use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;

use super::direct;
use super::huge_page::HugePage;
use super::real::PREFETCH_BYTES;

static PAGES: Mutex<Pages> = Mutex::new(Pages { unused: Vec::new(), lent: 0 });

struct Pages {
    unused: Vec<HugePage>,
    lent: usize,
}

fn pages() -> MutexGuard<'static, Pages> {
    PAGES.lock().expect("no panic while locked")
}

/// Empty only while it is dropped.
struct Lent(Option<HugePage>);

impl Lent {
    fn new() -> io::Result<Lent> {
        let mut pages = pages();
        let page = pages.unused.pop().map_or_else(HugePage::new, Ok)?;
        pages.lent += 1;
        Ok(Lent(Some(page)))
    }

    fn bytes(&mut self) -> &mut [u8] {
        self.0.as_mut().map(HugePage::bytes).unwrap_or_default()
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref().map(HugePage::as_ref).unwrap_or_default()
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let mut pages = pages();
        pages.unused.extend(self.0.take());
        pages.lent -= 1;
        let lent = pages.lent;
        pages.unused.truncate(lent);
    }
}

pub(super) fn read_block(path: &Path, offset: u64) -> io::Result<Bytes> {
    let (file, mut page) = (direct::open(path, std::fs::OpenOptions::new().read(true))?, Lent::new()?);
    let mut filled = 0;
    for step in page.bytes().chunks_mut(PREFETCH_BYTES as usize) {
        let read = rustix::io::retry_on_intr(|| rustix::io::pread(&file, &mut *step, offset + filled as u64))?;
        filled += read;
        if read < step.len() {
            break;
        }
    }
    Ok(Bytes::from_owner(page).slice(..filled))
}
