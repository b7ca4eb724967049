//! Notices when the machine stalls. A stall can outlast a short-lived certificate, which no program can renew
//! in that time.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::cluster::{CommandOutput, eventually};

const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// A gap of this length between two ticks is a stall.
const MIN_STALL: Duration = Duration::from_secs(2);

struct Ticks {
    last: Instant,
    longest_gap: Duration,
}

/// Records a tick, and returns the longest gap so far.
fn tick(ticks: &Mutex<Ticks>) -> Duration {
    let mut ticks = ticks.lock().unwrap();
    let now = Instant::now();
    ticks.longest_gap = ticks.longest_gap.max(now.duration_since(ticks.last));
    ticks.last = now;
    ticks.longest_gap
}

/// Its thread ticks until it is dropped.
pub struct StallDetector(Arc<Mutex<Ticks>>);

impl StallDetector {
    pub fn start() -> StallDetector {
        let ticks = Arc::new(Mutex::new(Ticks { last: Instant::now(), longest_gap: Duration::ZERO }));
        let weak = Arc::downgrade(&ticks);
        std::thread::spawn(move || {
            while let Some(ticks) = weak.upgrade() {
                tick(&ticks);
                std::thread::sleep(TICK_INTERVAL);
            }
        });
        StallDetector(ticks)
    }

    /// Asserts that the first attempt succeeds. If the machine has stalled, a later one may.
    #[track_caller]
    pub fn assert_ok<T, E: Display>(&self, what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
        match attempt() {
            Ok(value) => value,
            Err(error) => {
                let gap = tick(&self.0);
                assert!(gap >= MIN_STALL, "{what}: {error}");
                eprintln!("{what}: trying again, since the machine has stalled for {gap:?}");
                eventually(what, attempt)
            }
        }
    }

    /// The same for a command, which must succeed and print `text`.
    #[track_caller]
    pub fn assert_prints(&self, text: &str, command: impl Fn() -> CommandOutput) {
        self.assert_ok(&format!("the output has {text:?}"), || {
            let output = command();
            let has_text = output.out.contains(text) || output.err.contains(text);
            if has_text { output.done() } else { Err(output) }
        });
    }
}
