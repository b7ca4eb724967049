//! A snapshot of the users, roles and alarms in the store's settings.

use std::collections::BTreeMap;

use bytes::Bytes;
use ordered::{CollectOrdered, StableSort};
use prost::Message as _;

use crate::kv::KeyRange;
use crate::mvcc::tree::Tree;
use crate::proto::authpb::{Permission, Role, User, permission::Type};
use crate::proto::etcdserverpb::{AlarmMember, AlarmType, AuthStatusResponse};
use crate::server::errors;
use crate::server::grpc::Status;
use crate::settings::{ALARMS, AUTH, ROLES, USERS};

pub const ROOT: &str = "root";

/// An authenticated client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub user: String,
    /// The auth revision of its token. An outdated one is refused, and the client authenticates again.
    pub revision: u64,
}

/// One state of the users, roles and alarms.
#[derive(Default)]
pub struct Rules {
    settings: Tree<Bytes>,
    /// The stored value of [`AUTH`].
    pub state: Option<Bytes>,
    pub enabled: bool,
    pub revision: u64,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Role>,
    grants: BTreeMap<String, Grants>,
    pub alarms: Vec<AlarmMember>,
}

/// The combined permissions of a user's roles.
#[derive(Default)]
struct Grants {
    read: Ranges,
    write: Ranges,
}

impl Rules {
    pub(crate) fn new(settings: &Tree<Bytes>) -> Self {
        let state = settings.get(AUTH).cloned();
        let AuthStatusResponse { enabled, auth_revision, .. } = state
            .as_ref()
            .and_then(|state| AuthStatusResponse::decode(state.clone()).ok())
            .unwrap_or(AuthStatusResponse { auth_revision: 1, ..Default::default() });
        let roles: BTreeMap<String, Role> = named(settings, ROLES).collect_map();
        let users: BTreeMap<String, User> = named(settings, USERS).collect_map();
        let grants = users.iter().map(|(name, user)| (name.clone(), Grants::new(user, &roles))).collect_map();
        let alarms = named(settings, ALARMS).map(|(_, alarm)| alarm).collect();
        let settings = settings.clone();
        Rules { settings, state, enabled, revision: auth_revision, users, roles, grants, alarms }
    }

    pub(super) fn settings(&self) -> &Tree<Bytes> {
        &self.settings
    }

    /// Whether the rules were built from these settings.
    pub(crate) fn are_of(&self, settings: &Tree<Bytes>) -> bool {
        self.settings.is(settings)
    }

    pub fn has_alarm(&self, kind: AlarmType) -> bool {
        self.alarms.iter().any(|alarm| alarm.alarm() == kind)
    }

    fn is_root(&self, user: &str) -> Option<bool> {
        self.users.get(user).map(|user| user.roles.iter().any(|role| role == ROOT))
    }

    /// Requires the role `root`.
    pub fn admin(&self, who: Option<&Identity>) -> Result<(), Status> {
        if !self.enabled {
            return Ok(());
        }
        let who = who.filter(|who| !who.user.is_empty()).ok_or(errors::USER_EMPTY)?;
        match self.is_root(&who.user) {
            Some(true) => Ok(()),
            Some(false) => Err(errors::PERMISSION_DENIED),
            None => Err(errors::USER_NOT_FOUND),
        }
    }

    pub fn may_read(&self, who: Option<&Identity>, keys: &KeyRange) -> Result<(), Status> {
        self.may(who, keys, |grants| &grants.read)
    }

    pub fn may_write(&self, who: Option<&Identity>, keys: &KeyRange) -> Result<(), Status> {
        self.may(who, keys, |grants| &grants.write)
    }

