//! Fuzz targets, as plain functions, for every parser that takes bytes from a client.
//!
//! Start at [`TARGETS`]. They have two callers: the fuzzer (`fuzz/libfuzzer`, built by `cargo xtask fuzz`
//! with coverage counters), and `tests/it.rs`, which replays `corpus/` and the [`hostile_inputs`] that are
//! too large to commit. Besides not panicking, a target checks properties of accepted input: a decoded value
//! round-trips, and a selector's text parses to an equal selector.
//!
//! Targets use no network, and no files except for the store of [`targets::request`] and the temporary
//! directory for an image layer or archive.

pub mod hostile_inputs;
pub mod targets;

use std::panic::{self, AssertUnwindSafe};

#[global_allocator]
static ALLOCATOR: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

/// The peak memory that one input may use, in bytes.
pub const MAX_MEMORY: usize = 64 << 20;

/// A parser under test.
#[derive(Clone, Copy)]
pub struct Target {
    /// As in `cargo xtask fuzz NAME` and `corpus/NAME/`.
    pub name: &'static str,
    /// Panics if an input violates a property.
    pub run: fn(&[u8]),
}

/// All targets.
pub const TARGETS: &[Target] = targets::ALL;

/// The target of this name.
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

impl Target {
    /// Runs one input.
    ///
    /// # Panics
    /// If the target panics, or peak memory exceeds [`MAX_MEMORY`]. For large inputs only the code in [`bounded`]
    /// counts: the parser, and not the checks on its results.
    pub fn check(&self, bytes: &[u8]) {
        match is_large(bytes) {
            true => (self.run)(bytes),
            false => bounded(|| (self.run)(bytes)),
        }
    }

    /// Like [`Target::check`], for tests that continue after a failure.
    ///
    /// # Errors
    /// The panic message.
    pub fn replay(&self, bytes: &[u8]) -> Result<(), String> {
        panic::catch_unwind(AssertUnwindSafe(|| self.check(bytes))).map_err(|cause| {
            let text = cause.downcast_ref::<String>().map(String::as_str);
            text.or_else(|| cause.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
        })
    }
}

/// Whether an input is so large that it is only parsed, without checking the result.
pub fn is_large(bytes: &[u8]) -> bool {
    bytes.len() > 64 << 10
}

/// Runs `make` under the memory limit, and returns its result.
///
/// # Panics
/// If its peak memory exceeds [`MAX_MEMORY`]. Tables that are initialized once do not count, because they already
/// exist when it is retried.
pub fn bounded<T>(mut make: impl FnMut() -> T) -> T {
    let (made, held) = measured(&mut make);
    if held <= MAX_MEMORY {
        return made;
    }
    drop(made);
    let (made, held) = measured(&mut make);
    assert!(held <= MAX_MEMORY, "peak memory is {held} bytes");
    made
}

/// Returns the result and the peak memory.
fn measured<T>(make: &mut impl FnMut() -> T) -> (T, usize) {
    let before = ALLOCATOR.current_usage();
    ALLOCATOR.reset_peak_usage();
    let made = make();
    (made, ALLOCATOR.peak_usage().saturating_sub(before))
}
