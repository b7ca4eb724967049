//! Computes the next time of a schedule.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, Zoned};

use super::{Fields, STAR, Schedule};

/// How many years ahead to search. A Monday the 29th of February comes within 28, but upstream gives up
/// sooner.
const YEARS: i16 = 5;

impl Schedule {
    /// The first time after `after`. Fields are read in the zone that the schedule names, else in `zone`. `None`
    /// where there is none within five years.
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let whole =
            Timestamp::from_second(after.as_second() - i64::from(after.subsec_nanosecond() < 0)).ok()?;
        match self {
            Schedule::Every(seconds) => whole.checked_add(SignedDuration::from_secs(*seconds)).ok(),
            Schedule::At(fields) => {
                let start = whole.checked_add(SignedDuration::from_secs(1)).ok()?;
                let zone = fields.zone.as_ref().unwrap_or(zone);
                fields.from(start.to_zoned(zone.clone())).map(|at| at.timestamp())
            }
        }
    }
}

fn later(at: &Zoned, seconds: i64) -> Option<Zoned> {
    at.checked_add(SignedDuration::from_secs(seconds)).ok()
}

/// The start of the next day, which is one o'clock if the clock goes forward at midnight.
fn day_after(day: Date, zone: &TimeZone) -> Option<Zoned> {
    day.tomorrow().ok()?.to_zoned(zone.clone()).ok()
}

impl Fields {
    /// The first matching time at or after `at`. Each field in turn is advanced until it matches, which
    /// resets the finer ones. When a field wraps around, the coarser ones are checked again.
    fn from(&self, mut at: Zoned) -> Option<Zoned> {
        // A field that is only a comma matches nothing, so every minute of five years would be tried.
        if self.minute == 0 || self.hour == 0 {
            return None;
        }
        let last_year = at.year().checked_add(YEARS)?;
        let mut moved = false;
        'again: loop {
            if at.year() > last_year {
                return None;
            }
            while self.month & 1 << at.month() == 0 {
                moved = true;
                at = day_after(at.date().last_of_month(), at.time_zone())?;
                if at.month() == 1 {
                    continue 'again;
                }
            }
            while !self.day_matches(&at) {
                moved = true;
                at = day_after(at.date(), at.time_zone())?;
                if at.day() == 1 {
                    continue 'again;
                }
            }
            while self.hour & 1 << at.hour() == 0 {
                if !std::mem::replace(&mut moved, true) {
                    at = later(&at, -60 * i64::from(at.minute()) - i64::from(at.second()))?;
                }
                at = later(&at, 3600)?;
                if at.hour() == 0 {
                    continue 'again;
                }
            }
            while self.minute & 1 << at.minute() == 0 {
                if !std::mem::replace(&mut moved, true) {
                    at = later(&at, -i64::from(at.second()))?;
                }
                at = later(&at, 60)?;
                if at.minute() == 0 {
                    continue 'again;
                }
            }
            if at.second() == 0 {
                return Some(at);
            }
            moved = true;
            at = later(&at, 60 - i64::from(at.second()))?;
        }
    }

    /// If both day fields are restricted, matching one is enough.
    fn day_matches(&self, at: &Zoned) -> bool {
        let day = self.day_of_month & 1 << at.day() != 0;
        let weekday = self.day_of_week & 1 << at.weekday().to_sunday_zero_offset() != 0;
        if (self.day_of_month | self.day_of_week) & STAR != 0 { day && weekday } else { day || weekday }
    }
}
