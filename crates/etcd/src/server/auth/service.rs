//! etcd's `Auth` service.

use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;

use super::manage::{Command, plan};
use super::password;
use super::rules::{Identity, ROOT, Rules};
use crate::proto::authpb::{Permission, permission::Type};
use crate::proto::etcdserverpb::*;
use crate::server::grpc::Status;
use crate::server::{Caller, Server, errors};
use crate::settings::{SECRET, SettingsChange};

/// The number of attempts at a change that conflicts with concurrent ones. After that the client must retry.
const MAX_ATTEMPTS: usize = 16;

impl Server {
    /// Authenticates the caller. Returns `None` if authentication is off, or if the caller has no
    /// credentials.
    pub(in crate::server) fn who(&self, caller: &Caller, rules: &Rules) -> Result<Option<Identity>, Status> {
        if !rules.enabled {
            return Ok(None);
        }
        let token = |headers: &HeaderMap, name: &str| {
            headers.get(name).map(|value| value.to_str().unwrap_or_default().to_owned())
        };
        if let Some(token) =
            token(&caller.headers, "token").or_else(|| token(&caller.headers, "authorization"))
        {
            let who = self.tokens().check(&token, rules, self.world());
            return who.map(Some).ok_or(errors::INVALID_AUTH_TOKEN);
        }
        // A gRPC gateway presents its own certificate on behalf of any client, so that name does not count.
        let name = caller.common_name.as_ref().filter(|_| !caller.headers.contains_key("grpcgateway-accept"));
        Ok(name.map(|name| Identity { user: name.to_string(), revision: rules.revision }))
    }

    async fn manage(&self, caller: &Caller, command: Command) -> Result<Option<ResponseHeader>, Status> {
        for _ in 0..MAX_ATTEMPTS {
            // A plan that fails or changes nothing never reaches the leader, so its input must not lag.
            let rules = self.cluster_admin(caller).await?;
            let done = match plan(&rules, &command)? {
                Some(change) => self.store().change_settings(change).await?,
                None => true,
            };
            if done {
                return Ok(self.header());
            }
        }
        Err(errors::AUTH_OLD_REVISION)
    }

    async fn hash_password(&self, password: String) -> Result<String, Status> {
        let mut salt = [0; 16];
        (self.world().random)(&mut salt);
        let cost = self.config().bcrypt_cost;
        let hash = self.world().wait(move || password::hash(&password, cost, salt)).await;
        hash.ok_or(errors::STOPPED)?.ok_or(errors::PASSWORD_TOO_LONG)
    }

    /// The rules, after ensuring that they have a token signing secret. A restored snapshot has users but no
    /// secret.
    async fn signing_rules(&self) -> Result<Arc<Rules>, Status> {
        let rules = self.linearizable_rules().await?;
        if !rules.enabled || rules.secret().is_some() {
            return Ok(rules);
        }
        let mut secret = [0; 32];
        (self.world().random)(&mut secret);
        let secret = Some(Bytes::copy_from_slice(&secret));
        // If another member wins the race, its secret is used.
        let change =
            SettingsChange { expect: vec![(SECRET.into(), None)], changes: vec![(SECRET.into(), secret)] };
        self.store().change_settings(change).await?;
        self.linearizable_rules().await
    }

    pub(in crate::server) async fn auth_enable(
        &self,
        caller: &Caller,
        _: AuthEnableRequest,
    ) -> Result<AuthEnableResponse, Status> {
        let mut secret = [0; 32];
        (self.world().random)(&mut secret);
        Ok(AuthEnableResponse { header: self.manage(caller, Command::Enable { secret }).await? })
    }

    pub(in crate::server) async fn auth_disable(
        &self,
        caller: &Caller,
        _: AuthDisableRequest,
    ) -> Result<AuthDisableResponse, Status> {
        Ok(AuthDisableResponse { header: self.manage(caller, Command::Disable).await? })
    }

    pub(in crate::server) async fn auth_status(
        &self,
        caller: &Caller,
        _: AuthStatusRequest,
    ) -> Result<AuthStatusResponse, Status> {
        let rules = self.cluster_admin(caller).await?;
        let header = self.header();
        Ok(AuthStatusResponse { header, enabled: rules.enabled, auth_revision: rules.revision })
    }

