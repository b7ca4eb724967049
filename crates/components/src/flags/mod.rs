//! Flag handling that several components, or a component and `up`, share: Go's flag syntax, upstream's
//! unsupported flags, configuration files, and common groups of flags.

pub(crate) mod component_config;
pub mod emulation;
pub mod etcd;
pub mod eviction;
pub(crate) mod feature_gates;
pub mod go_compat;
pub(crate) mod logging_config;
pub mod parsed;
pub(crate) mod request_header;
pub(crate) mod tls_names;
pub(crate) mod unsupported;
mod upstream_defaults;
pub(crate) mod warnings;

use std::time::Duration;

use apimachinery::time::parse_duration;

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
