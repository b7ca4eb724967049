//! The eviction flags of the kubelet, `up` and `join`. Each replaces the same setting from a configuration
//! file or an earlier start.

use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::flag_values::duration;

#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EvictionFlags {
    /// Evict pods immediately below these thresholds; 0% disables one. Omitted signals keep their threshold
    /// under `up` and `join`, and have none under `kubelet` [default: memory by the machine's size, and on
    /// each disk 500Mi or 10% of the space and 10000 or 5% of the inodes, whichever is less; `kubelet`
    /// has memory.available<100Mi, nodefs.available<10%, imagefs.available<15% and 5% of the inodes]
    #[arg(long, value_name = "THRESHOLDS")]
    pub eviction_hard: Option<String>,
    /// Evict pods after a grace period below these thresholds: memory.available<500Mi
    #[arg(long, value_name = "THRESHOLDS")]
    pub eviction_soft: Option<String>,
    /// The grace period of each soft threshold: memory.available=1m30s
    #[arg(long, value_name = "SIGNAL=TIME")]
    pub eviction_soft_grace_period: Option<String>,
    /// The maximum termination grace period of a pod that is evicted for a soft threshold
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub eviction_max_pod_grace_period: Option<i32>,
    /// How much to reclaim beyond a threshold before eviction stops: nodefs.available=1Gi
    #[arg(long, value_name = "SIGNAL=AMOUNT")]
    pub eviction_minimum_reclaim: Option<String>,
    /// How long a pressure condition stays after its cause has gone [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub eviction_pressure_transition_period: Option<Duration>,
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
}
