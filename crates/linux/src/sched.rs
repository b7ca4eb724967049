//! CPU scheduling of single threads.

use std::io;

use nix::libc;
use rustix::process::{getpid, getpriority_process};

use crate::{Error, Result};

/// This gives a thread about nine times the CPU weight of the process's other threads.
const NICE_STEP: i32 = -10;
const MIN_NICE: i32 = -20;
/// From Linux 6.12 on, a waking thread preempts one with a longer slice. The default is 0.7 to 3 ms.
const SLICE_NANOSECONDS: u64 = 300_000;
/// `SCHED_FLAG_RESET_ON_FORK`: threads and processes that it starts get no raised priority.
const RESET_ON_FORK: u64 = 0x01;

/// The first version of the kernel's `struct sched_attr`.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    runtime: u64,
    deadline: u64,
    period: u64,
}

/// Makes the kernel run the calling thread ahead of the process's others. Without `CAP_SYS_NICE` it only gets a
/// shorter time slice. The process's nice value stays the base.
pub fn prefer_this_thread() -> Result<()> {
    // SAFETY: the call has no pointer arguments.
    if unsafe { libc::sched_getscheduler(0) } != libc::SCHED_OTHER {
        // The administrator has chosen a policy.
        return Ok(());
    }
    let base = getpriority_process(Some(getpid())).map_err(|e| Error::new("reading the nice value", e))?;
    set_attributes((base + NICE_STEP).max(MIN_NICE))
        .or_else(|_| set_attributes(base))
        .map_err(|error| Error::new("raising the thread's priority", error))
}

fn set_attributes(nice: i32) -> io::Result<()> {
    let (size, runtime) = (size_of::<Attributes>() as u32, SLICE_NANOSECONDS);
    let mut attributes = Attributes { size, flags: RESET_ON_FORK, nice, runtime, ..Attributes::default() };
    // SAFETY: the kernel accesses at most `size` bytes of `attributes`, which has its layout and outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw mut attributes, 0) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_calling_thread_changes() {
        let nice = || getpriority_process(None).unwrap();
        let before = nice();
        std::thread::scope(|threads| {
            let is_permitted =
                threads.spawn(|| set_attributes((before - 1).max(MIN_NICE)).is_ok()).join().unwrap();
            threads.spawn(move || {
                prefer_this_thread().unwrap();
                assert_eq!(nice(), if is_permitted { (before + NICE_STEP).max(MIN_NICE) } else { before });
            });
        });
        assert_eq!(nice(), before);
    }
}
