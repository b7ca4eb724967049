//! Privilege escalation checks for RBAC writes: a user cannot grant permissions that they lack (upstream's
//! `registry/rbac/*/policybased`).

use apimachinery::status::Status;
use tree::Value;

use crate::allocator::Reservation;
use crate::authorization::{
    Attributes,
    rbac::{RoleRef, Rule, escalation},
};
use crate::meta::{self, only_gc_fields_change};
use crate::state::scope::Scope;

fn attributes<'a>(scope: &'a Scope<'_>) -> Attributes<'a> {
    Attributes {
        is_resource: true,
        group: &scope.resource.group,
        version: "*",
        resource: &scope.resource.plural,
        namespace: scope.namespace,
        // The name from the path, as in the authorization of the request itself.
        name: if scope.verb == "create" { "" } else { scope.name },
        ..Attributes::default()
    }
}

fn forbidden(scope: &Scope<'_>, object: &Value, why: &str) -> Status {
    Status::forbidden(&scope.resource.group, &scope.resource.plural, meta::name(object), why)
}

/// Checks a write of a Role or ClusterRole.
pub fn role(
    scope: &Scope<'_>,
    new: &mut Value,
    old: Option<&Value>,
    _dry_run: bool,
) -> Result<Option<Reservation>, Status> {
    // Any other change needs all of the role's permissions, since a label can add them to an aggregated role.
    if old.is_some_and(|old| only_gc_fields_change(new, old)) {
        return Ok(None);
    }
    let (authorizer, attributes) = (&*scope.server.authorizer, attributes(scope));
    let check = |rules: &[Rule]| escalation::check_role_write(authorizer, scope.user, &attributes, rules);
    check(&Rule::list(new)).map_err(|why| forbidden(scope, new, &why))?;
    let gathers = |role: &Value| role.pointer("/aggregationRule/clusterRoleSelectors/0").is_some();
    if gathers(new) || old.is_some_and(gathers) {
        // An aggregation rule can collect any permission, and removing it keeps permissions that its source
        // roles later lose.
        let all = [Rule::resources(&["*"], &["*"], &["*"], &[]), Rule::urls(&["*"], &["*"])];
        let why = "must have cluster-admin privileges to use the aggregationRule";
        check(&all).map_err(|_| forbidden(scope, new, why))?;
    }
    Ok(None)
}

/// Checks a write of a RoleBinding or ClusterRoleBinding.
pub fn binding(
    scope: &Scope<'_>,
    new: &mut Value,
    old: Option<&Value>,
    _dry_run: bool,
) -> Result<Option<Reservation>, Status> {
    if old.is_some_and(|old| only_gc_fields_change(new, old)) {
        return Ok(None);
    }
    let text = |key: &str| new["roleRef"][key].as_str().unwrap_or_default().to_owned();
    let role = RoleRef { kind: text("kind"), name: text("name") };
    let (authorizer, attributes) = (&*scope.server.authorizer, attributes(scope));
    match escalation::check_binding_write(authorizer, scope.user, &attributes, &role) {
        Ok(()) => Ok(None),
        Err(escalation::Refusal::NoSuchRole) => {
            let plural = if role.kind == "ClusterRole" { "clusterroles" } else { "roles" };
            Err(Status::not_found(&scope.resource.group, plural, &role.name))
        }
        Err(escalation::Refusal::Escalation(why)) => Err(forbidden(scope, new, &why)),
    }
}
