//! An allocator in front of another, for a program whose vectors are mostly small and grow a few times.

use std::alloc::{GlobalAlloc, Layout};

/// Up to so many bytes a copy costs less than asking whether a block could stay where it is.
const SMALL: usize = 8 << 10;

/// Moves small blocks instead of resizing them. jemalloc has a short way to give and to take a block, but none to resize
/// one, and a small block that doubles has to move anyway.
pub struct MovesSmall<A>(pub A);

// SAFETY: every block comes from `A` and goes back to it with the layout that it was asked for with.
unsafe impl<A: GlobalAlloc> GlobalAlloc for MovesSmall<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: what our caller promises is what `A` asks for.
        unsafe { self.0.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as in `alloc`.
        unsafe { self.0.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if layout.size().max(size) > SMALL {
            // SAFETY: as in `alloc`.
            return unsafe { self.0.realloc(block, layout, size) };
        }
        // SAFETY: our caller promises that `size` is not zero and makes a layout with the block's alignment.
        let moved = unsafe { self.0.alloc(Layout::from_size_align_unchecked(size, layout.align())) };
        if !moved.is_null() {
            // SAFETY: these are two blocks, both in use and no shorter than what is copied; the old one has `layout`.
            unsafe {
                moved.copy_from_nonoverlapping(block, layout.size().min(size));
                self.0.dealloc(block, layout);
            }
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use std::alloc::System;

    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_and_its_alignment() {
        let allocator = MovesSmall(System);
        for (from, to) in [(1, 64), (64, 3), (SMALL, 100), (SMALL, SMALL + 1), (2 * SMALL, 7)] {
            let layout = |size| Layout::from_size_align(size, 256).unwrap();
            let bytes: Vec<u8> = (0..from).map(|at| at as u8 ^ 0x5a).collect();
            // SAFETY: no size is zero, nothing is touched beyond one, and the block goes back with its last layout.
            unsafe {
                let block = allocator.alloc(layout(from));
                block.copy_from_nonoverlapping(bytes.as_ptr(), from);
                let block = allocator.realloc(block, layout(from), to);
                assert_eq!(block.addr() % 256, 0);
                assert_eq!(std::slice::from_raw_parts(block, from.min(to)), &bytes[..from.min(to)]);
                allocator.dealloc(block, layout(to));
            }
        }
    }
}
