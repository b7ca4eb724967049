//! Cluster membership, and a member's status.

use bytes::Bytes;
use prost::Message as _;

use crate::mvcc::View;
use crate::proto::etcdserverpb;

/// The prefix of the settings that hold the members, followed by the hexadecimal ID.
const MEMBER: &str = "member/";

pub(crate) fn member_key(id: u64) -> Bytes {
    format!("{MEMBER}{id:016x}").into()
}

/// The setting that records that a member was removed, and must not rejoin.
pub(crate) fn removed_key(id: u64) -> Bytes {
    format!("removed/{id:016x}").into()
}

/// Whether a setting is about membership.
pub(crate) fn is_key(key: &Bytes) -> bool {
    key.starts_with(MEMBER.as_bytes()) || key.starts_with(b"removed/")
}

/// The members of a cluster, sorted by ID.
pub(crate) fn of(view: &View) -> Vec<Member> {
    let settings = view.settings.range(MEMBER.as_bytes(), None);
    let members = settings.take_while(|(key, _)| key.starts_with(MEMBER.as_bytes()));
    members.filter_map(|(_, value)| Member::read(value)).collect()
}

/// One member, as etcd's `Member`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// Empty until the member has started for the first time.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// A learner replicates the log, but does not vote.
    pub is_learner: bool,
}

/// Whether the cluster has this member and no other.
pub(crate) fn is_alone(view: &View, id: u64) -> bool {
    let settings = view.settings.range(MEMBER.as_bytes(), None);
    let mut members = settings.map_while(|(key, _)| std::str::from_utf8(key).ok()?.strip_prefix(MEMBER));
    // Called on every read, so it avoids allocating a key.
    members.next().is_some_and(|key| u64::from_str_radix(key, 16) == Ok(id)) && members.next().is_none()
}

impl Member {
    /// Encodes the member for the settings.
    pub(crate) fn write(&self) -> Bytes {
        let member = etcdserverpb::Member {
            id: self.id,
            name: self.name.clone(),
            peer_ur_ls: self.peer_urls.clone(),
            client_ur_ls: self.client_urls.clone(),
            is_learner: self.is_learner,
        };
        member.encode_to_vec().into()
    }

    fn read(value: &Bytes) -> Option<Member> {
        let member = etcdserverpb::Member::decode(value.clone()).ok()?;
        Some(Member {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            is_learner: member.is_learner,
        })
    }

    /// Whether the member has published its name, which it does on its first start.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }
}

impl Default for Member {
    /// The member of a store that only its own process uses.
    fn default() -> Self {
        Member { id: 1, name: "default".into(), peer_urls: vec![], client_urls: vec![], is_learner: false }
    }
}

/// A member's status, as in etcd's `StatusResponse` and response headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    pub cluster_id: u64,
    pub member_id: u64,
    /// 0 while there is no leader.
    pub leader: u64,
    pub raft_term: u64,
    /// The index of the last log entry.
    pub raft_index: u64,
    /// The index of the last applied entry.
    pub raft_applied_index: u64,
    /// The member is the leader, and has applied everything that was acknowledged before its term.
    pub leads: bool,
    pub is_learner: bool,
}

/// A membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    Add {
        peer_urls: Vec<String>,
        is_learner: bool,
    },
    Remove(u64),
    Update {
        id: u64,
        peer_urls: Vec<String>,
    },
    /// Promotes a learner to a voter.
    Promote(u64),
}

/// Validates a member URL by upstream's rules, and returns it trimmed.
///
/// # Errors
/// Upstream's message for the invalid URL.
pub fn validate_member_url(text: &str) -> Result<String, String> {
    let text = text.trim();
    let rest =
        ["http://", "https://", "unix://", "unixs://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    let Some(rest) = rest else {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {text}"));
    };
    let (host, path) = rest.split_once('/').map_or((rest, None), |(host, path)| (host, Some(path)));
    if host.rsplit_once(':').is_none_or(|(_, port)| port.contains(']')) {
        return Err(format!("URL address does not have the form \"host:port\": {text}"));
    }
    match path {
        Some(_) => Err(format!("URL must not contain a path: {text}")),
        None => Ok(text.to_owned()),
    }
}
