//! The Kubernetes version that Corten reports, in its various formats. Clients infer the server's
//! capabilities from the minor version.

macro_rules! minor {
    () => {
        "37"
    };
}

macro_rules! upstream {
    () => {
        concat!("v1.", minor!(), ".0")
    };
}

pub const MINOR: &str = minor!();
/// Major and minor.
pub const RELEASE: &str = concat!("1.", minor!());
/// The upstream release whose behaviour Corten follows.
pub const UPSTREAM: &str = upstream!();
/// The version reported by `/version` and `--version`.
pub const GIT_VERSION: &str = concat!(upstream!(), "+corten", env!("CARGO_PKG_VERSION"));
/// The `User-Agent` of the API server's own requests.
pub const API_SERVER_AGENT: &str = concat!("kube-apiserver/v1.", minor!());
/// The `User-Agent` of probes.
pub const PROBE_AGENT: &str = concat!("kube-probe/1.", minor!());

/// A minor version of Kubernetes 1, such as 1.36.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release {
    pub minor: u16,
}

impl Release {
    /// The release of this program.
    pub const BINARY: Self = match u16::from_str_radix(MINOR, 10) {
        Ok(minor) => Self { minor },
        Err(_) => panic!("a minor version is a number"),
    };
    /// The oldest release that it can emulate.
    pub const OLDEST: Self = Self::BINARY.previous();

    /// Takes `1.36`, and whole versions such as `v1.36.2+corten0.3.0`.
    pub fn parse(text: &str) -> Option<Self> {
        let minor = text.strip_prefix('v').unwrap_or(text).strip_prefix("1.")?.split('.').next()?;
        minor.starts_with(|it: char| it.is_ascii_digit()).then_some(Self { minor: minor.parse().ok()? })
    }

    /// Parses a release that this program can behave as.
    ///
    /// # Errors
    /// The message names the releases that are supported.
    pub fn parse_supported(text: &str) -> Result<Self, String> {
        Self::parse(text)
            .filter(|it| (Self::OLDEST..=Self::BINARY).contains(it))
            .ok_or_else(|| format!("{text:?} is not supported: give {} or {}", Self::OLDEST, Self::BINARY))
    }

    pub const fn previous(self) -> Self {
        Self { minor: self.minor.saturating_sub(1) }
    }
}

impl std::fmt::Display for Release {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "1.{}", self.minor)
    }
}

impl serde::Serialize for Release {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for Release {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text)
            .ok_or_else(|| serde::de::Error::custom(format!("{text:?} is not a version of Kubernetes")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases() {
        for text in ["1.36", "v1.36", "1.36.0", "v1.36.2+corten0.3.0"] {
            assert_eq!(Release::parse(text), Some(Release { minor: 36 }), "{text}");
        }
        for text in ["", "1", "1.", "2.36", "1.+36", "1.36x", "36", "vv1.36", "1.99999"] {
            assert_eq!(Release::parse(text), None, "{text}");
        }
        assert_eq!(Release::parse_supported(UPSTREAM), Ok(Release::BINARY));
        assert!(Release::parse_supported("1.20").unwrap_err().ends_with(&format!("or {RELEASE}")));
    }
}
