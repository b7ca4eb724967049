//! When a snapshot is due, how it is named, and which old ones to delete. Pure.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use kinds::cron::Schedule;
use ordered::StableSort;

const BEFORE: &str = "snapshot-";
const AFTER: &str = ".db";
const AFTER_COMPRESSED: &str = ".db.gz";
const TIME: &str = "%Y-%m-%dT%H%M%SZ";

/// In seconds: longer than any snapshot takes to write.
const WRITTEN_WITHIN: i64 = 3600;

/// The suffix that identifies the snapshots of one server of one cluster. The node name is truncated to fit a
/// file name.
pub fn mark(node: &str, id: &str) -> String {
    format!(".{node:.128}-{id}")
}

/// `snapshot-2026-12-22T120000Z.db`, with the cluster's `mark` after the time. Names sort chronologically.
pub fn name(at: Timestamp, mark: &str) -> String {
    format!("{BEFORE}{}{mark}{AFTER}", at.strftime(TIME))
}

/// When the named snapshot was taken; `None` if it is not one of this cluster's.
pub fn taken(name: &str, mark: &str) -> Option<Timestamp> {
    parse_time(middle(name)?.strip_suffix(mark)?)
}

/// The time and the mark.
fn middle(name: &str) -> Option<&str> {
    let rest = name.strip_prefix(BEFORE)?;
    rest.strip_suffix(AFTER).or_else(|| rest.strip_suffix(AFTER_COMPRESSED))
}

/// The same for a snapshot of any cluster.
fn taken_by_any(name: &str) -> Option<Timestamp> {
    parse_time(middle(name)?.split('.').next()?)
}

fn parse_time(time: &str) -> Option<Timestamp> {
    let civil = jiff::civil::DateTime::strptime(TIME, time).ok()?;
    civil.to_zoned(TimeZone::UTC).ok().map(|zoned| zoned.timestamp())
}

/// When the next snapshot is due, which is in the past if the machine was off then. `None` for a schedule
/// that never fires, such as February 30. Until this server has a snapshot, the schedule counts from
/// `begin`, or from the newest other one before that: the server may have had another ID then.
pub fn due(
    schedule: &Schedule,
    names: &[String],
    mark: &str,
    begin: Timestamp,
    now: Timestamp,
    zone: &TimeZone,
) -> Option<Timestamp> {
    let other = || names.iter().filter_map(|name| taken_by_any(name)).filter(|taken| *taken <= begin).max();
    schedule.next(newest(names, mark, now).or_else(other).unwrap_or(begin), zone)
}

/// When this cluster's newest snapshot was taken.
pub fn newest(names: &[String], mark: &str, now: Timestamp) -> Option<Timestamp> {
    // One from the future was taken before the clock was set back.
    names.iter().filter_map(|name| taken(name, mark)).filter(|taken| *taken <= now).max()
}

/// Whether this is the name of a snapshot of any cluster.
pub fn is_snapshot(name: &str) -> bool {
    middle(name).is_some()
}

/// The names to delete so that the newest `retention` snapshots stay. Other files stay too. So do snapshots
/// dated in the future, which are not counted: the clock may have been wrong then, or be wrong now. A retention
/// of 0 keeps all.
pub(crate) fn surplus<'a>(names: &'a [String], mark: &str, retention: usize, now: Timestamp) -> Vec<&'a str> {
    if retention == 0 {
        return Vec::new();
    }
    let past = |name: &&str| taken(name, mark).is_some_and(|taken| taken <= now);
    let mut ours: Vec<&str> = names.iter().map(String::as_str).filter(past).collect();
    ours.stable_sort();
    ours.truncate(ours.len().saturating_sub(retention));
    ours
}

