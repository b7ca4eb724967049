//! `process_*`: what the kernel says of this process.

use std::fs;

use crate::Samples;

/// Clock ticks of a second in `/proc/self/stat`: the kernel shows a hundred to everybody.
const TICKS: f64 = 100.0;
const PAGE: u64 = 4096;

/// Writes what can be read; the rest is absent.
pub fn write(out: &mut String) {
    let mut tell = |name: &str, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            Samples::by_name(out, name, help).sample(&[], value);
        }
    };
    let field = stat();
    let cpu = field(14).zip(field(15)).map(|(user, system)| (user + system) as f64 / TICKS);
    tell("process_cpu_seconds_total", "Processor time.", cpu);
    tell("process_virtual_memory_bytes", "Address space in use.", field(23).map(|v| v as f64));
    tell("process_resident_memory_bytes", "Memory in use.", field(24).map(|pages| (pages * PAGE) as f64));
    tell("process_open_fds", "Open files.", fs::read_dir("/proc/self/fd").ok().map(|d| d.count() as f64));
    let limit = fs::read_to_string("/proc/self/limits").ok().and_then(|s| {
        let line = s.lines().find_map(|l| l.strip_prefix("Max open files"))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    });
    tell("process_max_fds", "How many files may be open.", limit.map(|v| v as f64));
    write_start(out);
}

/// Only when the process began: by that a scraper tells a counter that has begun anew.
pub fn write_start(out: &mut String) {
    let boot = fs::read_to_string("/proc/stat").ok().and_then(|s| {
        s.lines().find_map(|l| l.strip_prefix("btime ")).and_then(|t| t.trim().parse::<u64>().ok())
    });
    if let Some((boot, ticks)) = boot.zip(stat()(22)) {
        Samples::by_name(out, "process_start_time_seconds", "When the process began, since 1970.")
            .sample(&[], boot as f64 + ticks as f64 / TICKS);
    }
}

/// The fields of `/proc/self/stat`, by their numbers in proc(5) from 3 on.
fn stat() -> impl Fn(usize) -> Option<u64> {
    let text = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field, the program's name, may hold anything up to the last bracket.
    move |number| text.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse().ok()
}
