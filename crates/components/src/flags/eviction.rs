//! The eviction flags of the kubelet, `up` and `join`. Each replaces the same setting from a configuration
//! file or an earlier start.

use std::time::Duration;

use anyhow::{Context, Error, Result};
use clap::Args;
use kubelet::config::{Eviction, SignalValues};
use serde::{Deserialize, Serialize};

use super::duration;

#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EvictionFlags {
    /// Evict pods immediately below these thresholds; 0% disables one. Omitted signals keep their threshold
    /// under `up` and `join`, and have none under `kubelet` [default: memory by the machine's size, and on
    /// each disk 500Mi or 10% of the space and 10000 or 5% of the inodes, whichever is less; `kubelet`
    /// has memory.available<100Mi, nodefs.available<10%, imagefs.available<15% and 5% of the inodes]
    #[arg(long, value_name = "THRESHOLDS")]
    eviction_hard: Option<String>,
    /// Evict pods after a grace period below these thresholds: memory.available<500Mi
    #[arg(long, value_name = "THRESHOLDS")]
    eviction_soft: Option<String>,
    /// The grace period of each soft threshold: memory.available=1m30s
    #[arg(long, value_name = "SIGNAL=TIME")]
    eviction_soft_grace_period: Option<String>,
    /// The maximum termination grace period of a pod that is evicted for a soft threshold
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    eviction_max_pod_grace_period: Option<i32>,
    /// How much to reclaim beyond a threshold before eviction stops: nodefs.available=1Gi
    #[arg(long, value_name = "SIGNAL=AMOUNT")]
    eviction_minimum_reclaim: Option<String>,
    /// How long a pressure condition stays after its cause has gone [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    eviction_pressure_transition_period: Option<Duration>,
}

/// Parses a list such as `a<1,b<2`, where `between` is `<`.
fn statements(text: &str, between: char) -> Result<SignalValues> {
    let mut out = SignalValues::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (signal, value) =
            part.split_once(between).with_context(|| format!("{part:?}: expected SIGNAL{between}VALUE"))?;
        out.insert(signal.trim().to_owned(), value.trim().to_owned());
    }
    Ok(out)
}

impl EvictionFlags {
    /// These flags, with the unset ones taken from `kept`.
    pub fn or(self, kept: EvictionFlags) -> EvictionFlags {
        EvictionFlags {
            eviction_hard: self.eviction_hard.or(kept.eviction_hard),
            eviction_soft: self.eviction_soft.or(kept.eviction_soft),
            eviction_soft_grace_period: self.eviction_soft_grace_period.or(kept.eviction_soft_grace_period),
            eviction_max_pod_grace_period: self
                .eviction_max_pod_grace_period
                .or(kept.eviction_max_pod_grace_period),
            eviction_minimum_reclaim: self.eviction_minimum_reclaim.or(kept.eviction_minimum_reclaim),
            eviction_pressure_transition_period: self
                .eviction_pressure_transition_period
                .or(kept.eviction_pressure_transition_period),
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == EvictionFlags::default()
    }

    /// As in upstream's kubelet, `--eviction-hard` removes the hard thresholds that it omits.
    pub fn apply(&self, eviction: &mut Eviction) -> Result<()> {
        if self.eviction_hard.is_some() {
            eviction.hard.clear();
        }
        self.merge_into(eviction)
    }

    /// Like [`Self::apply`], but keeps the hard thresholds that are omitted.
    pub fn merge_into(&self, eviction: &mut Eviction) -> Result<()> {
        if let Some(text) = &self.eviction_hard {
            eviction.merge_hard(&statements(text, '<')?).map_err(Error::msg)?;
        }
        if let Some(text) = &self.eviction_soft {
            eviction.set_soft(&statements(text, '<')?).map_err(Error::msg)?;
        }
        if let Some(text) = &self.eviction_soft_grace_period {
            eviction.set_soft_grace(&statements(text, '=')?).map_err(Error::msg)?;
        }
        if let Some(text) = &self.eviction_minimum_reclaim {
            eviction.set_minimum_reclaim(&statements(text, '=')?).map_err(Error::msg)?;
        }
        eviction.max_pod_grace = self.eviction_max_pod_grace_period.map_or(eviction.max_pod_grace, i64::from);
        eviction.transition = self.eviction_pressure_transition_period.unwrap_or(eviction.transition);
        eviction.check().map_err(Error::msg)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use kubelet::config::{Signal, Threshold};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: EvictionFlags,
    }

    fn parse(line: &str) -> Result<Eviction> {
        let mut eviction = Eviction::default();
        let words = std::iter::once("kubelet").chain(line.split_whitespace());
        Line::try_parse_from(words).expect("flags").flags.apply(&mut eviction).map(|()| eviction)
    }

    #[test]
    fn flags_of_eviction() {
        assert_eq!(parse("").unwrap(), Eviction::default());
        assert!(parse("--eviction-hard=").expect("none").hard.is_empty());
        let got = parse(
            "--eviction-hard=memory.available<1Gi,pid.available<10 --eviction-soft=nodefs.available<2Gi \
             --eviction-soft-grace-period=nodefs.available=1m --eviction-max-pod-grace-period=20 \
             --eviction-minimum-reclaim=pid.available=5 --eviction-pressure-transition-period=30s",
        );
        let expect = Eviction {
            hard: [(Signal::Memory, Threshold::Amount(1 << 30)), (Signal::Pids, Threshold::Amount(10))]
                .into(),
            soft: [(Signal::NodeBytes, Threshold::Amount(2 << 30))].into(),
            soft_grace: [(Signal::NodeBytes, Duration::from_secs(60))].into(),
            minimum_reclaim: [(Signal::Pids, Threshold::Amount(5))].into(),
            max_pod_grace: 20,
            transition: Duration::from_secs(30),
            ..Eviction::default()
        };
        assert_eq!(got.unwrap(), expect);
        for bad in ["--eviction-hard=memory.available", "--eviction-soft=memory.available<1Gi"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
