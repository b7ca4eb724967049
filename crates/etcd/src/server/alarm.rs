//! The storage quota and the `NOSPACE` alarm.
//!
//! As in etcd, the first write that does not fit raises `NOSPACE`, and every member then refuses requests
//! that add data. Unlike in etcd, the alarm clears automatically once there is space, because compaction
//! alone frees it here.

use prost::Message as _;

use super::auth::Rules;
use super::grpc::Status;
use super::{Caller, Server, errors};
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use crate::settings::{ALARMS, SettingsChange};

impl Rules {
    /// Refuses all changes under a corruption alarm, and those that add data under `NOSPACE`.
    pub(super) fn refuse_by_alarm(&self, adds: bool) -> Result<(), Status> {
        if self.alarms.is_empty() {
            Ok(())
        } else if self.has_alarm(AlarmType::Corrupt) {
            Err(errors::CORRUPT)
        } else if adds && self.has_alarm(AlarmType::Nospace) {
            Err(errors::NO_SPACE)
        } else {
            Ok(())
        }
    }
}

impl Server {
    /// Raises the alarm if `bytes` more would exceed the quota.
    pub(super) async fn require_space(&self, bytes: u64) -> Result<(), Status> {
        let fits = |quota| bytes == 0 || self.store().size().saturating_add(bytes) < quota;
        if self.config().quota_bytes.is_none_or(fits) {
            return Ok(());
        }
        if !self.rules().has_alarm(AlarmType::Nospace) {
            tracing::warn!(
                "storage quota exceeded: writes that add data are refused until keys are deleted and compacted"
            );
            self.set_alarm(self.store().status().member_id, AlarmType::Nospace, true).await?;
        }
        Err(errors::NO_SPACE)
    }

    /// Clears this member's alarm whenever a compaction has freed space. Never returns.
    pub(super) async fn lift_alarms(&self) {
        let mut tidied = self.store().shared().tidied.subscribe();
        loop {
            let id = self.store().status().member_id;
            let raised = |alarm: &AlarmMember| alarm.member_id == id && alarm.alarm() == AlarmType::Nospace;
            // Require some headroom, so that the next write does not raise it again.
            let room = |quota: u64| self.store().size() < quota / 10 * 9;
            if self.config().quota_bytes.is_none_or(room) && self.rules().alarms.iter().any(raised) {
                match self.set_alarm(id, AlarmType::Nospace, false).await {
                    Ok(_) => tracing::info!("space is available again; NOSPACE alarm cleared"),
                    Err(error) => tracing::warn!(error = %error.text, "clearing an alarm failed"),
                }
            }
            if tidied.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Raises or clears an alarm. Returns whether its state changed.
    async fn set_alarm(&self, member_id: u64, kind: AlarmType, on: bool) -> Result<bool, Status> {
        let name = format!("{}/{member_id:016x}", kind.as_str_name());
        let key = [ALARMS, name.as_bytes()].concat().into();
        let alarm = AlarmMember { member_id, alarm: kind.into() }.encode_to_vec();
        let (with, without) = (Some(alarm.into()), None);
        let (from, to) = if on { (without, with) } else { (with, without) };
        let change = SettingsChange { expect: vec![(key, from)], changes: Vec::new() };
        let changes = change.expect.iter().map(|(key, _)| (key.clone(), to.clone())).collect();
        Ok(self.store().change_settings(SettingsChange { changes, ..change }).await?)
    }

    pub(super) async fn alarm(
        &self,
        caller: &Caller,
        request: AlarmRequest,
    ) -> Result<AlarmResponse, Status> {
        let rules = self.cluster_admin(caller).await?;
        let (member_id, kind) = (request.member_id, request.alarm());
        let alarms = match request.action() {
            AlarmAction::Get => {
                let mut alarms = rules.alarms.clone();
                alarms.retain(|alarm| kind == AlarmType::None || alarm.alarm() == kind);
                alarms
            }
            AlarmAction::Activate if kind == AlarmType::None => Vec::new(),
            AlarmAction::Activate => {
                self.set_alarm(member_id, kind, true).await?;
                vec![AlarmMember { member_id, alarm: kind.into() }]
            }
            AlarmAction::Deactivate => match self.set_alarm(member_id, kind, false).await? {
                true => vec![AlarmMember { member_id, alarm: kind.into() }],
                false => Vec::new(),
            },
        };
        Ok(AlarmResponse { header: self.header(), alarms })
    }
}
