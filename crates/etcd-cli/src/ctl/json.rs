//! The `json` output format, as Go encodes upstream's structs: the field names and order of the `.proto`
//! files, empty fields omitted, and numbers unquoted.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use etcd::proto::etcdserverpb::response_op::Response as Op;
use etcd::proto::etcdserverpb::*;
use etcd::proto::{authpb, mvccpb};

pub(super) trait Json {
    /// Whether the value is omitted from an object.
    fn is_empty(&self) -> bool;
    fn write(&self, out: &mut String);
}

pub(super) fn to_string(value: &dyn Json) -> String {
    let mut out = String::new();
    value.write(&mut out);
    out
}

/// An object under construction.
pub(super) struct Object<'a> {
    out: &'a mut String,
    first: bool,
}

impl<'a> Object<'a> {
    pub(super) fn new(out: &'a mut String) -> Self {
        out.push('{');
        Object { out, first: true }
    }

    pub(super) fn always(&mut self, name: &str, value: &dyn Json) -> &mut Self {
        if !std::mem::take(&mut self.first) {
            self.out.push(',');
        }
        text(name, self.out);
        self.out.push(':');
        value.write(self.out);
        self
    }

    pub(super) fn field(&mut self, name: &str, value: &dyn Json) -> &mut Self {
        if value.is_empty() { self } else { self.always(name, value) }
    }

    pub(super) fn end(&mut self) {
        self.out.push('}');
    }
}

/// Writes a string with Go's HTML-safe escaping.
fn text(value: &str, out: &mut String) {
    out.push('"');
    for c in value.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\x08' => out.push_str("\\b"),
            '\x0c' => out.push_str("\\f"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..=' ' if c != ' ' => {
                out.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            c => out.push(c),
        }
    }
    out.push('"');
}

macro_rules! numbers {
    ($($type:ty)*) => {$(
        impl Json for $type {
            fn is_empty(&self) -> bool {
                *self == 0
            }

            fn write(&self, out: &mut String) {
                out.push_str(&self.to_string());
            }
        }
    )*};
}

numbers!(i32 i64 u32 u64);

impl Json for bool {
    fn is_empty(&self) -> bool {
        !self
    }

    fn write(&self, out: &mut String) {
        out.push_str(if *self { "true" } else { "false" });
    }
}

impl Json for String {
    fn is_empty(&self) -> bool {
        String::is_empty(self)
    }

    fn write(&self, out: &mut String) {
        text(self, out);
    }
}

impl Json for Bytes {
    fn is_empty(&self) -> bool {
        Bytes::is_empty(self)
    }

    fn write(&self, out: &mut String) {
        out.push('"');
        STANDARD.encode_string(self, out);
        out.push('"');
    }
}

impl<T: Json> Json for Vec<T> {
    fn is_empty(&self) -> bool {
        Vec::is_empty(self)
    }

    fn write(&self, out: &mut String) {
        out.push('[');
        for (at, item) in self.iter().enumerate() {
            if at > 0 {
                out.push(',');
            }
            item.write(out);
        }
        out.push(']');
    }
}

impl<T: Json> Json for Option<T> {
    fn is_empty(&self) -> bool {
        self.is_none()
    }

    fn write(&self, out: &mut String) {
        match self {
            Some(value) => value.write(out),
            None => out.push_str("null"),
        }
    }
}

macro_rules! messages {
    ($($type:ty { $($name:literal: $field:ident),* })*) => {$(
        impl Json for $type {
            fn is_empty(&self) -> bool {
                false
            }

            fn write(&self, out: &mut String) {
                Object::new(out)$(.field($name, &self.$field))*.end();
            }
        }
    )*};
}