    pub(in crate::server) async fn authenticate(
        &self,
        _: &Caller,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Status> {
        let rules = self.signing_rules().await?;
        if !rules.enabled {
            return Err(errors::AUTH_NOT_ENABLED);
        }
        let user = rules.users.get(&request.name).ok_or(errors::AUTH_FAILED)?;
        let without = user.options.is_some_and(|options| options.no_password);
        let (given, stored) = (request.password, user.password.clone());
        let matches = self.world().wait(move || password::matches(&given, &stored));
        if without || matches.await != Some(true) {
            tracing::info!(user = request.name, "authentication failed: wrong password");
            return Err(errors::AUTH_FAILED);
        }
        // Use the rules under which the password was verified, so that the token is invalid if the password
        // has changed since.
        let token = self.tokens().make(&request.name, &rules, self.world()).ok_or(errors::AUTH_FAILED)?;
        Ok(AuthenticateResponse { header: self.header(), token })
    }

    pub(in crate::server) async fn user_add(
        &self,
        caller: &Caller,
        request: AuthUserAddRequest,
    ) -> Result<AuthUserAddResponse, Status> {
        // Authorize before the expensive password hash.
        self.cluster_admin(caller).await?;
        let without = request.options.is_some_and(|options| options.no_password);
        let password = if without { None } else { Some(self.hash_password(request.password).await?) };
        let command = Command::AddUser { name: request.name, password };
        Ok(AuthUserAddResponse { header: self.manage(caller, command).await? })
    }

    pub(in crate::server) async fn user_get(
        &self,
        caller: &Caller,
        request: AuthUserGetRequest,
    ) -> Result<AuthUserGetResponse, Status> {
        let rules = self.linearizable_rules().await?;
        let who = self.who(caller, &rules)?;
        // Users may read their own record.
        if who.as_ref().is_none_or(|who| who.user != request.name) {
            rules.admin(who.as_ref())?;
        }
        let user = rules.users.get(&request.name).ok_or(errors::USER_NOT_FOUND)?;
        Ok(AuthUserGetResponse { header: self.header(), roles: user.roles.clone() })
    }

    pub(in crate::server) async fn user_list(
        &self,
        caller: &Caller,
        _: AuthUserListRequest,
    ) -> Result<AuthUserListResponse, Status> {
        let rules = self.cluster_admin(caller).await?;
        Ok(AuthUserListResponse { header: self.header(), users: rules.users.keys().cloned().collect() })
    }

    pub(in crate::server) async fn user_delete(
        &self,
        caller: &Caller,
        request: AuthUserDeleteRequest,
    ) -> Result<AuthUserDeleteResponse, Status> {
        let command = Command::DeleteUser { name: request.name };
        Ok(AuthUserDeleteResponse { header: self.manage(caller, command).await? })
    }

    pub(in crate::server) async fn user_change_password(
        &self,
        caller: &Caller,
        request: AuthUserChangePasswordRequest,
    ) -> Result<AuthUserChangePasswordResponse, Status> {
        self.cluster_admin(caller).await?;
        // An empty password means none: the user cannot log in with it.
        let password = if request.password.is_empty() {
            String::new()
        } else {
            self.hash_password(request.password).await?
        };
        let command = Command::ChangePassword { name: request.name, password };
        Ok(AuthUserChangePasswordResponse { header: self.manage(caller, command).await? })
    }

    pub(in crate::server) async fn user_grant_role(
        &self,
        caller: &Caller,
        request: AuthUserGrantRoleRequest,
    ) -> Result<AuthUserGrantRoleResponse, Status> {
        let command = Command::GrantRole { user: request.user, role: request.role };
        Ok(AuthUserGrantRoleResponse { header: self.manage(caller, command).await? })
    }

    pub(in crate::server) async fn user_revoke_role(
        &self,
        caller: &Caller,
        request: AuthUserRevokeRoleRequest,
    ) -> Result<AuthUserRevokeRoleResponse, Status> {
        let command = Command::RevokeRole { user: request.name, role: request.role };
        Ok(AuthUserRevokeRoleResponse { header: self.manage(caller, command).await? })
    }

    pub(in crate::server) async fn role_add(
        &self,
        caller: &Caller,
        request: AuthRoleAddRequest,
    ) -> Result<AuthRoleAddResponse, Status> {
        let command = Command::AddRole { name: request.name };
        Ok(AuthRoleAddResponse { header: self.manage(caller, command).await? })
    }

    pub(in crate::server) async fn role_get(
        &self,
        caller: &Caller,
        request: AuthRoleGetRequest,
    ) -> Result<AuthRoleGetResponse, Status> {
        let rules = self.linearizable_rules().await?;
        let who = self.who(caller, &rules)?;
        // Users may read their own roles.
        let user = who.as_ref().and_then(|who| rules.users.get(&who.user));
        if user.is_none_or(|user| !user.roles.contains(&request.role)) {
            rules.admin(who.as_ref())?;
        }
        let role = rules.roles.get(&request.role).ok_or(errors::ROLE_NOT_FOUND)?;
        let perm = match request.role.as_str() {
            ROOT => {
                vec![Permission { perm_type: Type::Readwrite.into(), key: "".into(), range_end: "\0".into() }]
            }
            _ => role.key_permission.clone(),
        };
        Ok(AuthRoleGetResponse { header: self.header(), perm })
    }

    pub(in crate::server) async fn role_list(
        &self,
        caller: &Caller,
        _: AuthRoleListRequest,
    ) -> Result<AuthRoleListResponse, Status> {
        let rules = self.cluster_admin(caller).await?;
        Ok(AuthRoleListResponse { header: self.header(), roles: rules.roles.keys().cloned().collect() })
    }

    pub(in crate::server) async fn role_delete(
        &self,
        caller: &Caller,
        request: AuthRoleDeleteRequest,
    ) -> Result<AuthRoleDeleteResponse, Status> {
        let command = Command::DeleteRole { name: request.role };
        Ok(AuthRoleDeleteResponse { header: self.manage(caller, command).await? })
    }

    pub(in crate::server) async fn role_grant_permission(
        &self,
        caller: &Caller,
        request: AuthRoleGrantPermissionRequest,
    ) -> Result<AuthRoleGrantPermissionResponse, Status> {
        let command = Command::GrantPermission { role: request.name, permission: request.perm };
        Ok(AuthRoleGrantPermissionResponse { header: self.manage(caller, command).await? })
    }

    pub(in crate::server) async fn role_revoke_permission(
        &self,
        caller: &Caller,
        request: AuthRoleRevokePermissionRequest,
    ) -> Result<AuthRoleRevokePermissionResponse, Status> {
        let command =
            Command::RevokePermission { role: request.role, key: request.key, range_end: request.range_end };
        Ok(AuthRoleRevokePermissionResponse { header: self.manage(caller, command).await? })
    }
}
