//! `--feature-gates`: the gates of v1.36 with their stages and defaults, and which of them Corten can change.
//! Changing any other gate is an error, unless it only affects upstream's internals.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use go_compat::parse_bool;

/// `Name stage on|off [locked]`, sorted by name. `cargo xtask upstream` writes it.
const TABLE: &str = include_str!("features.txt");

/// Gates that are supported both on and off. They decide whether a version enabled by `--runtime-config` has
/// a resource, whether an endpoint is served, which rules validate objects
/// (`kinds::strategy::Strategy::gated`), which fields pods keep, which roles exist, and which controllers run
/// (`bootstrap`).
const CHANGEABLE: [&str; 14] = [
    "ClusterTrustBundle",
    "ClusterTrustBundleProjection",
    "ComponentFlagz",
    "ComponentStatusz",
    "CoordinatedLeaderElection",
    "DRADeviceTaintRules",
    "DRAResourcePoolStatus",
    "GenericWorkload",
    "HPAScaleToZero",
    "MaxUnavailableStatefulSet",
    "PodCertificateRequest",
    "StorageVersionAPI",
    "StorageVersionMigrator",
    "UnknownVersionInteroperabilityProxy",
];

/// Gates that only affect the internals of upstream's watch cache. Here the store is that cache, and clients
/// get the same guarantees either way. Every component accepts them, since installers pass one list to all.
const IDLE: [&str; 4] = [
    "ConcurrentWatchObjectDecode",
    "DetectCacheInconsistency",
    "ListFromCacheSnapshot",
    "SizeBasedListCostEstimate",
];

/// One row of the feature table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    pub name: &'static str,
    /// `alpha`, `beta`, `ga` or `deprecated`.
    pub stage: &'static str,
    pub default: bool,
    pub locked: bool,
}

/// Every feature, by name.
pub fn all() -> impl Iterator<Item = Feature> {
    TABLE.lines().filter_map(|line| {
        let mut words = line.split(' ');
        let (name, stage, default) = (words.next()?, words.next()?, words.next()? == "on");
        Some(Feature { name, stage, default, locked: words.next() == Some("locked") })
    })
}

/// Why a gate cannot be set. Messages follow upstream's `component-base/featuregate` where it has one.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    #[error("missing bool value for {0}")]
    NoValue(String),
    #[error("invalid value of {0}={1}, err: strconv.ParseBool: parsing {1:?}: invalid syntax")]
    NoBool(String, String),
    #[error("unrecognized feature gate: {0}")]
    Unknown(String),
    #[error("cannot set feature gate {0} to {1}, feature is locked to {2}")]
    Locked(&'static str, bool, bool),
    #[error("feature gate {0}={1} is not supported: it is always {2} in Corten")]
    Unsupported(String, bool, bool),
    #[error(
        "ClusterTrustBundleProjection is enabled, but depends on features that are disabled: [ClusterTrustBundle]"
    )]
    NoBundles,
}

/// The feature gates that differ from their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates(BTreeMap<&'static str, bool>);

