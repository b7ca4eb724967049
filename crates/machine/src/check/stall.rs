//! Finds out whether the running process waits for a disk that does not respond. It writes nothing itself: a
//! process with such a write could neither exit nor be killed.

use std::collections::BTreeSet;
use std::time::Duration;

use ordered::CollectOrdered;
use settings::problems::Problem;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const SAMPLES: u32 = 30;

/// Takes time only while a thread of the process waits for a disk.
pub fn stalled_disk(pid: i32) -> Option<Problem> {
    is_stalled(|| waits(pid), || std::thread::sleep(SAMPLE_INTERVAL)).then(|| {
        let seconds = (SAMPLE_INTERVAL * SAMPLES).as_secs();
        Problem::error(
            "stalled disk",
            format!("a disk of this machine has kept Corten waiting for more than {seconds} s"),
            "see the kernel log, and thaw a frozen file system; Corten goes on when the disk responds",
        )
    })
}

/// Whether one wait lasts through all samples.
fn is_stalled(mut sample: impl FnMut() -> BTreeSet<Wait>, pause: impl Fn()) -> bool {
    let mut lasting = sample();
    for _ in 0..SAMPLES {
        if lasting.is_empty() {
            break;
        }
        pause();
        lasting = &lasting & &sample();
    }
    !lasting.is_empty()
}

/// A thread in uninterruptible sleep. The number of its context switches tells one sleep from the next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Wait {
    thread: u64,
    switches: u64,
}

fn waits(pid: i32) -> BTreeSet<Wait> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| parse(&std::fs::read_to_string(thread.path().join("status")).ok()?))
        .collect_set()
}

fn parse(status: &str) -> Option<Wait> {
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    field("State:").filter(|state| state.starts_with('D'))?;
    Some(Wait {
        thread: field("Pid:")?.parse().ok()?,
        switches: field("voluntary_ctxt_switches:")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_disk_is_not_a_stalled_one() {
        // A thread's state, and by how much its context switches grow between two samples.
        for (state, step, expect) in
            [("D (disk sleep)", 0, true), ("D (disk sleep)", 1, false), ("S (sleeping)", 0, false)]
        {
            let mut switches = 0;
            let sample = || {
                switches += step;
                let status = format!("State:\t{state}\nPid:\t7\nvoluntary_ctxt_switches:\t{switches}\n");
                BTreeSet::from_iter(parse(&status))
            };
            assert_eq!(is_stalled(sample, || ()), expect, "{state} {step}");
        }
    }
}
