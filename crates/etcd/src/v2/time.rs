//! Formats times as Go's JSON encoder does.

/// Nanoseconds since 1970 in RFC 3339, with as many digits as are needed.
pub(super) fn format(nanos: i64) -> String {
    jiff::Timestamp::from_nanosecond(nanos.into()).unwrap_or_default().to_string()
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
