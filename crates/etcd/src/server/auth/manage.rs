//! Plans changes of users and roles. The result is a settings change that applies only if the rules are
//! unchanged since planning.

use bytes::Bytes;
use ordered::StableSort;
use prost::Message as _;

use super::rules::{ROOT, Rules};
use crate::proto::authpb::{Permission, Role, User, UserAddOptions};
use crate::proto::etcdserverpb::AuthStatusResponse;
use crate::server::errors;
use crate::server::grpc::Status;
use crate::settings::{AUTH, ROLES, SECRET, SettingsChange, USERS};

/// A requested change. Passwords are already hashed.
pub enum Command {
    Enable { secret: [u8; 32] },
    Disable,
    AddUser { name: String, password: Option<String> },
    DeleteUser { name: String },
    ChangePassword { name: String, password: String },
    GrantRole { user: String, role: String },
    RevokeRole { user: String, role: String },
    AddRole { name: String },
    DeleteRole { name: String },
    GrantPermission { role: String, permission: Option<Permission> },
    RevokePermission { role: String, key: Bytes, range_end: Bytes },
}

/// A change under construction.
struct Draft<'a> {
    rules: &'a Rules,
    changes: Vec<(Bytes, Option<Bytes>)>,
}

impl Draft<'_> {
    fn set(&mut self, prefix: &[u8], name: &str, value: Option<Bytes>) {
        self.changes.push(([prefix, name.as_bytes()].concat().into(), value));
    }

    fn user(&mut self, name: &str, user: &User) {
        self.set(USERS, name, Some(user.encode_to_vec().into()));
    }

    fn role(&mut self, name: &str, role: &Role) {
        self.set(ROLES, name, Some(role.encode_to_vec().into()));
    }

    /// Completes the change. `next` increments the auth revision, by which clients notice that their
    /// permissions may have changed.
    fn finish(mut self, enabled: bool, next: bool) -> SettingsChange {
        let auth_revision = self.rules.revision + u64::from(next);
        let state = AuthStatusResponse { header: None, enabled, auth_revision };
        self.changes.push((AUTH.into(), Some(state.encode_to_vec().into())));
        SettingsChange { expect: vec![(AUTH.into(), self.rules.state.clone())], changes: self.changes }
    }
}

/// Returns `None` if there is nothing to change.
pub fn plan(rules: &Rules, command: &Command) -> Result<Option<SettingsChange>, Status> {
    let mut draft = Draft { rules, changes: Vec::new() };
    let user = |name: &str| rules.users.get(name).ok_or(errors::USER_NOT_FOUND);
    let role = |name: &str| rules.roles.get(name).ok_or(errors::ROLE_NOT_FOUND);
    // Otherwise root's access could never be restored.
    let protected = |name: &str| {
        if rules.enabled && name == ROOT { Err(errors::INVALID_AUTH_MANAGEMENT) } else { Ok(()) }
    };
    match command {
        Command::Enable { secret } => {
            if rules.enabled {
                return Ok(None);
            }
            let root = rules.users.get(ROOT).ok_or(errors::ROOT_USER_NOT_EXIST)?;
            if !root.roles.iter().any(|role| role == ROOT) {
                return Err(errors::ROOT_ROLE_NOT_EXIST);
            }
            draft.changes.push((SECRET.into(), Some(Bytes::copy_from_slice(secret))));
            return Ok(Some(draft.finish(true, false)));
        }
        Command::Disable => {
            return Ok(rules.enabled.then(|| draft.finish(false, true)));
        }
        Command::AddUser { name, password } => {
            if name.is_empty() {
                return Err(errors::USER_EMPTY);
            }
            if rules.users.contains_key(name) {
                return Err(errors::USER_ALREADY_EXIST);
            }
            let new = User {
                name: name.clone().into(),
                password: password.clone().unwrap_or_default().into(),
                roles: Vec::new(),
                options: Some(UserAddOptions { no_password: password.is_none() }),
            };
            draft.user(name, &new);
        }
        Command::DeleteUser { name } => {
            protected(name)?;
            user(name)?;
            draft.set(USERS, name, None);
        }
        Command::ChangePassword { name, password } => {
            let old = user(name)?;
            let without = old.options.is_some_and(|options| options.no_password);
            let password = if without { Bytes::new() } else { password.clone().into() };
            draft.user(name, &User { password, ..old.clone() });
        }
        Command::GrantRole { user: name, role: granted } => {
            let mut new = user(name)?.clone();
            if granted != ROOT {
                role(granted)?;
            }
            let Err(at) = new.roles.binary_search(granted) else { return Ok(None) };
            new.roles.insert(at, granted.clone());
            draft.user(name, &new);
        }
        Command::RevokeRole { user: name, role } => {
            if role == ROOT {
                protected(name)?;
            }
            let mut new = user(name)?.clone();
            let had = new.roles.len();
            new.roles.retain(|other| other != role);
            if new.roles.len() == had {
                return Err(errors::ROLE_NOT_GRANTED);
            }
            draft.user(name, &new);
        }
        Command::AddRole { name } => {
            if name.is_empty() {
                return Err(errors::ROLE_EMPTY);
            }
            if rules.roles.contains_key(name) {
                return Err(errors::ROLE_ALREADY_EXIST);
            }
            draft.role(name, &Role { name: name.clone().into(), key_permission: Vec::new() });
        }
        Command::DeleteRole { name } => {
            protected(name)?;
            role(name)?;
            draft.set(ROLES, name, None);
            for (user, had) in rules.users.iter().filter(|(_, user)| user.roles.contains(name)) {
                let roles = had.roles.iter().filter(|role| *role != name).cloned().collect();
                draft.user(user, &User { roles, ..had.clone() });
            }
        }
        Command::GrantPermission { role: name, permission } => {
            let permission = permission.clone().ok_or(errors::PERMISSION_NOT_GIVEN)?;
            if !is_range(&permission.key, &permission.range_end) {
                return Err(errors::INVALID_AUTH_MANAGEMENT);
            }
            let mut new = role(name)?.clone();
            let place = |other: &Permission| (other.key.clone(), other.range_end.clone());
            match new.key_permission.iter_mut().find(|other| place(other) == place(&permission)) {
                Some(old) => *old = permission,
                None => {
                    new.key_permission.push(permission);
                    new.key_permission.stable_sort_by(|a, b| a.key.cmp(&b.key));
                }
            }
            draft.role(name, &new);
        }
        Command::RevokePermission { role: name, key, range_end } => {
            let mut new = role(name)?.clone();
            let had = new.key_permission.len();
            new.key_permission.retain(|other| other.key != key || other.range_end != range_end);
            if new.key_permission.len() == had {
                return Err(errors::PERMISSION_NOT_GRANTED);
            }
            draft.role(name, &new);
        }
    }
    Ok(Some(draft.finish(rules.enabled, true)))
}

