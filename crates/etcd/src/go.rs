//! How Go writes and reads text, where it shows in upstream's settings and output.

use std::time::Duration;

pub(crate) use go_compat::{format_std_duration as duration, quote_bytes as quote, unquote};

/// Go's `time.ParseDuration`, except that a negative duration is an error.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let nanos = go_compat::parse_duration(text).map_err(|error| error.to_string())?;
    let nanos =
        u64::try_from(nanos).map_err(|_| format!("time: invalid duration {}", go_compat::quote(text)))?;
    Ok(Duration::from_nanos(nanos))
}

/// A size in bytes as `endpoint status` and `snapshot status` show it.
pub(crate) fn size(bytes: i64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64;
    let mut units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    while value >= 1000.0
        && let Some(next) = units.next()
    {
        value /= 1000.0;
        unit = next;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// An integer in the words of `strconv` when it is none.
pub(crate) fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| number_error("ParseInt", text, &error))
}

pub(crate) fn parse_uint(text: &str, radix: u32) -> Result<u64, String> {
    u64::from_str_radix(text, radix).map_err(|error| number_error("ParseUint", text, &error))
}

fn number_error(function: &str, text: &str, error: &std::num::ParseIntError) -> String {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let what = match error.kind() {
        PosOverflow | NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {}: {what}", quote(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        let check = |text: &str, nanos: u64, printed: &str| {
            let parsed = parse_duration(text).unwrap();
            assert_eq!(parsed, Duration::from_nanos(nanos), "{text}");
            assert_eq!(duration(parsed), printed);
        };
        check("0", 0, "0s");
        check("1500ns", 1500, "1.5µs");
        check("7373938ns", 7_373_938, "7.373938ms");
        check("1m30s", 90_000_000_000, "1m30s");
        check("1.5h", 5_400_000_000_000, "1h30m0s");
        check("2.5s", 2_500_000_000, "2.5s");
        check("300ms", 300_000_000, "300ms");
        check("1m0.5s", 60_500_000_000, "1m0.5s");
        assert_eq!(duration(Duration::new(7_325, 1)), "2h2m5.000000001s");
        for text in ["", "s", "-1s", "1s5", "1..2s", "soon", "2562048h"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert_eq!(parse_duration("5").unwrap_err(), r#"time: missing unit in duration "5""#);
        assert_eq!(parse_duration("5x").unwrap_err(), r#"time: unknown unit "x" in duration "5x""#);
    }

    #[test]
    fn sizes() {
        for (bytes, text) in [(9, "9 B"), (20480, "20 kB"), (1_100_000, "1.1 MB"), (82_854_982, "83 MB")] {
            assert_eq!(size(bytes), text);
        }
        let sizes = [0, 9, 10, 999, 1000, 9949, 20_480, 38_305_792, 1_234_567_890, i64::MAX];
        let texts = ["0 B", "9 B", "10 B", "999 B", "1.0 kB", "9.9 kB", "20 kB", "38 MB", "1.2 GB", "9.2 EB"];
        assert_eq!(sizes.map(size), texts);
    }
}