    fn may(
        &self,
        who: Option<&Identity>,
        keys: &KeyRange,
        kind: fn(&Grants) -> &Ranges,
    ) -> Result<(), Status> {
        if !self.enabled {
            return Ok(());
        }
        let who = who.ok_or(errors::USER_EMPTY)?;
        if who.revision < self.revision {
            return Err(errors::AUTH_OLD_REVISION);
        }
        let granted = self.grants.get(&who.user).is_some_and(|grants| kind(grants).contains(keys));
        if granted || self.is_root(&who.user) == Some(true) { Ok(()) } else { Err(errors::PERMISSION_DENIED) }
    }
}

/// Decodes the settings under a prefix, keyed by the rest of their names.
fn named<M: prost::Message + Default>(
    settings: &Tree<Bytes>,
    prefix: &'static [u8],
) -> impl Iterator<Item = (String, M)> {
    settings
        .range(prefix, None)
        .map_while(|(key, value)| Some((key.strip_prefix(prefix)?, value)))
        .filter_map(|(name, value)| {
            Some((String::from_utf8(name.to_vec()).ok()?, M::decode(value.clone()).ok()?))
        })
}

impl Grants {
    fn new(user: &User, roles: &BTreeMap<String, Role>) -> Self {
        let permissions =
            user.roles.iter().filter_map(|role| roles.get(role)).flat_map(|role| &role.key_permission);
        let of = |kind: Type| {
            let counts = |permission: &&Permission| {
                permission.perm_type() == kind || permission.perm_type() == Type::Readwrite
            };
            permissions.clone().filter(counts).map(|p| range(&p.key, &p.range_end)).collect()
        };
        Grants { read: of(Type::Read), write: of(Type::Write) }
    }
}

/// Converts etcd's key and range end. An empty end means the key alone, and a zero byte means no upper bound.
pub fn range(key: &Bytes, range_end: &Bytes) -> KeyRange {
    match range_end.as_ref() {
        [] => KeyRange::key(key.clone()),
        [0] => KeyRange::from(key.clone()),
        _ => KeyRange::new(key.clone(), range_end.clone()),
    }
}

/// Sorted key ranges, with adjacent and overlapping ones merged.
#[derive(Debug, Default)]
struct Ranges(Vec<KeyRange>);

impl FromIterator<KeyRange> for Ranges {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let mut all: Vec<KeyRange> = ranges.into_iter().collect();
        all.stable_sort();
        let mut joined: Vec<KeyRange> = Vec::new();
        for range in all {
            match joined.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| *end >= range.start) => {
                    last.end = match (last.end.take(), range.end) {
                        (Some(a), Some(b)) => Some(a.max(b)),
                        _ => None,
                    };
                }
                _ => joined.push(range),
            }
        }
        Ranges(joined)
    }
}

impl Ranges {
    fn contains(&self, keys: &KeyRange) -> bool {
        let at = self.0.partition_point(|range| range.start <= keys.start);
        let around = at.checked_sub(1).and_then(|at| self.0.get(at));
        around.is_some_and(|range| match (&range.end, &keys.end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(outer), Some(inner)) => inner <= outer,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_add_up() {
        let range = |text: &str| match text.split_once("..") {
            None => KeyRange::key(text.to_owned()),
            Some((start, "")) => KeyRange::from(start.to_owned()),
            Some((start, end)) => KeyRange::new(start.to_owned(), end.to_owned()),
        };
        let check = |granted: &[&str], inside: &[&str], outside: &[&str]| {
            let granted: Ranges = granted.iter().copied().map(range).collect();
            inside.iter().for_each(|keys| assert!(granted.contains(&range(keys)), "{granted:?} {keys}"));
            outside.iter().for_each(|keys| assert!(!granted.contains(&range(keys)), "{granted:?} {keys}"));
        };
        check(&[], &[], &["a", "a..b", "a.."]);
        check(&["b"], &["b"], &["a", "c", "b..c", "b.."]);
        check(&["b..d", "d..f", "x"], &["b", "c..e", "b..f", "x"], &["f", "a..c", "e..g", "c.."]);
        check(&["b..f", "c..d", "m.."], &["e", "b..f", "m..", "n..z", "z.."], &["f", "f..n", "a.."]);
    }
}
