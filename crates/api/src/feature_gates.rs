//! Feature gates: their stages and defaults in each release that can be emulated, and which of them Corten can
//! change. All components accept the same gates, since installers pass one list to all.

use std::sync::LazyLock;

use apimachinery::version::Release;
use go_compat::parse_bool;

/// Sorted by name. `cargo xtask upstream` writes it.
///
/// ```text
/// <Name> [needs=<Name>,…]
///  <release> alpha|beta|ga|deprecated on|off [locked]      from that release on
/// ```
const TABLE: &str = include_str!("../tables/gates.txt");

/// Gates that work both on and off, in every component that has to do with them.
pub const CHANGEABLE: &[&str] = &[
    "AllowUnsafeMalformedObjectDeletion",
    "ClusterTrustBundle",
    "ClusterTrustBundleProjection",
    "ComponentFlagz",
    "ComponentStatusz",
    "CoordinatedLeaderElection",
    "DRADeviceTaintRules",
    "DRAFractionalCapacityRange",
    "DRAResourcePoolStatus",
    "ExcludeAdmissionWebhookVirtualResources",
    "GenericWorkload",
    "HPAGeneration",
    "HPAScaleToZero",
    "HugepageAwareEviction",
    "KubeProxyIPVS",
    "KubeletInUserNamespace",
    "ManifestBasedAdmissionControlConfig",
    "MaxUnavailableStatefulSet",
    "MemoryQoS",
    "PersistentVolumeClaimUnusedSinceTime",
    "PodCertificateRequest",
    "PodLevelResourcesFixDefaulting",
    "PodLevelResourcesFixKubeletQOSClass",
    "PodsAPI",
    "SELinuxMount",
    "StorageCapacityScoring",
    "StorageVersionAPI",
    "StorageVersionMigrator",
    "UnknownVersionInteroperabilityProxy",
    "VolumeLimitScaling",
    "WatchListCompression",
    "WebhookRoundTripLoadBalancing",
    "WorkloadWithJob",
];

const WATCH_CACHE: &str = "the store itself is the watch cache";

/// Gates that can have either value because nothing that a client relies on depends on them, each with the reason.
const IGNORED: &[(&str, &str)] = &[
    ("ConcurrentWatchObjectDecode", WATCH_CACHE),
    ("DetectCacheInconsistency", WATCH_CACHE),
    ("EtcdRangeStream", "etcd is always listed in pages"),
    ("ListFromCacheSnapshot", WATCH_CACHE),
    // Talos turns it on.
    ("LocalStorageCapacityIsolationFSQuotaMonitoring", "volumes are measured without quotas"),
    ("NFTablesNetlink", "the proxy has its own way to read its rules"),
    ("NativeHistograms", "histograms have only classic buckets"),
    ("NodeControllerLeaseCircuitBreaker", "a node's Lease is always read again before the node is marked"),
    ("SizeBasedListCostEstimate", WATCH_CACHE),
];

/// A gate as one release has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    pub name: &'static str,
    /// `alpha`, `beta`, `ga` or `deprecated`.
    pub stage: &'static str,
    pub default: bool,
    pub locked: bool,
}

struct Gate {
    name: &'static str,
    /// Separated by commas.
    needs: &'static str,
    /// Its indented lines.
    history: &'static str,
}

impl Gate {
    /// `None` if the gate is newer than the release.
    fn at(&self, release: Release) -> Option<Feature> {
        self.history.lines().rev().find_map(|line| {
            let mut words = line.split_whitespace();
            words.next().and_then(Release::parse).filter(|since| *since <= release)?;
            let (stage, default) = (words.next()?, words.next()? == "on");
            Some(Feature { name: self.name, stage, default, locked: words.next() == Some("locked") })
        })
    }
}

static GATES: LazyLock<Vec<Gate>> = LazyLock::new(|| {
    let (mut gates, mut rest) = (Vec::new(), TABLE);
    while let Some((header, body)) = rest.split_once('\n') {
        let lines = body.split_inclusive('\n').take_while(|line| line.starts_with(' '));
        let (history, next) = body.split_at(lines.map(str::len).sum());
        let (name, needs) = header.split_once(" needs=").unwrap_or((header, ""));
        gates.push(Gate { name, needs, history });
        rest = next;
    }
    gates
});

fn position(name: &str) -> Option<usize> {
    GATES.binary_search_by(|gate| gate.name.cmp(name)).ok()
}

