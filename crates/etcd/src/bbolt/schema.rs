//! etcd's buckets and their encodings, from upstream's packages `storage/schema`, `mvcc` and `lease`. The
//! schema is that of version 3.5, which later versions also read.

use crate::kv::KeyValue;
use crate::member::Member;
use crate::proto::mvccpb;

pub(crate) const KEY: &str = "key";
pub(crate) const META: &str = "meta";
pub(crate) const LEASE: &str = "lease";
pub(crate) const ALARM: &str = "alarm";
pub(crate) const CLUSTER: &str = "cluster";
pub(crate) const MEMBERS: &str = "members";
pub(crate) const MEMBERS_REMOVED: &str = "members_removed";
pub(crate) const AUTH: &str = "auth";
pub(crate) const AUTH_USERS: &str = "authUsers";
pub(crate) const AUTH_ROLES: &str = "authRoles";
/// The nodes of the v2 API, encoded as in the store's settings. Upstream stores its own elsewhere, outside v3
/// backups, and ignores buckets that it does not know.
pub(crate) const V2: &str = "corten_v2";

/// Keys in [`META`]: the scheduled and the finished compaction.
pub(crate) const SCHEDULED_COMPACTION: &str = "scheduledCompactRev";
pub(crate) const FINISHED_COMPACTION: &str = "finishedCompactRev";
pub(crate) const CONSISTENT_INDEX: &str = "consistent_index";
pub(crate) const TERM: &str = "term";
pub(crate) const CONF_STATE: &str = "confState";
/// The storage version, since 3.6.
pub(crate) const STORAGE_VERSION: &str = "storageVersion";

/// In [`AUTH`].
pub(crate) const AUTH_ENABLED: &str = "authEnabled";
pub(crate) const AUTH_REVISION: &str = "authRevision";

/// In [`CLUSTER`].
pub(crate) const CLUSTER_VERSION: &str = "clusterVersion";

/// A change's position in the history: the key of an entry in [`KEY`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision {
    pub main: i64,
    /// The index of the change within its revision.
    pub sub: i64,
    pub deletion: bool,
}

impl Revision {
    pub(crate) fn write(self, into: &mut Vec<u8>) {
        into.clear();
        into.extend(self.main.to_be_bytes());
        into.push(b'_');
        into.extend(self.sub.to_be_bytes());
        if self.deletion {
            into.push(b't');
        }
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<Revision> {
        let (main, rest) = bytes.split_first_chunk()?;
        let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let deletion = match mark {
            [] => false,
            b"t" => true,
            _ => return None,
        };
        let revision = Revision { main: i64::from_be_bytes(*main), sub: i64::from_be_bytes(*sub), deletion };
        (revision.main >= 0 && revision.sub >= 0).then_some(revision)
    }
}

/// The value of an entry in [`KEY`].
pub(crate) fn key_value(kv: &KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key.clone(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value.clone(),
        lease: kv.lease,
    }
}

/// The value of an entry in [`LEASE`]; its key is the id.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The remaining TTL at the last checkpoint, or 0 if there was none.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// The value of an entry in [`MEMBERS`]; its key is the id in hexadecimal digits.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoredMember {
    pub id: u64,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
}

impl From<&Member> for StoredMember {
    fn from(member: &Member) -> Self {
        StoredMember {
            id: member.id,
            peer_urls: Some(member.peer_urls.clone()),
            is_learner: member.is_learner,
            name: member.name.clone(),
            client_urls: member.client_urls.clone(),
        }
    }
}

impl From<StoredMember> for Member {
    fn from(stored: StoredMember) -> Self {
        Member {
            id: stored.id,
            name: stored.name,
            peer_urls: stored.peer_urls.unwrap_or_default(),
            client_urls: stored.client_urls,
            is_learner: stored.is_learner,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_come_back_in_order() {
        let revision = |main, sub, deletion| Revision { main, sub, deletion };
        let all = [
            revision(1, 0, false),
            revision(1, 300, true),
            revision(256, 0, false),
            revision(i64::MAX, 1, true),
        ];
        let written = all.map(|revision| {
            let mut bytes = Vec::new();
            revision.write(&mut bytes);
            assert_eq!(Revision::read(&bytes), Some(revision));
            assert_eq!(Revision::read(&bytes[1..]), None);
            bytes
        });
        assert!(written.is_sorted());
        for wrong in [&b"\xff0000000_00000000"[..], b"00000000-00000000", b"00000000_00000000x", b""] {
            assert_eq!(Revision::read(wrong), None, "{wrong:?}");
        }
    }
}
