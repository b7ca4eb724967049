//! Asks a driver for a volume's usage and condition.

use plugin_api::csi::volume_usage::Unit;
use plugin_api::csi::{NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse};

use super::driver::Capability;
use super::operations::{staging_path, text};
use super::request::Request;
use crate::context::Context;
use crate::volumes::stats::{Amounts, VolumeStats};

/// Fills in the measured fields; `None` if the driver does not report them.
pub async fn measure(context: &Context, request: &Request) -> Option<VolumeStats> {
    let csi = &context.csi;
    let driver =
        csi.drivers.get(&request.id.driver).filter(|driver| driver.can(Capability::GetVolumeStats))?;
    let message = NodeGetVolumeStatsRequest {
        volume_id: request.id.handle.clone(),
        volume_path: text(&csi.path(request)?),
        staging_target_path: staging_path(&csi.layout, &driver, request),
    };
    let reply = driver
        .call("NodeGetVolumeStats", message, |mut client, it| async move {
            client.node_get_volume_stats(it).await
        })
        .await
        .inspect_err(|error| tracing::debug!(volume = request.target.name, "NodeGetVolumeStats: {error}"));
    Some(from_reply(&reply.ok()?, driver.can(Capability::VolumeCondition)))
}

fn from_reply(reply: &NodeGetVolumeStatsResponse, has_condition: bool) -> VolumeStats {
    let amounts = |unit: Unit| {
        let usage = reply.usage.iter().find(|usage| usage.unit() == unit)?;
        let [total, used, available] =
            [usage.total, usage.used, usage.available].map(|it| it.try_into().ok());
        Some(Amounts { total: total?, used: used?, available: available? })
    };
    VolumeStats {
        bytes: amounts(Unit::Bytes),
        inodes: amounts(Unit::Inodes),
        is_abnormal: reply.volume_condition.as_ref().filter(|_| has_condition).map(|it| it.abnormal),
        ..VolumeStats::default()
    }
}

#[cfg(test)]
mod tests {
    use plugin_api::csi::VolumeUsage;

    use super::*;

    #[test]
    fn negative_amounts_and_unknown_units_are_dropped() {
        let usage = |unit: i32, used: i64| VolumeUsage { unit, total: 10, used, available: 7 };
        let usage = vec![usage(99, 1), usage(Unit::Inodes as i32, -1), usage(Unit::Bytes as i32, 3)];
        let stats = from_reply(&NodeGetVolumeStatsResponse { usage, volume_condition: None }, true);
        assert_eq!(stats.bytes, Some(Amounts { total: 10, used: 3, available: 7 }));
        assert_eq!((stats.inodes, stats.is_abnormal), (None, None));
    }
}
