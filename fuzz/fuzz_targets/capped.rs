//! An allocator that aborts a target which asks for more than the longest value at once.
//!
//! Without a sanitizer, libFuzzer notices only memory that is touched, and a buffer for a failing read never is.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::null_mut;

const ALLOCATION_LEN_MAX: usize = dkvs_storage::VALUE_LEN_MAX;

struct Capped;

#[global_allocator]
static ALLOCATOR: Capped = Capped;

// SAFETY: all memory comes from `System` and goes back to it, and a null pointer is how an allocator refuses.
unsafe impl GlobalAlloc for Capped {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > ALLOCATION_LEN_MAX { null_mut() } else { unsafe { System.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() > ALLOCATION_LEN_MAX { null_mut() } else { unsafe { System.alloc_zeroed(layout) } }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}