/// Whether this is a partial snapshot whose writer has died. `corten snapshot save` may still be writing a
/// recent one.
pub fn abandoned(name: &str, mark: &str, now: Timestamp) -> bool {
    let begun = name.strip_suffix(".part").and_then(|name| taken(name, mark));
    begun.is_some_and(|begun| now.as_second() - begun.as_second() > WRITTEN_WITHIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn names_tell_their_time() {
        let time = at("2026-12-22T13:05:09Z");
        assert_eq!(name(time, ""), "snapshot-2026-12-22T130509Z.db");
        assert_eq!(taken(&name(time, ""), ""), Some(time));
        for other in [
            "snapshot-.db",
            "snapshot-2026-12-22T130509Z.db.part",
            "mine.db",
            "snapshot-2026-13-22T130509Z.db",
        ] {
            assert_eq!(taken(other, ""), None, "{other}");
        }
    }

    #[test]
    fn a_missed_one_is_due_at_once() {
        let schedule = kinds::cron::parse("0 */12 * * *").unwrap();
        let now = at("2026-12-22T13:00:00Z");
        for (newest, expect) in [
            (None, "2026-12-23T00:00:00Z"),
            (Some("2026-12-22T12:00:00Z"), "2026-12-23T00:00:00Z"),
            (Some("2026-12-20T12:00:00Z"), "2026-12-21T00:00:00Z"),
            (Some("2027-01-01T00:00:00Z"), "2026-12-23T00:00:00Z"),
        ] {
            let due = due(
                &schedule,
                newest.map(|time| name(at(time), "")).as_slice(),
                "",
                now,
                now,
                &TimeZone::UTC,
            );
            assert_eq!(due, Some(at(expect)), "{newest:?}");
        }
        let first = due(&schedule, &[], "", at("2026-12-22T11:00:00Z"), now, &TimeZone::UTC);
        assert_eq!(first, Some(at("2026-12-22T12:00:00Z")));
    }

    #[test]
    fn without_an_own_snapshot_the_schedule_goes_on_from_another() {
        let schedule = kinds::cron::parse("0 */12 * * *").unwrap();
        let (begin, now) = (at("2026-12-22T11:00:00Z"), at("2026-12-22T13:00:00Z"));
        for (other, other_mark, expect) in [
            ("2026-12-20T12:00:00Z", "", "2026-12-21T00:00:00Z"),
            ("2026-12-20T12:00:00Z", ".a.b-02", "2026-12-21T00:00:00Z"),
            // A cluster that shares the directory does not put this one's snapshot off.
            ("2026-12-22T12:00:00Z", ".b-02", "2026-12-22T12:00:00Z"),
        ] {
            let due = due(&schedule, &[name(at(other), other_mark)], ".a-01", begin, now, &TimeZone::UTC);
            assert_eq!(due, Some(at(expect)), "{other}{other_mark}");
        }
    }

    #[test]
    fn the_oldest_go_and_nothing_of_others() {
        let names = [
            "snapshot-2026-12-22T120000Z.db",
            "mine.db",
            "snapshot-2026-12-21T000000Z.db",
            "snapshot-2026-12-21T120000Z.db",
        ];
        let names = names.map(str::to_owned);
        let now = at("2026-12-22T12:00:00Z");
        assert_eq!(surplus(&names, "", 2, now), ["snapshot-2026-12-21T000000Z.db"]);
        assert_eq!(surplus(&names, "", 9, now), Vec::<&str>::new());
    }

    #[test]
    fn those_from_the_future_push_no_new_one_out() {
        let [old, now, ahead] =
            ["2026-12-21T12:00:00Z", "2026-12-22T12:00:00Z", "2036-01-01T00:00:00Z"].map(at);
        assert_eq!(surplus(&[old, now, ahead].map(|at| name(at, "")), "", 1, now), [name(old, "").as_str()]);
    }

    #[test]
    fn only_old_beginnings_of_ours_are_abandoned() {
        let check = |name| abandoned(name, "", at("2026-12-22T12:00:00Z"));
        assert!(check("snapshot-2026-12-22T000000Z.db.part"));
        assert!(!check("snapshot-2026-12-22T115900Z.db.part"));
        assert!(!check("snapshot-2026-12-22T000000Z.db") && !check("mine.db.part"));
    }

    #[test]
    fn clusters_that_share_a_directory_count_only_their_own() {
        let schedule = kinds::cron::parse("0 */12 * * *").unwrap();
        let [old, newer, now] =
            ["2026-12-20T12:00:00Z", "2026-12-21T12:00:00Z", "2026-12-22T12:00:00Z"].map(at);
        let own = mark("a", "01");
        assert_eq!(name(now, &own), "snapshot-2026-12-22T120000Z.a-01.db");
        for other in [mark("b", "01"), mark("a", "02"), mark("b.a", "01"), String::new()] {
            let names = [name(old, &own), name(newer, &own), name(old, &other), name(now, &other)];
            assert_eq!(surplus(&names, &own, 1, now), [names[0].as_str()]);
            assert_eq!(surplus(&names, &other, 1, now), [names[2].as_str()]);
            let next = due(&schedule, &names, &own, now, now, &TimeZone::UTC);
            assert_eq!(next, Some(at("2026-12-22T00:00:00Z")));
            assert!(!abandoned(&format!("{}.part", names[2]), &own, now));
        }
    }
}
