//! The user and the groups of a container, from its security context and the image's files.

use cri::v1;
use ordered::StableSort;
use serde::Serialize;

use crate::error::{Error, Result};
use crate::host::Host;

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// Includes `gid`, so that a setgid program cannot shed it.
    pub additional_gids: Vec<u32>,
    /// From `/etc/passwd`.
    #[serde(skip)]
    pub home: Option<String>,
}

impl User {
    pub fn add_groups(&mut self, gids: impl IntoIterator<Item = u32>) {
        self.additional_gids.extend(gids);
        self.additional_gids.stable_sort();
        self.additional_gids.dedup();
    }

    /// The OCI runtime would fail with a bare "invalid argument".
    pub fn check_exists(&self, host: &Host) -> Result<()> {
        let Some((users, groups)) = &host.own_ids else { return Ok(()) };
        let gids = std::iter::once(&self.gid).chain(&self.additional_gids).map(|gid| ("group", *gid, groups));
        match std::iter::once(("user", self.uid, users)).chain(gids).find(|(_, id, own)| !own.contains(*id)) {
            Some((kind, id, own)) => Err(Error::invalid(format!(
                "the {kind} ID {id} does not exist in this node's user namespace, which has {} of them; use a lower \
                 one, or a larger range in the host's /etc/subuid and /etc/subgid",
                own.count()
            ))),
            None => Ok(()),
        }
    }
}

/// A line of `/etc/passwd` or `/etc/group`.
struct Entry<'a> {
    name: &'a str,
    id: u32,
    /// A user's group, or a group's members.
    fourth_field: &'a str,
    home: &'a str,
}

fn entries(file: &str) -> impl Iterator<Item = Entry<'_>> {
    file.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let mut fields = line.trim().split(':');
        let (name, id) = (fields.next()?, fields.nth(1)?.parse().ok()?);
        let fourth_field = fields.next().unwrap_or_default();
        Some(Entry { name, id, fourth_field, home: fields.nth(1).unwrap_or_default() })
    })
}

/// OCI runtimes take no larger IDs.
fn checked(id: i64) -> Result<u32> {
    let valid = i32::try_from(id).ok().and_then(|id| u32::try_from(id).ok());
    valid
        .ok_or_else(|| Error::invalid(format!("the user or group ID {id} is not between 0 and {}", i32::MAX)))
}

/// A number is an ID, even if a user has it as a name: `runAsNonRoot` relies on that.
fn number(text: &str) -> Option<Result<u32>> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| checked(text.parse().unwrap_or(i64::MAX)))
}

/// Of the first account with this ID, even if the user was named.
pub fn home(passwd: &str, uid: u32) -> Option<String> {
    entries(passwd).find(|entry| entry.id == uid).map(|entry| entry.home.to_owned())
}

pub fn resolve(
    security: &v1::LinuxContainerSecurityContext,
    image_user: &str,
    passwd: &str,
    groups: &str,
) -> Result<User> {
    let requested_group = security.run_as_group.map(|gid| gid.value.to_string()).unwrap_or_default();
    let (user, group) = match (security.run_as_username.as_str(), security.run_as_user) {
        ("", Some(uid)) => (uid.value.to_string(), requested_group),
        ("", None) if !requested_group.is_empty() => {
            return Err(Error::invalid(format!("the group {requested_group} is specified without a user")));
        }
        ("", None) if image_user.is_empty() => ("0".to_owned(), "0".to_owned()),
        ("", None) => {
            let (user, group) = image_user.split_once(':').unwrap_or((image_user, ""));
            (if user.is_empty() { "0" } else { user }.to_owned(), group.to_owned())
        }
        (name, _) => (name.to_owned(), requested_group),
    };
    let missing =
        |what, name: &str, file| Error::invalid(format!("the {what} {name:?} is not in the image's {file}"));
    let (uid, account) = match number(&user).transpose()? {
        Some(uid) => (uid, entries(passwd).find(|entry| entry.id == uid)),
        None => {
            let account = entries(passwd).find(|entry| entry.name == user);
            let account = account.ok_or_else(|| missing("user", &user, "/etc/passwd"))?;
            (checked(account.id.into())?, Some(account))
        }
    };
    let gid = match number(&group) {
        Some(gid) => gid?,
        None if group.is_empty() => {
            account.as_ref().and_then(|it| number(it.fourth_field)).unwrap_or(Ok(0))?
        }
        None => {
            let entry = entries(groups).find(|entry| entry.name == group);
            checked(entry.ok_or_else(|| missing("group", &group, "/etc/group"))?.id.into())?
        }
    };
    let mut resolved = User { uid, gid, additional_gids: vec![gid], home: None };
    let policy = v1::SupplementalGroupsPolicy::try_from(security.supplemental_groups_policy);
    let policy = policy.map_err(|_| Error::invalid("the policy for supplemental groups is unknown"))?;
    if let Some(account) = account.filter(|_| policy == v1::SupplementalGroupsPolicy::Merge) {
        let has_member = |group: &Entry<'_>| {
            group.name != account.name && group.fourth_field.split(',').any(|member| member == account.name)
        };
        resolved.add_groups(entries(groups).filter(has_member).map(|group| group.id));
    }
    resolved.add_groups(
        security.supplemental_groups.iter().map(|gid| checked(*gid)).collect::<Result<Vec<_>>>()?,
    );
    Ok(resolved)
}