/// One key, a range that is not empty, or everything from a key on.
fn is_range(key: &Bytes, range_end: &Bytes) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end.as_ref() == [0] || key < range_end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::tree::Tree;
    use crate::proto::authpb::permission::Type;

    /// Plans a command and applies it.
    fn apply(settings: &mut Tree<Bytes>, command: Command) -> Result<bool, Status> {
        let Some(change) = plan(&Rules::new(settings), &command)? else { return Ok(false) };
        for (key, value) in change.changes {
            match value {
                Some(value) => settings.insert(key, value),
                None => settings.remove(&key),
            };
        }
        Ok(true)
    }

    fn add_user(name: &str) -> Command {
        Command::AddUser { name: name.into(), password: Some("hash".into()) }
    }

    fn add_role(name: &str) -> Command {
        Command::AddRole { name: name.into() }
    }

    fn grant(user: &str, role: &str) -> Command {
        Command::GrantRole { user: user.into(), role: role.into() }
    }

    fn permit(role: &str, key: &'static str, range_end: &'static str) -> Command {
        let permission =
            Permission { perm_type: Type::Read.into(), key: key.into(), range_end: range_end.into() };
        Command::GrantPermission { role: role.into(), permission: Some(permission) }
    }

    #[test]
    fn what_may_be_changed() {
        let mut settings = Tree::default();
        for (command, expect) in [
            (Command::Enable { secret: [0; 32] }, Err(errors::ROOT_USER_NOT_EXIST)),
            (add_user("root"), Ok(true)),
            (add_user("root"), Err(errors::USER_ALREADY_EXIST)),
            (add_user(""), Err(errors::USER_EMPTY)),
            (Command::Enable { secret: [0; 32] }, Err(errors::ROOT_ROLE_NOT_EXIST)),
            (grant("root", "root"), Ok(true)),
            (grant("root", "root"), Ok(false)),
            (grant("root", "other"), Err(errors::ROLE_NOT_FOUND)),
            (add_role("reader"), Ok(true)),
            (add_role("reader"), Err(errors::ROLE_ALREADY_EXIST)),
            (permit("reader", "a", "b"), Ok(true)),
            (permit("reader", "b", "a"), Err(errors::INVALID_AUTH_MANAGEMENT)),
            (permit("nobody", "a", "b"), Err(errors::ROLE_NOT_FOUND)),
            (add_user("ann"), Ok(true)),
            (grant("ann", "reader"), Ok(true)),
            (grant("bob", "reader"), Err(errors::USER_NOT_FOUND)),
            (Command::Enable { secret: [0; 32] }, Ok(true)),
            (Command::Enable { secret: [0; 32] }, Ok(false)),
            (Command::DeleteUser { name: "root".into() }, Err(errors::INVALID_AUTH_MANAGEMENT)),
            (Command::DeleteRole { name: "root".into() }, Err(errors::INVALID_AUTH_MANAGEMENT)),
            (
                Command::RevokeRole { user: "root".into(), role: "root".into() },
                Err(errors::INVALID_AUTH_MANAGEMENT),
            ),
            (Command::RevokeRole { user: "ann".into(), role: "root".into() }, Err(errors::ROLE_NOT_GRANTED)),
            (Command::DeleteRole { name: "reader".into() }, Ok(true)),
            (
                Command::RevokeRole { user: "ann".into(), role: "reader".into() },
                Err(errors::ROLE_NOT_GRANTED),
            ),
        ] {
            assert_eq!(apply(&mut settings, command), expect);
        }
        let rules = Rules::new(&settings);
        assert!(rules.enabled && rules.roles.is_empty() && rules.users["ann"].roles.is_empty());
        // The revision starts at 1, and each change except enabling increments it.
        assert_eq!(rules.revision, 1 + 7);
    }
}
