//! Progress on standard error: a bar or a spinner on a terminal, and plain lines elsewhere.

use std::io::IsTerminal as _;
use std::time::Duration;

use indicatif::{DecimalBytes, ProgressBar, ProgressStyle};
use tokio::time::Instant;

const REDRAW_EVERY: Duration = Duration::from_millis(100);
const LINE_EVERY: Duration = Duration::from_secs(2);

/// The progress of a task, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bytes {
    pub done: u64,
    /// Zero while it is not known.
    pub total: u64,
}

/// Runs `work`, and shows `what` with the count that `measure` gives. Outside a terminal the first line comes
/// at once.
pub async fn show<T>(what: &str, measure: impl AsyncFnMut() -> Bytes, work: impl Future<Output = T>) -> T {
    if !is_terminal() {
        eprintln!("{what}");
    }
    show_if_slow(what, measure, work).await
}

/// Like [`show`], without the first line.
pub async fn show_if_slow<T>(
    what: &str,
    mut measure: impl AsyncFnMut() -> Bytes,
    work: impl Future<Output = T>,
) -> T {
    let bar = is_terminal().then(|| ProgressBar::new(0).with_message(what.to_owned()));
    let report = async {
        let (begin, mut printed) = (Instant::now(), Instant::now());
        loop {
            tokio::time::sleep(REDRAW_EVERY).await;
            let bytes = measure().await;
            if let Some(bar) = &bar {
                draw(bar, bytes);
            } else if printed.elapsed() >= LINE_EVERY {
                eprintln!("{}", line(what, bytes, begin.elapsed()));
                printed = Instant::now();
            }
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = work => outcome,
        never = report => never,
    };
    bar.inspect(ProgressBar::finish_and_clear);
    outcome
}

fn is_terminal() -> bool {
    std::io::stderr().is_terminal() && std::env::var_os("TERM").is_some_and(|name| name != "dumb")
}

fn draw(bar: &ProgressBar, Bytes { done, total }: Bytes) {
    let template = match (done, total) {
        (0, 0) => "{spinner} {msg} {elapsed}",
        (_, 0) => "{spinner} {msg} {decimal_bytes} {elapsed}",
        _ => "{spinner} {msg} {wide_bar} {decimal_bytes} of {decimal_total_bytes} {elapsed}",
    };
    bar.set_style(
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner()),
    );
    bar.update(|state| {
        state.set_len(total);
        state.set_pos(done);
    });
    bar.tick();
}

fn line(what: &str, Bytes { done, total }: Bytes, elapsed: Duration) -> String {
    let count = match (done, total) {
        (0, 0) => String::new(),
        (_, 0) => format!("{}, ", DecimalBytes(done)),
        _ => format!("{} of {}, ", DecimalBytes(done), DecimalBytes(total)),
    };
    format!("{what}: {count}{} s", elapsed.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_what_is_known() {
        for (done, total, expect) in [
            (0, 0, "pulling a: 4 s"),
            (1_500_000, 0, "pulling a: 1.50 MB, 4 s"),
            (1_500_000, 3_000_000, "pulling a: 1.50 MB of 3.00 MB, 4 s"),
        ] {
            assert_eq!(line("pulling a", Bytes { done, total }, Duration::from_secs(4)), expect);
        }
    }
}
