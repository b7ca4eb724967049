//! Parses `--history-retention`, `--history-max-size` and `--usage-retention`, which are saved as they were given.

use std::time::Duration;

use anyhow::{Context, Result};
use apimachinery::quantity::Quantity;

pub const DEFAULT_RETENTION: &str = "24h";
pub const DEFAULT_MAX_SIZE: &str = "256Mi";
/// Room for several changes of the largest objects.
const MIN_BYTES: u64 = 16 << 20;

/// Zero turns the history off.
pub fn retention(text: &str) -> Result<Duration> {
    let parsed =
        crate::flag_values::duration(text).ok().filter(|time| time.is_zero() || time.as_secs() >= 60);
    parsed.context("expected a duration of at least 1m, such as 90m or 168h, or 0 for no history")
}

/// Zero turns the recording of usage off.
pub fn usage_retention(text: &str) -> Result<Duration> {
    let is_valid = |time: &Duration| time.is_zero() || (3600..=86_400).contains(&time.as_secs());
    let parsed = crate::flag_values::duration(text).ok().filter(is_valid);
    parsed.context("expected a duration between 1h and 24h, or 0 to record no usage")
}

pub fn max_bytes(text: &str) -> Result<u64> {
    let parsed = Quantity::parse(text).ok().and_then(|size| u64::try_from(size.value()).ok());
    parsed.filter(|bytes| *bytes >= MIN_BYTES).context(
        "expected a size of at least 16Mi, such as 500M or 2Gi; --history-retention 0 turns the history off",
    )
}

/// For clap. An empty text resets a setting.
pub(crate) fn valid_retention(text: &str) -> Result<String> {
    if text.is_empty() { Ok(String::new()) } else { retention(text).map(|_| text.to_owned()) }
}

pub(crate) fn valid_usage_retention(text: &str) -> Result<String> {
    if text.is_empty() { Ok(String::new()) } else { usage_retention(text).map(|_| text.to_owned()) }
}

pub(crate) fn valid_max_size(text: &str) -> Result<String> {
    if text.is_empty() { Ok(String::new()) } else { max_bytes(text).map(|_| text.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_limits_are_checked() {
        for (text, expect) in
            [("0", Some(0)), (DEFAULT_RETENTION, Some(86_400)), ("5s", None), ("7d", None), ("-1h", None)]
        {
            assert_eq!(retention(text).ok().map(|time| time.as_secs()), expect, "{text}");
        }
        for (text, expect) in
            [("0", Some(0)), (DEFAULT_RETENTION, Some(86_400)), ("30m", None), ("25h", None)]
        {
            assert_eq!(usage_retention(text).ok().map(|time| time.as_secs()), expect, "{text}");
        }
        for (text, expect) in
            [(DEFAULT_MAX_SIZE, Some(256 << 20)), ("0", None), ("500m", None), ("-1Gi", None), ("1GB", None)]
        {
            assert_eq!(max_bytes(text).ok(), expect, "{text}");
        }
    }
}
