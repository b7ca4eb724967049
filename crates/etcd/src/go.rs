//! Go's duration syntax, as etcd's flags and responses use it.

use std::time::Duration;

pub(crate) use go_compat::format_std_duration as duration;

/// Go's `time.ParseDuration`, except that a negative duration is an error.
///
/// # Errors
/// Go's message for the invalid duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let nanos = go_compat::parse_duration(text).map_err(|error| error.to_string())?;
    let nanos =
        u64::try_from(nanos).map_err(|_| format!("time: invalid duration {}", go_compat::quote(text)))?;
    Ok(Duration::from_nanos(nanos))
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
}
