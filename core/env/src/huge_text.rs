//! Puts the program's frequently executed code into huge pages.
//!
//! A Raft round runs once through code from all over the program, so it misses the instruction TLB all the time. BOLT moves that code
//! to the start of a segment of its own, which it aligns for huge pages (ADR 3). A program without such a segment is left alone.

use std::ffi::{c_int, c_void};
use std::ops::Range;

const HUGE_PAGE_BYTES: u64 = 2 << 20;

/// BOLT's headers take one huge page, and the code that ran in training takes the next four.
const HOT_BYTES: u64 = 5 * HUGE_PAGE_BYTES;

/// Only a hint. It needs Linux 6.1, with huge pages for the program's file system.
pub fn request() {
    // The kernel would ignore this setting here.
    let mode = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    if mode.is_ok_and(|mode| !mode.contains("[never]")) {
        // SAFETY: the callback does not use its data.
        unsafe { libc::dl_iterate_phdr(Some(collapse), std::ptr::null_mut()) };
    }
}

/// Stops after the first object, which is the program.
unsafe extern "C" fn collapse(object: *mut libc::dl_phdr_info, _: usize, _: *mut c_void) -> c_int {
    // SAFETY: the loader passes a valid description, with that many headers.
    let (base, headers) =
        unsafe { ((*object).dlpi_addr, std::slice::from_raw_parts((*object).dlpi_phdr, (*object).dlpi_phnum.into())) };
    for page in headers.iter().filter_map(hot_code).flat_map(|code| code.step_by(HUGE_PAGE_BYTES as usize)) {
        // SAFETY: this advice changes no byte and no permission.
        unsafe { libc::madvise((base + page) as *mut c_void, HUGE_PAGE_BYTES as usize, libc::MADV_COLLAPSE) };
    }
    1
}

fn hot_code(header: &libc::Elf64_Phdr) -> Option<Range<u64>> {
    let is_code = header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_X != 0;
    let bytes = header.p_filesz.min(HOT_BYTES) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    (is_code && header.p_align == HUGE_PAGE_BYTES).then(|| header.p_vaddr..header.p_vaddr + bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn chosen(p_flags: u32, p_align: u64, p_filesz: u64) -> Option<Range<u64>> {
        let (p_type, p_vaddr) = (libc::PT_LOAD, 80 * MIB);
        hot_code(&libc::Elf64_Phdr {
            p_type,
            p_flags,
            p_offset: 0,
            p_vaddr,
            p_paddr: 0,
            p_filesz,
            p_memsz: p_filesz,
            p_align,
        })
    }

    #[test]
    fn only_whole_pages_at_the_start_of_aligned_code_are_chosen() {
        assert_eq!(chosen(libc::PF_X, 2 * MIB, 27 * MIB), Some(80 * MIB..90 * MIB));
        assert_eq!(chosen(libc::PF_X, 2 * MIB, 3 * MIB), Some(80 * MIB..82 * MIB));
        assert_eq!([chosen(libc::PF_X, 4_096, 27 * MIB), chosen(libc::PF_W, 2 * MIB, 27 * MIB)], [None, None]);
    }
}
