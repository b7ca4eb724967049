//! Settings: cluster metadata such as members, alarms, users and roles. They are logged, replicated and
//! backed up like keys, but have no revisions, and cannot be watched.

use bytes::Bytes;

/// Whether authentication is enabled, and the auth revision: an encoded `AuthStatusResponse` without a
/// header. If absent, authentication is off.
pub const AUTH: &[u8] = b"auth/state";
/// The prefix of a user's name. The value is an encoded `authpb.User`.
pub const USERS: &[u8] = b"auth/user/";
/// The prefix of a role's name. The value is an encoded `authpb.Role`.
pub const ROLES: &[u8] = b"auth/role/";
/// The secret that signs simple tokens. It is regenerated whenever authentication is enabled.
pub const SECRET: &[u8] = b"auth/secret";
/// The prefix of an alarm's type and hexadecimal member ID. The value is an encoded `AlarmMember`.
pub const ALARMS: &[u8] = b"alarm/";
/// The prefix of all data of the v2 API.
pub const V2: &[u8] = b"v2/";

/// An atomic compare-and-swap of settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// Names with their expected values. `None` means absent.
    pub expect: Vec<(Bytes, Option<Bytes>)>,
    /// Names with their new values; `None` removes.
    pub changes: Vec<(Bytes, Option<Bytes>)>,
}

impl SettingsChange {
    pub(crate) fn size(&self) -> usize {
        let size = |(key, value): &(Bytes, Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len);
        self.expect.iter().chain(&self.changes).map(size).sum()
    }
}
