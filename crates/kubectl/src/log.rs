//! Log lines on standard error, in klog's format, and the verbosity of `-v`.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::errln;

static VERBOSITY: AtomicI64 = AtomicI64::new(0);

pub fn set_verbosity(level: i64) {
    VERBOSITY.store(level, Ordering::Relaxed);
}

pub fn enabled(level: i64) -> bool {
    VERBOSITY.load(Ordering::Relaxed) >= level
}

/// Logs at a verbosity. `message` runs only if that is enabled.
#[track_caller]
pub fn info(level: i64, message: impl FnOnce() -> String) {
    if enabled(level) {
        line('I', &message());
    }
}

#[track_caller]
pub fn warning(message: &str) {
    line('W', message);
}

#[track_caller]
fn line(severity: char, message: &str) {
    let caller = std::panic::Location::caller();
    let file = caller.file().rsplit('/').next().unwrap_or_default();
    let time = jiff::Zoned::now().strftime("%m%d %H:%M:%S%.6f");
    errln!("{severity}{time} {:>7} {file}:{}] {message}", std::process::id(), caller.line());
}
