//! When a server starts a scheduled backup. Pure.
//!
//! Every server with the schedule waits for its time. The one that saved the last backup goes first, since the
//! repository may be on its disk; after a failure, the others do. The rest follow after [`TAKEOVER_DELAY`], and find
//! that the backup has been made, or that a server is still at it.

use diagnosis::backup_record::{Run, ScheduleState};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kinds::cron::Schedule;

const TAKEOVER_DELAY: SignedDuration = SignedDuration::from_mins(5);
/// After a start, the other nodes may not be back yet, and the backup would be partial.
const START_DELAY: SignedDuration = SignedDuration::from_mins(2);
/// It doubles with each failure.
const RETRY_DELAY: SignedDuration = SignedDuration::from_mins(10);
/// A state from further in the future than this was written under a wrong clock.
const MAX_SKEW: SignedDuration = SignedDuration::from_hours(1);

pub struct Server {
    pub name: String,
    pub cluster: Option<String>,
    pub schedule: Schedule,
    pub zone: TimeZone,
    pub started: Timestamp,
}

impl Server {
    fn next(&self, after: Timestamp) -> Option<Timestamp> {
        self.schedule.next(after, &self.zone)
    }

    fn state_since(&self, since: Timestamp, last_run: Option<Run>) -> ScheduleState {
        ScheduleState { cluster: self.cluster.clone(), since, due: self.next(since), last_run }
    }

    /// The state to go on from. A restored cluster begins anew, so that a trial restore makes no backup at once.
    /// The due time is corrected only if the schedule `may_have_changed`: servers whose schedules differ would
    /// overwrite each other's for ever.
    pub fn adopt(
        &self,
        state: Option<ScheduleState>,
        may_have_changed: bool,
        now: Timestamp,
    ) -> ScheduleState {
        let is_valid = |state: &ScheduleState| {
            let newest = state.last_run.as_ref().map_or(state.since, |run| run.ended);
            newest.duration_since(now) < MAX_SKEW && (self.cluster.is_none() || state.cluster == self.cluster)
        };
        match state.filter(is_valid) {
            Some(state) if may_have_changed => ScheduleState { due: self.next(state.since), ..state },
            Some(state) => state,
            None => self.state_since(now, None),
        }
    }

    pub fn start_time(&self, state: &ScheduleState, now: Timestamp) -> Option<Timestamp> {
        let due = match state.last_run.as_ref().filter(|run| run.failures > 0) {
            Some(Run { ended, failures, .. }) => {
                let retry = ended.checked_add(RETRY_DELAY * 2_i32.pow((failures - 1).min(16))).ok()?;
                retry.min(self.next(*ended)?)
            }
            None => self.next(state.since)?,
        };
        // No delay is longer than the schedule's period.
        let after = |time: Timestamp, delay: SignedDuration| {
            time.checked_add(delay.min(self.next(due)?.duration_since(due))).ok()
        };
        let goes_first =
            state.last_run.as_ref().is_none_or(|run| (run.node == self.name) == (run.failures == 0));
        let start = if goes_first { due } else { after(due, TAKEOVER_DELAY)? };
        // A clock that was set back to before the start delays nothing.
        Some(if self.started <= now { start.max(after(self.started, START_DELAY)?) } else { start })
    }

    /// A partial backup is not repeated before its next time: each attempt pauses the pods.
    pub fn after_run(&self, state: ScheduleState, is_saved: bool, now: Timestamp) -> ScheduleState {
        let run = |failures| Some(Run { node: self.name.clone(), ended: now, failures });
        if is_saved {
            return self.state_since(now, run(0));
        }
        let failures = state.last_run.as_ref().map_or(0, |run| run.failures);
        ScheduleState { last_run: run(failures.saturating_add(1)), ..state }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `DAY HH:MM`.
    fn at(text: &str) -> Timestamp {
        format!("2026-03-0{}:00Z", text.replace(' ', "T")).parse().unwrap()
    }

    fn server(name: &str, schedule: &str) -> Server {
        let (name, schedule) = (name.to_owned(), kinds::cron::parse(schedule).unwrap());
        Server { name, cluster: Some("1".into()), schedule, zone: TimeZone::UTC, started: at("1 00:00") }
    }

    #[test]
    fn one_server_goes_first_and_the_others_take_over() {
        let [a, b] = ["a", "b"].map(|name| server(name, "0 3 * * *"));
        let mut state = a.adopt(None, true, at("1 00:00"));
        assert_eq!(b.start_time(&state, at("1 00:00")), Some(at("1 03:00")));
        for (runner, is_saved, ended, of_a, of_b, due) in [
            (&a, true, "1 03:20", "2 03:00", "2 03:05", "2 03:00"),
            (&a, false, "2 03:01", "2 03:16", "2 03:11", "2 03:00"),
            (&b, false, "2 03:12", "2 03:32", "2 03:37", "2 03:00"),
            (&a, false, "3 02:50", "3 03:05", "3 03:00", "2 03:00"),
            // A backup that outlasts a time of the schedule is not followed by another at once.
            (&b, true, "4 03:30", "5 03:05", "5 03:00", "5 03:00"),
        ] {
            state = runner.after_run(state, is_saved, at(ended));
            let found = [a.start_time(&state, at(ended)), b.start_time(&state, at(ended)), state.due];
            assert_eq!(found, [of_a, of_b, due].map(|time| Some(at(time))), "{ended}");
        }
    }

    #[test]
    fn a_missed_backup_follows_a_start_and_no_delay_exceeds_the_period() {
        for (schedule, expected) in [("0 3 * * *", "5 12:02"), ("* * * * *", "5 12:01")] {
            let a = Server { started: at("5 12:00"), ..server("a", schedule) };
            let state = a.adopt(Some(a.state_since(at("1 03:01"), None)), true, a.started);
            assert_eq!(a.start_time(&state, a.started), Some(at(expected)));
        }
    }

    #[test]
    fn the_state_follows_a_new_schedule_a_restore_and_a_clock_that_is_set_back() {
        let old = server("a", "0 3 * * *").state_since(at("5 03:01"), None);
        let noon = || server("a", "0 12 * * *");
        for (server, may_have_changed, now, due) in [
            (noon(), false, "5 08:00", "6 03:00"),
            (noon(), true, "5 08:00", "5 12:00"),
            (noon(), true, "5 03:00", "5 12:00"),
            (noon(), false, "2 08:00", "2 12:00"),
            (Server { cluster: Some("2".into()), ..noon() }, true, "8 08:00", "8 12:00"),
        ] {
            assert_eq!(
                server.adopt(Some(old.clone()), may_have_changed, at(now)).due,
                Some(at(due)),
                "{now}"
            );
        }
        let ahead = Server { started: at("9 00:00"), ..noon() };
        assert_eq!(ahead.start_time(&old, at("5 08:00")), Some(at("5 12:00")));
    }
}