impl Gates {
    /// Parses `A=true,B=false` for an API server.
    ///
    /// # Errors
    /// The first gate that cannot have the given value.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::parse_among(text, &CHANGEABLE)
    }

    /// The same for a component that can change the gates in `changeable`.
    ///
    /// # Errors
    /// The first gate that cannot have the given value.
    pub fn parse_among(text: &str, changeable: &[&str]) -> Result<Self, Error> {
        let mut gates = Self::default();
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            // Gates may be given with their component, and `kube` is the only one.
            let pair = pair.strip_prefix("kube:").unwrap_or(pair);
            let (name, value) = pair.split_once('=').ok_or_else(|| Error::NoValue(pair.to_owned()))?;
            let (name, value) = (name.trim(), value.trim());
            let requested =
                parse_bool(value).ok_or_else(|| Error::NoBool(name.to_owned(), value.to_owned()))?;
            if matches!(name, "AllAlpha" | "AllBeta") {
                // Alpha gates are already off. Most gates that the other settings would change are not
                // supported.
                if (name, requested) != ("AllAlpha", false) {
                    return Err(Error::Unsupported(name.to_owned(), requested, false));
                }
                continue;
            }
            let feature = all().find(|f| f.name == name).ok_or_else(|| Error::Unknown(name.to_owned()))?;
            if requested == feature.default {
                gates.0.remove(feature.name);
            } else if feature.locked {
                return Err(Error::Locked(feature.name, requested, feature.default));
            } else if !changeable.contains(&feature.name) && !IDLE.contains(&feature.name) {
                return Err(Error::Unsupported(name.to_owned(), requested, feature.default));
            } else {
                gates.0.insert(feature.name, requested);
            }
        }
        if gates.enabled("ClusterTrustBundleProjection") && !gates.enabled("ClusterTrustBundle") {
            return Err(Error::NoBundles);
        }
        Ok(gates)
    }

    /// The gates that were changed, but have no effect.
    pub fn idle(&self) -> impl Iterator<Item = &'static str> {
        self.0.keys().copied().filter(|name| IDLE.contains(name))
    }

    /// Whether a feature is on. Unknown ones are off.
    pub fn enabled(&self, name: &str) -> bool {
        // Every Lease write calls this, so the table is parsed only once.
        static ON: LazyLock<Vec<&str>> =
            LazyLock::new(|| all().filter(|f| f.default).map(|f| f.name).collect());
        self.0.get(name).copied().unwrap_or_else(|| ON.binary_search_by(|on| str::cmp(on, name)).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table() {
        let names: Vec<&str> = all().map(|f| f.name).collect();
        assert_eq!(names.len(), TABLE.lines().count());
        assert!(names.is_sorted(), "sorted");
        assert!(all().all(|f| matches!(f.stage, "alpha" | "beta" | "ga" | "deprecated")));
        assert!(all().filter(|f| f.stage == "alpha").all(|f| !f.default));
        assert!(CHANGEABLE.iter().chain(&IDLE).all(|name| all().any(|f| f.name == *name && !f.locked)));
    }

    #[test]
    fn gates_of_the_watch_cache_are_taken_and_named() {
        let text = "ListFromCacheSnapshot=false,SizeBasedListCostEstimate=false,DetectCacheInconsistency=true,HPAScaleToZero=true";
        let gates = Gates::parse_among(text, &["HPAScaleToZero"]).unwrap();
        assert_eq!(gates.idle().collect::<Vec<_>>(), ["ListFromCacheSnapshot", "SizeBasedListCostEstimate"]);
    }

    #[test]
    fn gates() {
        let table = [
            ("", Ok(false)),
            ("ClusterTrustBundle=true", Ok(true)),
            ("ClusterTrustBundle=true,ClusterTrustBundle=false", Ok(false)),
            ("DetectCacheInconsistency=false", Ok(false)),
            ("kube:WatchList=true,kube:ClusterTrustBundle=true", Ok(true)),
            ("WatchList=true, AllAlpha=false", Ok(false)),
            ("ClusterTrustBundle", Err("missing bool value for ClusterTrustBundle")),
            ("Nonsense=true", Err("unrecognized feature gate: Nonsense")),
            ("NodeSwap=false", Err("cannot set feature gate NodeSwap to false, feature is locked to true")),
            (
                "NodeSwap=no",
                Err("invalid value of NodeSwap=no, err: strconv.ParseBool: parsing \"no\": invalid syntax"),
            ),
            (
                "GangScheduling=true",
                Err("feature gate GangScheduling=true is not supported: it is always false in Corten"),
            ),
            ("AllBeta=true", Err("feature gate AllBeta=true is not supported: it is always false in Corten")),
        ];
        for (text, expect) in table {
            let got = Gates::parse(text).map(|g| g.enabled("ClusterTrustBundle")).map_err(|e| e.to_string());
            assert_eq!(got, expect.map_err(str::to_owned), "{text}");
        }
    }
}
