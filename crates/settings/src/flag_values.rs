//! Parsers for the values of flags that the settings and the components share.

use std::time::Duration;

use apimachinery::time::parse_duration;
use apimachinery::version::Release;

#[derive(Debug, thiserror::Error)]
pub enum DurationError {
    #[error("expected a duration, such as 1m30s, from 0s to 292 years")]
    Invalid,
    #[error("must be longer than 0s")]
    Zero,
}

/// Parses a non-negative Go duration: `40s`, `1m30s`, `500ms`.
pub fn duration(text: &str) -> Result<Duration, DurationError> {
    let nanos = parse_duration(text).ok().and_then(|nanos| u64::try_from(nanos).ok());
    nanos.map(Duration::from_nanos).ok_or(DurationError::Invalid)
}

/// Parses a duration that must not be zero.
pub fn positive_duration(text: &str) -> Result<Duration, DurationError> {
    Some(duration(text)?).filter(|time| !time.is_zero()).ok_or(DurationError::Zero)
}

/// A version may be given with its component, and `kube` is the only one.
fn without_component(text: &str) -> &str {
    text.trim().strip_prefix("kube=").unwrap_or(text).trim()
}

/// Parses any version, also one that is not supported.
pub fn parse_release(text: &str) -> Result<Release, &'static str> {
    Release::parse(without_component(text)).ok_or("expected a version such as 1.36")
}

/// Parses `1.36`, `v1.36` or `kube=1.36`.
pub fn parse_emulated_version(text: &str) -> Result<Release, String> {
    Release::parse_supported(without_component(text))
}

#[cfg(test)]
mod tests {
    #[test]
    fn durations() {
        for (text, expect) in [("0", 0), ("40s", 40), ("1m30s", 90), ("2h", 7200)] {
            assert_eq!(super::duration(text).unwrap().as_secs(), expect, "{text}");
        }
        for text in ["-1s", "soon", "5 minutes", "PT5M"] {
            assert!(super::duration(text).is_err(), "{text}");
        }
    }
}
