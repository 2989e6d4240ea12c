//! A buffer in one huge page, for direct I/O.
//!
//! A transfer has one segment for each physically contiguous piece of its memory. With 4 KiB pages, a megabyte has 256 segments
//! to pin, map and complete, which can halve the throughput of a virtual disk. Within a huge page, it has one.
//!
//! A kernel without transparent huge pages gives it small ones, and it works the same.

use std::io;

/// The size of a huge page on x86-64, and on Arm with 4 KiB pages.
pub(super) const BYTES: usize = 2 << 20;

/// Only the aligned part is ever touched, so the rest takes no memory.
const MAPPED_BYTES: usize = 2 * BYTES;

/// It has a mapping of its own, because the allocator may return memory that already has small pages.
pub(super) struct HugePage(*mut libc::c_void);

// SAFETY: a mapping belongs to the process, and this is its only owner.
unsafe impl Send for HugePage {}
// SAFETY: a shared borrow can only read.
unsafe impl Sync for HugePage {}

impl HugePage {
    pub(super) fn new() -> io::Result<HugePage> {
        let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: the kernel chooses the address, so no existing memory is replaced.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), MAPPED_BYTES, protection, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the range is the new mapping, and this advice changes none of its bytes.
        #[cfg(target_os = "linux")]
        let _ = unsafe { libc::madvise(start, MAPPED_BYTES, libc::MADV_HUGEPAGE) };
        Ok(HugePage(start))
    }

    /// [`BYTES`] at an address that is a multiple of that.
    pub(super) fn bytes(&mut self) -> &mut [u8] {
        // SAFETY: the range is in the mapping, which lives as long as `self`. It is anonymous, so it is initialized and nobody else has it.
        unsafe { std::slice::from_raw_parts_mut(self.aligned(), BYTES) }
    }

    fn aligned(&self) -> *mut u8 {
        self.0.cast::<u8>().map_addr(|start| start.next_multiple_of(BYTES))
    }
}

impl AsRef<[u8]> for HugePage {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: as in `bytes`, which needs an exclusive borrow.
        unsafe { std::slice::from_raw_parts(self.aligned(), BYTES) }
    }
}

impl Drop for HugePage {
    fn drop(&mut self) {
        // SAFETY: the range is this mapping, and nothing borrows it any more.
        unsafe { libc::munmap(self.0, MAPPED_BYTES) };
    }
}
