//! The `fields` output format: one line per field.

use etcd::proto::authpb::permission::Type;
use etcd::proto::etcdserverpb::response_op::Response as Op;
use etcd::proto::etcdserverpb::*;
use etcd::proto::mvccpb::{KeyValue, event::EventType};

use super::output::line;
use crate::go::quote;

pub(super) trait Fields {
    /// Returns `None` if upstream does not support this format for the message.
    fn fields(&self, out: &mut Vec<u8>) -> Option<()>;
}

pub(super) fn header(out: &mut Vec<u8>, header: &Option<ResponseHeader>) {
    let header = header.unwrap_or_default();
    line(out, &format!("\"ClusterID\" : {}", header.cluster_id));
    line(out, &format!("\"MemberID\" : {}", header.member_id));
    line(out, &format!("\"Revision\" : {}", header.revision));
    line(out, &format!("\"RaftTerm\" : {}", header.raft_term));
}

fn key_value(out: &mut Vec<u8>, prefix: &str, kv: &KeyValue) {
    line(out, &format!("\"{prefix}Key\" : {}", quote(&kv.key)));
    line(out, &format!("\"{prefix}CreateRevision\" : {}", kv.create_revision));
    line(out, &format!("\"{prefix}ModRevision\" : {}", kv.mod_revision));
    line(out, &format!("\"{prefix}Version\" : {}", kv.version));
    line(out, &format!("\"{prefix}Value\" : {}", quote(&kv.value)));
    line(out, &format!("\"{prefix}Lease\" : {}", kv.lease));
}

macro_rules! headers {
    ($($type:ty)*) => {$(
        impl Fields for $type {
            fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
                header(out, &self.header);
                Some(())
            }
        }
    )*};
}

headers! {
    LeaseRevokeResponse AuthRoleAddResponse AuthRoleDeleteResponse AuthRoleGrantPermissionResponse
    AuthRoleRevokePermissionResponse AuthUserAddResponse AuthUserChangePasswordResponse AuthUserGrantRoleResponse
    AuthUserRevokeRoleResponse AuthUserDeleteResponse
}

macro_rules! unsupported {
    ($($type:ty)*) => {$(
        impl Fields for $type {
            fn fields(&self, _: &mut Vec<u8>) -> Option<()> {
                None
            }
        }
    )*};
}

unsupported! {
    MemberAddResponse MemberRemoveResponse MemberUpdateResponse MemberPromoteResponse MoveLeaderResponse
    AuthStatusResponse AuthUserGetResponse AuthUserListResponse DowngradeResponse
}

impl Fields for RangeResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        self.kvs.iter().for_each(|kv| key_value(out, "", kv));
        line(out, &format!("\"More\" : {}", self.more));
        line(out, &format!("\"Count\" : {}", self.count));
        Some(())
    }
}

impl Fields for PutResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        self.prev_kv.iter().for_each(|kv| key_value(out, "Prev", kv));
        Some(())
    }
}

impl Fields for DeleteRangeResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        line(out, &format!("\"Deleted\" : {}", self.deleted));
        self.prev_kvs.iter().for_each(|kv| key_value(out, "Prev", kv));
        Some(())
    }
}

impl Fields for TxnResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        line(out, &format!("\"Succeeded\" : {}", self.succeeded));
        for op in &self.responses {
            match &op.response {
                Some(Op::ResponseRange(response)) => response.fields(out)?,
                Some(Op::ResponsePut(response)) => response.fields(out)?,
                Some(Op::ResponseDeleteRange(response)) => response.fields(out)?,
                Some(Op::ResponseTxn(response)) => response.fields(out)?,
                None => {}
            }
        }
        Some(())
    }
}

impl Fields for WatchResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        for event in &self.events {
            line(out, &format!("\"Type\" : {}", event.r#type().as_str_name()));
            event.prev_kv.iter().for_each(|kv| key_value(out, "Prev", kv));
            event.kv.iter().for_each(|kv| key_value(out, "", kv));
        }
        Some(())
    }
}

/// `PUT` or `DELETE`.
pub(super) fn event_type(kind: EventType) -> &'static str {
    kind.as_str_name()
}

impl Fields for LeaseGrantResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        line(out, &format!("\"ID\" : {}\n\"TTL\" : {}", self.id, self.ttl));
        Some(())
    }
}

impl Fields for LeaseKeepAliveResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        line(out, &format!("\"ID\" : {}\n\"TTL\" : {}", self.id, self.ttl));
        Some(())
    }
}

impl Fields for LeaseTimeToLiveResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        line(out, &format!("\"ID\" : {}\n\"TTL\" : {}", self.id, self.ttl));
        line(out, &format!("\"GrantedTTL\" : {}", self.granted_ttl));
        self.keys.iter().for_each(|key| line(out, &format!("\"Key\" : {}", quote(key))));
        Some(())
    }
}

impl Fields for LeaseLeasesResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        self.leases.iter().for_each(|lease| line(out, &format!("\"ID\" : {}", lease.id)));
        Some(())
    }
}

impl Fields for MemberListResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        for member in &self.members {
            line(out, &format!("\"ID\" : {}", member.id));
            line(out, &format!("\"Name\" : {}", quote(member.name.as_bytes())));
            member
                .peer_ur_ls
                .iter()
                .for_each(|url| line(out, &format!("\"PeerURL\" : {}", quote(url.as_bytes()))));
            let client = |url: &String| format!("\"ClientURL\" : {}", quote(url.as_bytes()));
            member.client_ur_ls.iter().for_each(|url| line(out, &client(url)));
            line(out, &format!("\"IsLearner\" : {}\n", member.is_learner));
        }
        Some(())
    }
}

impl Fields for AlarmResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        for alarm in &self.alarms {
            let kind = alarm.alarm().as_str_name();
            line(out, &format!("\"MemberID\" : {}\n\"AlarmType\" : {kind}\n", alarm.member_id));
        }
        Some(())
    }
}

impl Fields for AuthRoleGetResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        for permission in &self.perm {
            let kind = Type::try_from(permission.perm_type).unwrap_or_default().as_str_name();
            line(out, &format!("\"PermType\" :  {kind}"));
            line(out, &format!("\"Key\" : {}", quote(&permission.key)));
            line(out, &format!("\"RangeEnd\" : {}", quote(&permission.range_end)));
        }
        Some(())
    }
}

impl Fields for AuthRoleListResponse {
    fn fields(&self, out: &mut Vec<u8>) -> Option<()> {
        header(out, &self.header);
        let roles: String = self.roles.iter().map(|role| format!(" {}", quote(role.as_bytes()))).collect();
        line(out, &format!("\"Roles\" :{roles}"));
        Some(())
    }
}
