//! Computes when a CronJob is due, in the same way as upstream.

use std::time::Duration;

use api::batch::v1::CronJob;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kinds::cron;

/// The sync runs this long after the scheduled time, to allow for clock skew.
const PADDING: Duration = Duration::from_millis(100);
/// More missed starts than this cause a warning event.
const MAX_MISSED_STARTS: i64 = 100;

/// A cron schedule and its time zone.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    times: cron::Schedule,
    zone: TimeZone,
}

/// The most recent scheduled time that is not in the future.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DueRun {
    pub(crate) at: Timestamp,
    /// Too many earlier starts were missed.
    pub(crate) many_missed: bool,
}

/// The schedule names days that never occur, or occur only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("time difference between two schedules is less than 1 second")]
pub(crate) struct InvalidScheduleError;

impl Schedule {
    /// Parses a CronJob's schedule. `local` is the default time zone.
    pub(crate) fn of(cron: &CronJob, local: &TimeZone) -> Result<Schedule, cron::Error> {
        let spec = &cron.spec;
        let zone = spec.time_zone.as_deref().and_then(cron::time_zone).unwrap_or_else(|| local.clone());
        Ok(Schedule { times: cron::parse(&spec.schedule)?, zone })
    }

    fn next(&self, after: Timestamp) -> Option<Timestamp> {
        self.times.next(after, &self.zone)
    }

    /// The latest scheduled time after `since` and not after `now`.
    pub(crate) fn due(
        &self,
        since: Timestamp,
        now: Timestamp,
    ) -> Result<Option<DueRun>, InvalidScheduleError> {
        let first = self.next(since).ok_or(InvalidScheduleError)?;
        if now < first {
            return Ok(None);
        }
        let second = self.next(first).ok_or(InvalidScheduleError)?;
        if now < second {
            return Ok(Some(DueRun { at: first, many_missed: false }));
        }
        let apart = second.duration_since(first).as_secs();
        if apart < 1 {
            return Err(InvalidScheduleError);
        }
        // There may be millions of scheduled times, so do not iterate over all. Estimate their number from
        // the interval between the first two, and iterate only from shortly before the last.
        let missed = now.duration_since(first).as_secs() / apart + 1;
        let near = SignedDuration::from_secs((missed - 2).saturating_mul(apart));
        let mut last = None;
        let mut next = self.next(first.saturating_add(near).unwrap_or(now));
        while let Some(at) = next.filter(|at| *at <= now) {
            last = Some(at);
            next = self.next(at);
        }
        Ok(last.map(|at| DueRun { at, many_missed: missed > MAX_MISSED_STARTS }))
    }

    /// The time until the next start, given that the last was at `since`.
    pub(crate) fn wait(&self, since: Timestamp, now: Timestamp) -> Duration {
        let from = match self.due(since, now) {
            Ok(Some(due)) => due.at,
            Ok(None) if self.next(since).is_some_and(|next| next > now) => since,
            Ok(None) | Err(InvalidScheduleError) => now,
        };
        let next = self.next(from).map(|next| next.duration_since(now));
        next.map_or(Duration::ZERO, |left| {
            let padded = left.saturating_add(SignedDuration::try_from(PADDING).unwrap_or_default());
            Duration::try_from(padded).unwrap_or_default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(text: &str, zone: &str) -> Schedule {
        Schedule { times: cron::parse(text).unwrap(), zone: cron::time_zone(zone).unwrap() }
    }

    fn at(text: &str) -> Timestamp {
        format!("2026-03-{text}Z").parse().unwrap()
    }

    /// Cases from upstream's `TestMostRecentScheduleTime`.
    #[test]
    fn last_due() {
        let check = |text: &str, since: &str, now: &str, expect: Option<(&str, bool)>| {
            let got = schedule(text, "UTC").due(at(since), at(now)).unwrap();
            let expect = expect.map(|(time, many_missed)| DueRun { at: at(time), many_missed });
            assert_eq!(got, expect, "{text} {since} {now}");
        };
        check("0 * * * *", "02T10:00:00", "02T10:59:59", None);
        check("0 * * * *", "02T10:00:00", "02T11:00:00", Some(("02T11:00:00", false)));
        check("0 * * * *", "02T10:00:00", "02T11:59:59", Some(("02T11:00:00", false)));
        check("0 * * * *", "02T10:00:00", "02T15:10:00", Some(("02T15:00:00", false)));
        check("0 * * * *", "02T10:00:00", "09T15:10:00", Some(("09T15:00:00", true)));
        check("* * * * *", "02T10:00:00", "29T15:10:30", Some(("29T15:10:00", true)));
        // Intervals of different lengths.
        check("30 6-16/4 * * 1-5", "06T14:30:00", "09T06:29:00", None);
        check("30 6-16/4 * * 1-5", "06T14:30:00", "09T06:31:00", Some(("09T06:30:00", false)));
        check("30 6-16/4 * * 1-5", "05T10:00:00", "06T14:35:00", Some(("06T14:30:00", false)));
        check("@every 1h", "02T10:20:00", "02T13:30:00", Some(("02T13:20:00", false)));
        let never = schedule("59 23 31 2 *", "UTC").due(at("02T10:00:00"), at("03T10:00:00"));
        assert_eq!(never, Err(InvalidScheduleError));
    }

    /// Cases from upstream's `TestNextScheduleTimeDuration`.
    #[test]
    fn waits() {
        let check = |text: &str, zone: &str, since: &str, now: &str, expect: u128| {
            let got = schedule(text, zone).wait(at(since), at(now)).as_millis();
            assert_eq!(got, expect * 1000 + 100, "{text} {since} {now}");
        };
        check("0 * * * *", "UTC", "02T10:00:00", "02T10:10:00", 50 * 60);
        check("0 * * * *", "UTC", "02T10:00:00", "02T13:10:00", 50 * 60);
        check("0 * * * *", "UTC", "02T10:00:00", "20T13:10:00", 50 * 60);
        check("0 9 * * *", "Asia/Tokyo", "02T10:00:00", "02T23:00:00", 3600);
        // The hour that is skipped when daylight saving time begins.
        check("30 2 * * *", "Europe/Berlin", "28T01:30:00", "28T02:00:00", (46 * 60 + 30) * 60);
        check("@every 90s", "UTC", "02T10:00:00", "02T10:00:30", 60);
        assert_eq!(
            schedule("59 23 31 2 *", "UTC").wait(at("02T10:00:00"), at("02T10:00:00")),
            Duration::ZERO
        );
    }
}
