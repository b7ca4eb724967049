//! The trace of a run: the newest lines for reading, and a hash of all lines for comparing runs.

use std::collections::VecDeque;
use std::fmt::{Arguments, Write as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

/// The number of lines kept, unless the whole trace is requested.
const MAX_LINES: usize = 4000;

pub struct Trace {
    started: Instant,
    inner: Mutex<Inner>,
}

struct Inner {
    lines: VecDeque<String>,
    most: usize,
    hash: u64,
    count: u64,
}

impl Trace {
    /// Starts a trace. With `whole`, it keeps every line.
    pub fn start(whole: bool) -> Trace {
        let most = if whole { usize::MAX } else { MAX_LINES };
        // The FNV-1a offset basis.
        let inner = Inner { lines: VecDeque::new(), most, hash: 0xcbf2_9ce4_8422_2325, count: 0 };
        Trace { started: Instant::now(), inner: Mutex::new(inner) }
    }

    pub fn line(&self, text: Arguments<'_>) {
        let at = self.started.elapsed();
        let mut inner = self.inner();
        let mut line = if inner.lines.len() >= inner.most {
            inner.lines.pop_front().unwrap_or_default()
        } else {
            String::new()
        };
        line.clear();
        let _ = write!(line, "{:8.3} {text}", at.as_secs_f64());
        for byte in line.bytes() {
            inner.hash = (inner.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        inner.count += 1;
        inner.lines.push_back(line);
    }

    /// Two runs with the same hash behaved the same.
    pub fn hash(&self) -> u64 {
        self.inner().hash
    }

    pub fn count(&self) -> u64 {
        self.inner().count
    }

    pub fn lines(&self) -> Vec<String> {
        self.inner().lines.iter().cloned().collect()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
