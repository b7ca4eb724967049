//! Eviction settings, in the syntax of upstream's flags and `KubeletConfiguration`.

use std::collections::BTreeMap;
use std::time::Duration;

use apimachinery::quantity::Quantity;

/// An eviction signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    Memory,
    /// The memory allocatable to all pods together.
    PodsMemory,
    /// The file system of the kubelet's directory.
    NodeBytes,
    NodeInodes,
    /// The file system of images and writable layers.
    ImageBytes,
    ImageInodes,
    Pids,
}

impl Signal {
    /// Returns `None` for the `containerfs` signals, which upstream also accepts and overrides.
    fn parse(name: &str) -> Result<Option<Signal>, String> {
        Ok(Some(match name {
            "memory.available" => Signal::Memory,
            "allocatableMemory.available" => Signal::PodsMemory,
            "nodefs.available" => Signal::NodeBytes,
            "nodefs.inodesFree" => Signal::NodeInodes,
            "imagefs.available" => Signal::ImageBytes,
            "imagefs.inodesFree" => Signal::ImageInodes,
            "pid.available" => Signal::Pids,
            "containerfs.available" | "containerfs.inodesFree" => return Ok(None),
            other => return Err(format!("unsupported eviction signal {other:?}")),
        }))
    }

    /// The name in the configuration and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Signal::Memory => "memory.available",
            Signal::PodsMemory => "allocatableMemory.available",
            Signal::NodeBytes => "nodefs.available",
            Signal::NodeInodes => "nodefs.inodesFree",
            Signal::ImageBytes => "imagefs.available",
            Signal::ImageInodes => "imagefs.inodesFree",
            Signal::Pids => "pid.available",
        }
    }

    /// The resource name used in messages and pod requests.
    pub fn resource(self) -> &'static str {
        match self {
            Signal::Memory | Signal::PodsMemory => "memory",
            Signal::NodeBytes | Signal::ImageBytes => "ephemeral-storage",
            Signal::NodeInodes | Signal::ImageInodes => "inodes",
            Signal::Pids => "pids",
        }
    }

    pub fn is_memory(self) -> bool {
        matches!(self, Signal::Memory | Signal::PodsMemory)
    }

    pub fn is_disk(self) -> bool {
        !self.is_memory() && self != Signal::Pids
    }

    pub fn is_of_images(self) -> bool {
        matches!(self, Signal::ImageBytes | Signal::ImageInodes)
    }

    /// Whether the signal is measured in bytes rather than as a count.
    pub fn is_bytes(self) -> bool {
        self.is_memory() || matches!(self, Signal::NodeBytes | Signal::ImageBytes)
    }
}

/// The minimum that must stay available.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Threshold {
    Amount(u64),
    /// A fraction of the capacity, from 0 to 1.
    Share(f64),
    /// An amount or a fraction, whichever is less.
    Lesser(u64, f64),
}

impl Threshold {
    /// The threshold as an absolute amount, given `capacity`.
    pub fn of(self, capacity: u64) -> u64 {
        match self {
            Threshold::Amount(amount) => amount,
            Threshold::Share(share) => (capacity as f64 * share) as u64,
            Threshold::Lesser(amount, share) => amount.min(Threshold::Share(share).of(capacity)),
        }
    }

    /// Parses `100Mi` or `10%`.
    fn parse(text: &str) -> Result<Threshold, String> {
        let invalid = || format!("invalid eviction threshold {text:?}: must be a quantity or a percentage");
        if let Some(percent) = text.strip_suffix('%') {
            let share = percent.parse::<f64>().map_err(|_| invalid())? / 100.0;
            return if (0.0..=1.0).contains(&share) { Ok(Threshold::Share(share)) } else { Err(invalid()) };
        }
        let quantity = Quantity::parse(text).map_err(|_| invalid())?;
        u64::try_from(quantity.value()).map(Threshold::Amount).map_err(|_| invalid())
    }
}

/// Unparsed values by signal name.
pub type SignalValues = BTreeMap<String, String>;

/// Eviction settings. The defaults are upstream's.
#[derive(Debug, Clone, PartialEq)]
pub struct Eviction {
    /// Below these thresholds, pods are evicted at once.
    pub hard: BTreeMap<Signal, Threshold>,
    /// Below these thresholds, pods are evicted after `soft_grace`.
    pub soft: BTreeMap<Signal, Threshold>,
    pub soft_grace: BTreeMap<Signal, Duration>,
    /// Once eviction has begun, it continues until this much more than the threshold is available.
    pub minimum_reclaim: BTreeMap<Signal, Threshold>,
    /// The maximum grace period in seconds of a pod evicted for a soft threshold.
    pub max_pod_grace: i64,
    /// How long a pressure condition stays set after its cause has ended.
    pub transition: Duration,
    /// The interval between checks.
    pub period: Duration,
    /// Evicts no pod while all pods together use less than is missing, because other processes then cause the
    /// shortage.
    pub only_if_it_helps: bool,
}

