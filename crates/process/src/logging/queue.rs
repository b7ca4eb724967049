//! Hands log lines to a thread that writes them, so that a stalled disk or journal stops no other thread.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The most that waits to be written. Further lines are dropped and counted.
const MAX_BYTES: usize = 4 << 20;
/// What the queue keeps allocated while it is empty, in lines.
const IDLE_CAPACITY: usize = 64;

/// Each `write` is one line, and never blocks. Cheap to clone. The thread exits when the last clone is dropped.
#[derive(Clone)]
pub struct LogQueue(Arc<Handle>);

struct Handle(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Since the last report.
    dropped: u64,
    /// How many lines have ever been queued, and written.
    queued: u64,
    written: u64,
    /// The value of `written` at which a flush has given up.
    stalled_at: Option<u64>,
    is_closed: bool,
}

impl LogQueue {
    /// `report` gets the number of dropped lines once the log has caught up. It may write to this queue.
    #[expect(
        clippy::disallowed_methods,
        reason = "it logs for the tasks, so it starts before them and outlives them"
    )]
    pub fn start(
        log: impl Write + Send + 'static,
        report: impl Fn(u64) + Send + 'static,
    ) -> io::Result<LogQueue> {
        let shared = Arc::<Shared>::default();
        let queue = LogQueue(Arc::new(Handle(shared.clone())));
        std::thread::Builder::new().name("log".into()).spawn(move || shared.write_lines(log, report))?;
        Ok(queue)
    }

    pub fn push(&self, line: &[u8]) {
        let shared = &self.0.0;
        let mut state = shared.state();
        // A line that is longer than the limit is no sign of a stall.
        if state.bytes >= MAX_BYTES {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.queued += 1;
        state.lines.push_back(line.to_vec());
        shared.queued.notify_one();
    }

    /// Waits until the lines so far are written. It gives up if no line is written for `stall_timeout`, and at
    /// once if none has been since the last time that it gave up.
    pub fn wait_until_written(&self, stall_timeout: Duration) {
        let shared = &self.0.0;
        let mut state = shared.state();
        // The report of dropped lines follows the queue's last line.
        let last = state.queued + state.dropped.min(1);
        while state.written < last.min(state.queued) && state.stalled_at != Some(state.written) {
            let before = state.written;
            let waited = shared.written.wait_timeout_while(state, stall_timeout, |it| it.written == before);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            if state.written == before {
                state.stalled_at = Some(before);
            }
        }
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.state().is_closed = true;
        self.0.queued.notify_one();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_lines(&self, mut log: impl Write, report: impl Fn(u64)) {
        while let Some(line) = self.next_line() {
            // There is nowhere to report an error.
            let _ = log.write_all(&line);
            let mut state = self.state();
            if state.lines.is_empty() && state.dropped > 0 {
                let dropped = std::mem::take(&mut state.dropped);
                drop(state);
                report(dropped);
                state = self.state();
            }
            state.written += 1;
            self.written.notify_all();
        }
    }

    fn next_line(&self) -> Option<Vec<u8>> {
        let waited = self.queued.wait_while(self.state(), |it| it.lines.is_empty() && !it.is_closed);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let line = state.lines.pop_front()?;
        state.bytes -= line.len();
        if state.lines.is_empty() {
            state.lines.shrink_to(IDLE_CAPACITY);
        }
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn lines_are_written_in_order_before_the_wait_ends() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let queue = LogQueue::start(file.reopen().unwrap(), |_| panic!("none is dropped")).unwrap();
        let lines = Vec::from_iter((0..5000).map(|number| format!("{number}\n")));
        lines.iter().for_each(|line| queue.push(line.as_bytes()));
        queue.wait_until_written(Duration::from_secs(60));
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), lines.concat());
    }

    #[test]
    fn a_stalled_log_blocks_no_caller_and_what_it_drops_is_counted() {
        const LINES: u64 = 10_000;
        let ((reader, writer), (sender, reports)) = (io::pipe().unwrap(), mpsc::channel());
        let queue = LogQueue::start(writer, move |dropped| sender.send(dropped).unwrap()).unwrap();
        let line = "x".repeat(1023) + "\n";
        (0..LINES).for_each(|_| queue.push(line.as_bytes()));
        queue.wait_until_written(Duration::from_millis(50));
        assert!(queue.0.0.state().bytes <= MAX_BYTES);
        drop(queue);
        let written = BufReader::new(reader).lines().count() as u64;
        assert!(written < LINES);
        assert_eq!(written + reports.iter().sum::<u64>(), LINES);
    }
}