/// Whether this program has a gate of that name.
pub fn exists(name: &str) -> bool {
    position(name).is_some()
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
    #[error("cannot set feature gate {0} to true, feature is PreAlpha at emulated version {1}")]
    TooNew(&'static str, Release),
    #[error("cannot set feature gate {0} to {1}, feature is locked to {2}")]
    Locked(&'static str, bool, bool),
    #[error("feature gate {0}={1} is not supported: it is always {2} in Corten")]
    Unsupported(String, bool, bool),
    #[error("{0} is enabled, but depends on features that are disabled: [{1}]")]
    Dependencies(&'static str, String),
}

/// The release that a component behaves as, and the value of each gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gates {
    release: Release,
    /// In the order of the table.
    values: Box<[bool]>,
}

impl Default for Gates {
    fn default() -> Self {
        Self::emulating(Release::BINARY)
    }
}

impl Gates {
    /// The defaults of a release.
    pub fn emulating(release: Release) -> Self {
        let values = GATES.iter().map(|gate| gate.at(release).is_some_and(|feature| feature.default));
        Self { release, values: values.collect() }
    }

    /// This release's defaults, changed by `A=true,B=false`.
    ///
    /// # Errors
    /// The first gate that cannot have the given value.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::default().changed_by(text)
    }

    /// These gates, changed by `A=true,B=false`.
    ///
    /// # Errors
    /// The first gate that cannot have the given value.
    pub fn changed_by(mut self, text: &str) -> Result<Self, Error> {
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            // Gates may be given with their component, and `kube` is the only one.
            let pair = pair.strip_prefix("kube:").unwrap_or(pair);
            let (name, value) = pair.split_once('=').ok_or_else(|| Error::NoValue(pair.to_owned()))?;
            let (name, value) = (name.trim(), value.trim());
            let is_on = parse_bool(value).ok_or_else(|| Error::NoBool(name.to_owned(), value.to_owned()))?;
            self.set(name, is_on)?;
        }
        for (gate, _) in GATES.iter().zip(&self.values).filter(|(_, is_on)| **is_on) {
            let missing = Vec::from_iter(gate.needs.split_terminator(',').filter(|it| !self.enabled(it)));
            if !missing.is_empty() {
                return Err(Error::Dependencies(gate.name, missing.join(" ")));
            }
        }
        Ok(self)
    }

    fn set(&mut self, name: &str, is_on: bool) -> Result<(), Error> {
        match (name, is_on) {
            ("AllAlpha", false) => return Ok(()),
            // Most gates that these would change are not supported.
            ("AllAlpha" | "AllBeta", _) => return Err(Error::Unsupported(name.to_owned(), is_on, false)),
            _ => {}
        }
        let at = position(name).ok_or_else(|| Error::Unknown(name.to_owned()))?;
        let can_change = CHANGEABLE.contains(&name) || IGNORED.iter().any(|(other, _)| *other == name);
        match GATES[at].at(self.release) {
            None if is_on => return Err(Error::TooNew(GATES[at].name, self.release)),
            Some(feature) if feature.default != is_on && feature.locked => {
                return Err(Error::Locked(feature.name, is_on, feature.default));
            }
            Some(feature) if feature.default != is_on && !can_change => {
                return Err(Error::Unsupported(name.to_owned(), is_on, feature.default));
            }
            _ => self.values[at] = is_on,
        }
        Ok(())
    }

    /// Every gate on, whether or not Corten supports that. Upstream makes its published definitions so.
    pub fn all_on() -> Self {
        Self { release: Release::BINARY, values: vec![true; GATES.len()].into() }
    }

    /// Whether a feature is on. Unknown ones are off.
    pub fn enabled(&self, name: &str) -> bool {
        position(name).is_some_and(|at| self.values[at])
    }

    /// The emulated version.
    pub fn release(&self) -> Release {
        self.release
    }

    /// The gates of the emulated version, by name.
    pub fn features(&self) -> impl Iterator<Item = Feature> {
        GATES.iter().filter_map(|gate| gate.at(self.release))
    }

    /// The gates that were changed to no effect, each with the reason.
    pub fn ignored(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let defaults = Self::emulating(self.release);
        IGNORED.iter().copied().filter(move |(name, _)| self.enabled(name) != defaults.enabled(name))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_table() {
        let features = Vec::from_iter(Gates::default().features());
        assert_eq!(features.len(), TABLE.lines().filter(|line| !line.starts_with(' ')).count());
        assert!(features.is_sorted_by_key(|it| it.name));
        assert!(features.iter().all(|it| matches!(it.stage, "alpha" | "beta" | "ga" | "deprecated")));
        assert!(features.iter().filter(|it| it.stage == "alpha").all(|it| !it.default));
        for name in CHANGEABLE.iter().chain(IGNORED.iter().map(|(name, _)| name)) {
            assert!(features.iter().any(|it| it.name == *name && !it.locked), "{name}");
        }
    }

    #[test]
    fn emulation_has_the_defaults_that_the_older_release_had() {
        let facts = upstream::facts::Facts::read(upstream::SERVED.previous().unwrap()).unwrap();
        let (gates, mut compared) = (Gates::emulating(Release::OLDEST), 0);
        for (line, _) in upstream::facts::blocks(facts.text(upstream::facts::Subject::Gates)) {
            let words = Vec::from_iter(line.split(' '));
            if exists(words[0]) {
                assert_eq!(gates.enabled(words[0]), words[2] == "on", "{line}");
                compared += 1;
            }
        }
        assert!(compared > 200);
        assert!(!gates.enabled("HPAGeneration") && Gates::default().enabled("HPAGeneration"));
    }

    #[test]
    fn the_manual_lists_the_gates_that_can_be_set() {
        let page =
            std::fs::read_to_string(upstream::root().join("docs/compatibility/feature-gates.md")).unwrap();
        let section = page.split("\n## ").find(|it| it.starts_with("Gates that you can change")).unwrap();
        let mut listed = Vec::from_iter(section.split('`').filter(|word| exists(word)));
        let mut settable = [CHANGEABLE, &Vec::from_iter(IGNORED.iter().map(|(name, _)| *name))].concat();
        for names in [&mut listed, &mut settable] {
            names.sort_unstable();
            names.dedup();
        }
        assert_eq!(listed, settable);
    }

    #[test]
    fn the_gates_of_kueues_and_kinds_tests_are_accepted() {
        let gates = "DynamicResourceAllocation=true,DRAExtendedResource=true,DRAPartitionableDevices=true,\
                     DRAConsumableCapacity=true,DRADeviceTaintRules=true,JobManagedBy=true,MutatingAdmissionPolicy=true,\
                     GenericWorkload=true,WorkloadWithJob=true,KubeletInUserNamespace=true,ConcurrentWatchObjectDecode=false";
        assert!(Gates::parse(gates).unwrap().enabled("WorkloadWithJob"));
    }

    #[test]
    fn ignored_gates_are_accepted_and_named() {
        let text = "ListFromCacheSnapshot=false,DetectCacheInconsistency=true,HPAScaleToZero=false";
        let gates = Gates::parse(text).unwrap();
        assert_eq!(Vec::from_iter(gates.ignored()), [("ListFromCacheSnapshot", WATCH_CACHE)]);
    }

    #[test]
    fn changes() {
        let (new, old) = (Release::BINARY, Release::OLDEST);
        let table = [
            (new, "", Ok(true)),
            (old, "", Ok(false)),
            (old, "HPAScaleToZero=true", Ok(true)),
            (new, "HPAScaleToZero=false", Ok(false)),
            (new, "HPAScaleToZero=false,HPAScaleToZero=true", Ok(true)),
            (new, "kube:WatchList=true,kube:HPAScaleToZero=false", Ok(false)),
            (new, "WatchList=true, AllAlpha=false", Ok(true)),
            (old, "HPAGeneration=false", Ok(false)),
            (new, "HPAScaleToZero", Err("missing bool value for HPAScaleToZero")),
            (new, "Nonsense=true", Err("unrecognized feature gate: Nonsense")),
            (
                new,
                "NodeSwap=false",
                Err("cannot set feature gate NodeSwap to false, feature is locked to true"),
            ),
            (new, "NodeSwap=no", Err("invalid value of NodeSwap=no, err: strconv.ParseBool: parsing \"no\"")),
            (
                new,
                "QOSReserved=true",
                Err("feature gate QOSReserved=true is not supported: it is always false"),
            ),
            (new, "AllBeta=true", Err("feature gate AllBeta=true is not supported")),
            (old, "HPAGeneration=true", Err("feature is PreAlpha at emulated version 1.36")),
            (
                new,
                "ClusterTrustBundle=false",
                Err(
                    "ClusterTrustBundleProjection is enabled, but depends on features that are disabled: [ClusterTrustBundle]",
                ),
            ),
        ];
        for (release, text, expected) in table {
            match (Gates::emulating(release).changed_by(text), expected) {
                (Ok(gates), Ok(is_on)) => assert_eq!(gates.enabled("HPAScaleToZero"), is_on, "{text}"),
                (Err(error), Err(message)) => assert!(error.to_string().contains(message), "{text}: {error}"),
                (got, _) => panic!("{text}: {got:?}"),
            }
        }
    }

    #[test]
    fn every_gate_is_accepted_at_its_default_and_otherwise_changed_or_named() {
        for defaults in [Release::OLDEST, Release::BINARY].map(Gates::emulating) {
            for Feature { name, default, .. } in defaults.features() {
                assert_eq!(defaults.clone().changed_by(&format!("{name}={default}")).as_ref(), Ok(&defaults));
                match defaults.clone().changed_by(&format!("{name}={}", !default)) {
                    Ok(gates) => assert_eq!(gates.enabled(name), !default),
                    Err(error) => assert!(error.to_string().contains(name), "{error}"),
                }
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn the_last_value_counts_and_no_text_panics(values: Vec<bool>, noise in "[ ,=:a-zA-Z]{0,20}") {
            let text = String::from_iter(values.iter().map(|value| format!(" MemoryQoS = {value},")));
            prop_assert_eq!(Gates::parse(&text).unwrap().enabled("MemoryQoS"), *values.last().unwrap_or(&true));
            drop(Gates::parse(&format!("{text}{noise}")));
        }
    }
}