impl Default for Eviction {
    fn default() -> Eviction {
        Eviction {
            hard: ordered::btree_map([
                (Signal::Memory, Threshold::Amount(100 << 20)),
                (Signal::NodeBytes, Threshold::Share(0.10)),
                (Signal::NodeInodes, Threshold::Share(0.05)),
                (Signal::ImageBytes, Threshold::Share(0.15)),
                (Signal::ImageInodes, Threshold::Share(0.05)),
            ]),
            soft: BTreeMap::new(),
            soft_grace: BTreeMap::new(),
            minimum_reclaim: BTreeMap::new(),
            max_pod_grace: 0,
            transition: Duration::from_secs(300),
            period: Duration::from_secs(10),
            only_if_it_helps: false,
        }
    }
}

impl Eviction {
    /// Sets hard thresholds. Signals that are not named keep theirs.
    pub fn merge_hard(&mut self, given: &SignalValues) -> Result<(), String> {
        self.hard = thresholds(given, self.hard.clone())?;
        Ok(())
    }

    pub fn set_soft(&mut self, given: &SignalValues) -> Result<(), String> {
        self.soft = thresholds(given, BTreeMap::new())?;
        Ok(())
    }

    pub fn set_soft_grace(&mut self, given: &SignalValues) -> Result<(), String> {
        self.soft_grace = by_signal(given, |text| {
            let nanos = apimachinery::time::parse_duration(text).ok().and_then(|n| u64::try_from(n).ok());
            nanos.map(Duration::from_nanos).ok_or_else(|| format!("invalid eviction grace period {text:?}"))
        })?;
        Ok(())
    }

    pub fn set_minimum_reclaim(&mut self, given: &SignalValues) -> Result<(), String> {
        self.minimum_reclaim = by_signal(given, Threshold::parse)?;
        Ok(())
    }

    /// Validates the settings. Call it after both the configuration file and the flags have been applied.
    pub fn check(&self) -> Result<(), String> {
        match self.soft.keys().find(|signal| !self.soft_grace.contains_key(*signal)) {
            Some(signal) => {
                Err(format!("the soft eviction threshold for {} needs a grace period", signal.resource()))
            }
            None => Ok(()),
        }
    }

    /// The amount that the signal's hard threshold subtracts from Allocatable.
    pub fn hard_threshold(&self, signal: Signal, capacity: i64) -> i64 {
        self.hard.get(&signal).map_or(0, |threshold| threshold.of(capacity as u64) as i64)
    }
}

fn by_signal<T>(
    given: &SignalValues,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<BTreeMap<Signal, T>, String> {
    let mut out = BTreeMap::new();
    for (name, text) in given {
        let value = parse(text)?;
        if let Some(signal) = Signal::parse(name)? {
            out.insert(signal, value);
        }
    }
    Ok(out)
}

/// Merges `given` into `out`. `0%` and `100%` disable a signal.
fn thresholds(
    given: &SignalValues,
    mut out: BTreeMap<Signal, Threshold>,
) -> Result<BTreeMap<Signal, Threshold>, String> {
    let parse = |text: &str| -> Result<Option<Threshold>, String> {
        match Threshold::parse(text)? {
            Threshold::Amount(0) => Err(format!("the eviction threshold {text:?} must be positive")),
            threshold => Ok((!matches!(text, "0%" | "100%")).then_some(threshold)),
        }
    };
    for (signal, threshold) in by_signal(given, parse)? {
        match threshold {
            Some(threshold) => out.insert(signal, threshold),
            None => out.remove(&signal),
        };
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(name: &str, text: &str) -> SignalValues {
        SignalValues::from([(name.to_owned(), text.to_owned())])
    }

    #[test]
    fn thresholds_are_read() {
        // The amounts reserved out of 1,000 bytes of memory and of disk.
        for (name, text, expect) in [
            ("memory.available", "1Gi", Some((1 << 30, 100))),
            ("nodefs.available", "5%", Some((100 << 20, 50))),
            ("nodefs.available", "0%", Some((100 << 20, 0))),
            ("nodefs.available", "100%", Some((100 << 20, 0))),
            ("containerfs.available", "5%", Some((100 << 20, 100))),
            ("odd", "1", None),
            ("memory.available", "x", None),
            ("memory.available", "0", None),
            ("memory.available", "-1", None),
            ("memory.available", "200%", None),
        ] {
            let mut all = Eviction::default();
            let set = all.merge_hard(&one(name, text)).ok();
            let held =
                (all.hard_threshold(Signal::Memory, 1000), all.hard_threshold(Signal::NodeBytes, 1000));
            assert_eq!(set.map(|()| held), expect, "{name} {text}");
        }
    }

    #[test]
    fn a_small_disk_is_not_always_short() {
        let threshold = Threshold::Lesser(500, 0.25);
        assert_eq!((threshold.of(400), threshold.of(100_000)), (100, 500));
    }

    #[test]
    fn a_soft_threshold_needs_a_grace_period() {
        let mut all = Eviction::default();
        all.set_soft(&one("pid.available", "10%")).expect("a threshold");
        assert!(all.check().is_err());
        assert!(all.set_soft_grace(&one("pid.available", "-1s")).is_err());
        all.set_soft_grace(&one("pid.available", "1m30s")).expect("a period");
        assert_eq!((all.check(), all.soft_grace[&Signal::Pids]), (Ok(()), Duration::from_secs(90)));
    }
}
