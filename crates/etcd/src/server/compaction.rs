//! Automatic compaction, as configured by etcd's `--auto-compaction-mode` and `--auto-compaction-retention`.

use std::collections::VecDeque;
use std::time::Duration;

use super::Server;
use crate::error::Error;
use crate::go;

/// How much history to retain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compaction {
    /// Retains this much time. It is checked ten times per period, and at least ten times an hour.
    Periodic(Duration),
    /// Retains this many revisions. It is checked every five minutes.
    Revisions(i64),
}

const HOUR: Duration = Duration::from_secs(3600);
const REVISIONS_EVERY: Duration = Duration::from_secs(300);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RetentionError {
    #[error("unknown compaction mode {0:?}: use periodic or revision")]
    Mode(String),
    #[error("{0:?} is neither a number nor a duration")]
    Retention(String),
}

impl Compaction {
    /// A bare number means hours or revisions, depending on the mode. 0 or an empty string turns compaction
    /// off.
    ///
    /// # Errors
    /// See [`RetentionError`].
    pub fn parse(mode: &str, retention: &str) -> Result<Option<Compaction>, RetentionError> {
        let number = if retention.is_empty() { Some(0) } else { retention.parse::<u32>().ok() };
        let period =
            || go::parse_duration(retention).map_err(|_| RetentionError::Retention(retention.into()));
        let compaction = match (mode, number) {
            ("periodic", Some(hours)) => Compaction::Periodic(HOUR * hours),
            ("periodic", None) => Compaction::Periodic(period()?),
            ("revision", Some(revisions)) => Compaction::Revisions(revisions.into()),
            // etcd also accepts a duration here, and takes its nanoseconds as the count.
            ("revision", None) => return Err(RetentionError::Retention(retention.into())),
            (mode, _) => return Err(RetentionError::Mode(mode.into())),
        };
        let none = matches!(compaction, Compaction::Periodic(Duration::ZERO) | Compaction::Revisions(0));
        Ok((!none).then_some(compaction))
    }
}

/// Decides when to compact, and at which revision. Times are relative to the start.
struct Schedule {
    compaction: Compaction,
    /// The newest revision at each check within the retention period.
    seen: VecDeque<i64>,
    last: i64,
    next: Duration,
}

impl Schedule {
    fn new(compaction: Compaction) -> Self {
        let next = match compaction {
            Compaction::Periodic(period) => period,
            Compaction::Revisions(_) => Duration::ZERO,
        };
        Schedule { compaction, seen: VecDeque::new(), last: 0, next }
    }

    /// The interval between checks.
    fn interval(&self) -> Duration {
        match self.compaction {
            Compaction::Periodic(period) => period.min(HOUR) / 10,
            Compaction::Revisions(_) => REVISIONS_EVERY,
        }
    }

    /// Records the newest revision at the start of an interval.
    fn see(&mut self, revision: i64) {
        if let Compaction::Periodic(period) = self.compaction {
            let kept = period.as_nanos() / self.interval().as_nanos().max(1) + 1;
            self.seen.push_back(revision);
            while self.seen.len() as u128 > kept {
                self.seen.pop_front();
            }
        }
    }

    /// The revision to compact at, at the end of an interval.
    fn due(&self, now: Duration, revision: i64) -> Option<i64> {
        let at = match self.compaction {
            Compaction::Periodic(_) => self.seen.front().copied().filter(|_| now >= self.next)?,
            Compaction::Revisions(kept) => revision - kept,
        };
        (at > 0 && at != self.last).then_some(at)
    }

    fn done(&mut self, now: Duration, at: i64) {
        self.last = at;
        if let Compaction::Periodic(period) = self.compaction {
            self.next = now + period.min(HOUR);
        }
    }
}

impl Server {
    /// Runs automatic compaction. Never returns.
    pub(super) async fn compact_by_itself(&self) {
        let Some(compaction) = self.config().compaction else { return std::future::pending().await };
        let mut schedule = Schedule::new(compaction);
        let start = tokio::time::Instant::now();
        loop {
            schedule.see(self.store().revision());
            tokio::time::sleep(schedule.interval()).await;
            let Some(at) = schedule.due(start.elapsed(), self.store().revision()) else { continue };
            match self.store().compact(at).await {
                Ok(_) | Err(Error::Compacted { .. }) => {
                    tracing::info!(revision = at, "auto-compaction completed");
                    schedule.done(start.elapsed(), at);
                }
                Err(error) => tracing::warn!(%error, revision = at, "auto-compaction failed"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retentions() {
        let hours = |hours| Ok(Some(Compaction::Periodic(HOUR * hours)));
        for (mode, retention, expect) in [
            ("periodic", "0", Ok(None)),
            ("periodic", "", Ok(None)),
            ("periodic", "1", hours(1)),
            ("periodic", "24h", hours(24)),
            ("periodic", "5m", Ok(Some(Compaction::Periodic(Duration::from_secs(300))))),
            ("revision", "1000", Ok(Some(Compaction::Revisions(1000)))),
            ("revision", "0", Ok(None)),
            ("revision", "5m", Err(RetentionError::Retention("5m".into()))),
            ("periodic", "-1", Err(RetentionError::Retention("-1".into()))),
            ("", "1", Err(RetentionError::Mode("".into()))),
        ] {
            assert_eq!(Compaction::parse(mode, retention), expect, "{mode} {retention}");
        }
    }

    /// The compactions of a store that starts at revision 1 and gains one per second.
    fn compactions(compaction: Compaction, until: u64) -> Vec<(u64, i64)> {
        let mut schedule = Schedule::new(compaction);
        let (mut now, mut found) = (Duration::ZERO, Vec::new());
        let revision = |now: Duration| now.as_secs() as i64 + 1;
        while now.as_secs() < until {
            schedule.see(revision(now));
            now += schedule.interval();
            if let Some(at) = schedule.due(now, revision(now)) {
                found.push((now.as_secs(), at));
                schedule.done(now, at);
            }
        }
        found
    }

    #[test]
    fn keeps_the_configured_amount() {
        let minutes = compactions(Compaction::Periodic(Duration::from_secs(600)), 1800);
        assert_eq!(minutes, [(600, 1), (1200, 541), (1800, 1141)]);
        // A retention of one day compacts every hour.
        let day = compactions(Compaction::Periodic(24 * HOUR), 26 * 3600);
        assert_eq!(day, [(86_400, 1), (90_000, 3241), (93_600, 6841)]);
        assert_eq!(compactions(Compaction::Revisions(100), 700), [(300, 201), (600, 501), (900, 801)]);
    }
}
