//! This process's own pages, the size of its buffers, and the kernel's notice of memory stalls.

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;

use nix::libc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::{Error, Result};

/// The largest buffer or cache may take this part of the machine's memory.
const BUFFER_SHARE: u64 = 16;
/// Tasks have waited for memory for 100 ms within 2 s. Without CAP_SYS_RESOURCE, no shorter window is allowed.
const STALL_TRIGGER: &[u8] = b"some 100000 2000000\0";

/// The limit of a buffer or cache: `max_bytes`, or less on a small machine.
pub fn buffer_limit(max_bytes: usize) -> usize {
    let share = crate::sysinfo::memory().ok().map(|memory| memory.total / BUFFER_SHARE);
    share.and_then(|bytes| usize::try_from(bytes).ok()).map_or(max_bytes, |bytes| bytes.min(max_bytes))
}

/// Unmaps the pages of the program's code and constants. Those that are used again are mapped again from the page
/// cache. The kernel reclaims the others first, whereas it keeps mapped code for as long as it can.
pub fn release_program_pages() {
    // SAFETY: sysconf only returns a number.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    for pages in read_only_segments().into_iter().filter_map(|segment| whole_pages(segment, page)) {
        // SAFETY: these pages map the program's file and were never written, so they read the same afterwards.
        // If the call fails, they just stay.
        unsafe { libc::madvise(pages.start as *mut libc::c_void, pages.len(), libc::MADV_DONTNEED) };
    }
}

fn read_only_segments() -> Vec<Range<usize>> {
    unsafe extern "C" fn collect(
        object: *mut libc::dl_phdr_info,
        _size: usize,
        segments: *mut libc::c_void,
    ) -> libc::c_int {
        // SAFETY: the loader passes a valid object with this many headers, and our own pointer to the vector.
        let (base, headers, segments) = unsafe {
            let headers = std::slice::from_raw_parts((*object).dlpi_phdr, (*object).dlpi_phnum.into());
            ((*object).dlpi_addr, headers, &mut *segments.cast::<Vec<Range<usize>>>())
        };
        for header in headers.iter().filter(|it| it.p_type == libc::PT_LOAD && it.p_flags & libc::PF_W == 0) {
            let start = (base + header.p_vaddr) as usize;
            segments.push(start..start + header.p_filesz as usize);
        }
        // The first object is the program, and this ends the iteration.
        1
    }
    let mut segments = Vec::<Range<usize>>::new();
    // SAFETY: the vector outlives the call, and only `collect` uses it meanwhile.
    unsafe { libc::dl_iterate_phdr(Some(collect), (&raw mut segments).cast()) };
    segments
}

/// A page at either end may also hold another segment.
fn whole_pages(bytes: Range<usize>, page: usize) -> Option<Range<usize>> {
    Some(bytes.start.next_multiple_of(page)..bytes.end / page * page).filter(|pages| !pages.is_empty())
}

/// Reports that tasks of any cgroup wait for memory: for reclaim, swap, or files that were reclaimed too early.
pub struct StallWatch(AsyncFd<File>);

impl StallWatch {
    /// Must be called within a tokio runtime. Fails on a kernel without pressure stall information.
    pub fn open() -> Result<StallWatch> {
        let open = || -> io::Result<StallWatch> {
            let mut file = File::options().read(true).write(true).open("/proc/pressure/memory")?;
            file.write_all(STALL_TRIGGER)?;
            // SAFETY: a `File` is open until it is dropped, and this one is never taken out or replaced.
            Ok(StallWatch(unsafe { AsyncFd::register_with_interest(file, Interest::PRIORITY) }?))
        };
        open().map_err(|e| Error::new("watching /proc/pressure/memory", e))
    }

    /// Returns at most once in two seconds. Cancel-safe.
    pub async fn stalled(&self) {
        match self.0.ready(Interest::PRIORITY).await {
            Ok(mut event) if !event.ready().is_read_closed() => event.clear_ready(),
            _ => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_pages_are_released() {
        for (page, expect) in
            [(4096, Some(4096..69_632)), (16_384, Some(16_384..65_536)), (65_536, None::<Range<usize>>)]
        {
            assert_eq!(whole_pages(1..70_000, page), expect, "{page}");
        }
    }

    #[test]
    fn constants_are_unmapped_and_read_the_same_afterwards() {
        use std::os::unix::fs::FileExt as _;
        // Its middle is further from all other data than the kernel maps ahead.
        static TABLE: [u8; 6 << 20] = [7; 6 << 20];
        let middle = &std::hint::black_box(&TABLE)[3 << 20];
        let page = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).unwrap().unwrap() as u64;
        let is_mapped = || {
            let (mut entry, offset) = ([0; 8], std::ptr::from_ref(middle) as u64 / page * 8);
            File::open("/proc/self/pagemap").unwrap().read_exact_at(&mut entry, offset).unwrap();
            u64::from_ne_bytes(entry) >> 63 == 1
        };
        assert_eq!((*std::hint::black_box(middle), is_mapped()), (7, true));
        release_program_pages();
        assert!(!is_mapped());
        assert_eq!(*std::hint::black_box(middle), 7);
    }

    #[test]
    fn a_buffer_never_takes_much_of_the_machine() {
        let total = crate::sysinfo::memory().unwrap().total as usize;
        assert_eq!([buffer_limit(1), buffer_limit(total)], [1, total / 16]);
    }
}