messages! {
    ResponseHeader { "cluster_id": cluster_id, "member_id": member_id, "revision": revision, "raft_term": raft_term }
    mvccpb::KeyValue {
        "key": key, "create_revision": create_revision, "mod_revision": mod_revision, "version": version,
        "value": value, "lease": lease
    }
    mvccpb::Event { "type": r#type, "kv": kv, "prev_kv": prev_kv }
    authpb::Permission { "permType": perm_type, "key": key, "range_end": range_end }
    RangeResponse { "header": header, "kvs": kvs, "more": more, "count": count }
    PutResponse { "header": header, "prev_kv": prev_kv }
    DeleteRangeResponse { "header": header, "deleted": deleted, "prev_kvs": prev_kvs }
    TxnResponse { "header": header, "succeeded": succeeded, "responses": responses }
    LeaseRevokeResponse { "header": header }
    Member {
        "ID": id, "name": name, "peerURLs": peer_ur_ls, "clientURLs": client_ur_ls, "isLearner": is_learner
    }
    MemberAddResponse { "header": header, "member": member, "members": members }
    MemberRemoveResponse { "header": header, "members": members }
    MemberUpdateResponse { "header": header, "members": members }
    MemberPromoteResponse { "header": header, "members": members }
    MemberListResponse { "header": header, "members": members }
    AlarmMember { "memberID": member_id, "alarm": alarm }
    AlarmResponse { "header": header, "alarms": alarms }
    DowngradeInfo { "enabled": enabled, "targetVersion": target_version }
    DowngradeResponse { "header": header, "version": version }
    StatusResponse {
        "header": header, "version": version, "dbSize": db_size, "leader": leader, "raftIndex": raft_index,
        "raftTerm": raft_term, "raftAppliedIndex": raft_applied_index, "errors": errors,
        "dbSizeInUse": db_size_in_use, "isLearner": is_learner, "storageVersion": storage_version,
        "dbSizeQuota": db_size_quota, "downgradeInfo": downgrade_info
    }
    HashKvResponse {
        "header": header, "hash": hash, "compact_revision": compact_revision, "hash_revision": hash_revision
    }
    MoveLeaderResponse { "header": header }
    AuthStatusResponse { "header": header, "enabled": enabled, "authRevision": auth_revision }
    AuthRoleAddResponse { "header": header }
    AuthRoleGetResponse { "header": header, "perm": perm }
    AuthRoleDeleteResponse { "header": header }
    AuthRoleListResponse { "header": header, "roles": roles }
    AuthRoleGrantPermissionResponse { "header": header }
    AuthRoleRevokePermissionResponse { "header": header }
    AuthUserAddResponse { "header": header }
    AuthUserGetResponse { "header": header, "roles": roles }
    AuthUserListResponse { "header": header, "users": users }
    AuthUserDeleteResponse { "header": header }
    AuthUserChangePasswordResponse { "header": header }
    AuthUserGrantRoleResponse { "header": header }
    AuthUserRevokeRoleResponse { "header": header }
}

impl Json for ResponseOp {
    fn is_empty(&self) -> bool {
        false
    }

    fn write(&self, out: &mut String) {
        out.push_str("{\"Response\":");
        let mut inner = Object::new(out);
        match &self.response {
            Some(Op::ResponseRange(response)) => inner.always("response_range", response),
            Some(Op::ResponsePut(response)) => inner.always("response_put", response),
            Some(Op::ResponseDeleteRange(response)) => inner.always("response_delete_range", response),
            Some(Op::ResponseTxn(response)) => inner.always("response_txn", response),
            None => &mut inner,
        }
        .end();
        out.push('}');
    }
}

/// For lease responses, whose header fields are inlined next to their other fields.
fn with_header(header: &Option<ResponseHeader>, out: &mut String, rest: impl FnOnce(&mut Object<'_>)) {
    let header = header.unwrap_or_default();
    let mut object = Object::new(out);
    object.field("cluster_id", &header.cluster_id).field("member_id", &header.member_id);
    object.field("revision", &header.revision).field("raft_term", &header.raft_term);
    rest(&mut object);
    object.end();
}

macro_rules! flat {
    ($($type:ty: $self:ident, $object:ident => $rest:expr;)*) => {$(
        impl Json for $type {
            fn is_empty(&self) -> bool {
                false
            }

            fn write(&self, out: &mut String) {
                let $self = self;
                with_header(&self.header, out, |$object| {
                    $rest;
                });
            }
        }
    )*};
}

flat! {
    LeaseGrantResponse: r, o => o.always("ID", &r.id).always("TTL", &r.ttl).always("Error", &r.error);
    LeaseKeepAliveResponse: r, o => o.always("ID", &r.id).always("TTL", &r.ttl);
    LeaseTimeToLiveResponse: r, o => {
        let keys = (!r.keys.is_empty()).then(|| r.keys.clone());
        o.always("id", &r.id).always("ttl", &r.ttl).always("granted-ttl", &r.granted_ttl).always("keys", &keys)
    };
    LeaseLeasesResponse: r, o => o.always("leases", &r.leases);
}

impl Json for LeaseStatus {
    fn is_empty(&self) -> bool {
        false
    }

    fn write(&self, out: &mut String) {
        Object::new(out).always("id", &self.id).end();
    }
}

impl Json for WatchResponse {
    fn is_empty(&self) -> bool {
        false
    }

    fn write(&self, out: &mut String) {
        Object::new(out)
            .always("Header", &self.header.unwrap_or_default())
            .always("Events", &self.events)
            .always("CompactRevision", &self.compact_revision)
            .always("Canceled", &self.canceled)
            .always("Created", &self.created)
            .end();
    }
}
