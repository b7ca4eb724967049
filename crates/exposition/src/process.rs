//! The standard `process_*` metrics, read from `/proc`.

use std::fs;

use crate::Samples;

/// The unit of times in `/proc/self/stat` (`USER_HZ`), which the kernel fixes at 100.
const TICKS_PER_SECOND: f64 = 100.0;

/// Writes the process metrics, and omits those that cannot be read.
pub fn write(out: &mut String) {
    let mut report = |name: &str, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            Samples::by_name(out, name, help).sample(&[], value);
        }
    };
    let field = stat();
    let cpu = field(14).zip(field(15)).map(|(user, system)| (user + system) as f64 / TICKS_PER_SECOND);
    report("process_cpu_seconds_total", "User and system CPU time in seconds.", cpu);
    report("process_virtual_memory_bytes", "Virtual memory size in bytes.", field(23).map(|v| v as f64));
    // `stat` counts pages, whose size differs between arm64 kernels.
    let resident = first_number("/proc/self/status", "VmRSS:").map(|kib| (kib * 1024) as f64);
    report("process_resident_memory_bytes", "Resident memory size in bytes.", resident);
    report(
        "process_open_fds",
        "Number of open file descriptors.",
        fs::read_dir("/proc/self/fd").ok().map(|d| d.count() as f64),
    );
    let limit = first_number("/proc/self/limits", "Max open files");
    report("process_max_fds", "Maximum number of open file descriptors.", limit.map(|v| v as f64));
    write_start(out);
}

/// Writes only the start time, by which a scraper detects counter resets.
pub fn write_start(out: &mut String) {
    if let Some((boot, ticks)) = first_number("/proc/stat", "btime ").zip(stat()(22)) {
        Samples::by_name(out, "process_start_time_seconds", "Start time of the process in Unix seconds.")
            .sample(&[], boot as f64 + ticks as f64 / TICKS_PER_SECOND);
    }
}

/// The number that follows `label` at the start of a line.
fn first_number(file: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

/// The fields of `/proc/self/stat`, by their numbers in proc(5) from 3 on.
fn stat() -> impl Fn(usize) -> Option<u64> {
    let text = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field, the program's name, may hold anything up to the last bracket.
    move |number| text.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse().ok()
}
