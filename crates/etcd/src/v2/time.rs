//! Formats times as Go's JSON encoder does.

/// Nanoseconds since 1970 in RFC 3339, with as many digits as are needed.
pub(super) fn format(nanos: i64) -> String {
    let (seconds, nanos) = (nanos.div_euclid(1_000_000_000), nanos.rem_euclid(1_000_000_000));
    let (days, second) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
    let (year, month, day) = date(days);
    let mut text = format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}",
        second / 3600,
        second / 60 % 60,
        second % 60
    );
    if nanos > 0 {
        text.push_str(format!(".{nanos:09}").trim_end_matches('0'));
    }
    text.push('Z');
    text
}

/// Year, month and day of a number of days since 1970, by way of years that begin in March, so that a leap day is the
/// last of its year.
fn date(days: i64) -> (i64, i64, i64) {
    // Days since 1 March of the year 0, in cycles of 400 years.
    let days = days + 719_468;
    let (turn, day) = (days.div_euclid(146_097), days.rem_euclid(146_097));
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (turn * 400 + year + i64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::format;

    #[test]
    fn times() {
        let check =
            |seconds: i64, nanos, expected| assert_eq!(format(seconds * 1_000_000_000 + nanos), expected);
        check(0, 0, "1970-01-01T00:00:00Z");
        check(951_782_399, 500_000_000, "2000-02-28T23:59:59.5Z");
        check(951_782_400, 1, "2000-02-29T00:00:00.000000001Z");
        check(1_735_689_599, 120, "2024-12-31T23:59:59.00000012Z");
        check(4_107_542_400, 0, "2100-03-01T00:00:00Z");
        check(-1, 0, "1969-12-31T23:59:59Z");
    }
}
