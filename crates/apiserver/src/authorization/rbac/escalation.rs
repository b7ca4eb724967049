//! Privilege escalation checks: users cannot grant permissions that they do not hold (upstream
//! `registry/rbac/escalation_check.go`, `component-helpers/auth/rbac/validation`).

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::field::ErrorBudget;
use ordered::CollectOrdered;

use super::{Rbac, RoleRef, Rule};
use crate::authorization::{Attributes, Authorizer};
use crate::request::UserInfo;

/// The parts of `requested` that `held` does not grant, atoms of one verb each.
pub fn missing(held: &[Rule], requested: &[Rule]) -> Vec<Rule> {
    let atoms = requested.iter().flat_map(Rule::breakdown);
    atoms.filter(|atom| !held.iter().any(|own| own.covers(atom))).collect()
}

/// [`missing`] for a client's rules, limited to what fits in a response. `None` if the check would take
/// seconds.
fn missing_within_limits(held: &[Rule], requested: &[Rule]) -> Option<Vec<Rule>> {
    /// The work limit, in bytes of rules scanned: 2,000 rules for each of 20,000 atoms.
    const WORK_LIMIT: u64 = 1 << 33;
    /// Creating an atom costs as much as scanning it this many times.
    const ATOM_COST: usize = 16;
    let weights: Vec<usize> = held.iter().map(Rule::weight).collect();
    let (mut missing, mut work, mut room) = (Vec::new(), 0, ErrorBudget::new());
    for atom in requested.iter().flat_map(Rule::breakdown) {
        let weight = atom.weight();
        work += (ATOM_COST * weight) as u64;
        let is_held = held.iter().zip(&weights).any(|(own, weight)| {
            work += *weight as u64;
            own.covers(&atom)
        });
        if !is_held {
            if !room.admits(|| weight) {
                break;
            }
            missing.push(atom);
        }
        if work > WORK_LIMIT {
            return (!missing.is_empty()).then_some(missing);
        }
    }
    Some(missing)
}

/// `Err` carries upstream's text, for the "forbidden" of a role or binding.
pub fn confirm_no_escalation(
    rbac: &Rbac,
    user: &UserInfo,
    namespace: &str,
    requested: &[Rule],
) -> Result<(), String> {
    let (held, errors) = rbac.rules_for(user, namespace);
    let Some(missing) = missing_within_limits(&held, requested) else {
        return Err(format!(
            "the rules combine too many verbs, groups, resources and names to tell whether user {:?} \
             holds them all; split the role, or write it as a user who may `escalate` and `bind`",
            user.name
        ));
    };
    if missing.is_empty() {
        return Ok(());
    }
    let lines: BTreeSet<String> = compact(missing).iter().map(Rule::to_string).collect_set();
    let groups: Vec<String> = user.groups.iter().map(|g| format!("{g:?}")).collect();
    let mut message = format!(
        "user {:?} (groups=[{}]) is attempting to grant RBAC permissions not currently held:\n{}",
        user.name,
        groups.join(" "),
        lines.into_iter().collect::<Vec<_>>().join("\n"),
    );
    if let Some(errors) = errors {
        message.push_str(&format!("; resolution errors: [{errors}]"));
    }
    Err(message)
}

/// Atoms of the same group, resource and name become one rule with all their verbs.
fn compact(rules: Vec<Rule>) -> Vec<Rule> {
    type Key = (Box<[Box<str>]>, Box<[Box<str>]>, Box<[Box<str>]>);
    let mut out = Vec::new();
    let mut simple: BTreeMap<Key, Vec<Box<str>>> = BTreeMap::new();
    for rule in rules {
        if rule.urls.is_empty() {
            let key = (rule.groups, rule.resources, rule.names);
            simple.entry(key).or_default().extend(rule.verbs);
        } else {
            out.push(rule);
        }
    }
    for ((groups, resources, names), verbs) in simple {
        out.push(Rule::of_resources(verbs.into(), groups, resources, names));
    }
    out
}

/// Whether the user may write these rules into a role: `escalate` on roles, or every right held.
pub fn check_role_write(
    authorizer: &Authorizer,
    user: &UserInfo,
    attributes: &Attributes<'_>,
    rules: &[Rule],
) -> Result<(), String> {
    if may_skip(authorizer, user, attributes, "escalate", attributes.resource, attributes.name) {
        return Ok(());
    }
    confirm_no_escalation(&authorizer.rbac, user, attributes.namespace, rules)
}

/// Why a binding may not be written.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The role does not exist, so its permissions are unknown.
    NoSuchRole,
    /// Upstream's text.
    Escalation(String),
}

/// Whether the user may write a binding to this role: `bind` on the role, or every right of it held.
/// A role that is missing cannot be bound without `bind`.
pub fn check_binding_write(
    authorizer: &Authorizer,
    user: &UserInfo,
    attributes: &Attributes<'_>,
    role: &RoleRef,
) -> Result<(), Refusal> {
    let resource = match role.kind.as_str() {
        "ClusterRole" => "clusterroles",
        _ => "roles",
    };
    if may_skip(authorizer, user, attributes, "bind", resource, &role.name) {
        return Ok(());
    }
    let rules = authorizer.rbac.rules(role, attributes.namespace).map_err(|_| Refusal::NoSuchRole)?;
    confirm_no_escalation(&authorizer.rbac, user, attributes.namespace, &rules).map_err(Refusal::Escalation)
}

fn may_skip(
    authorizer: &Authorizer,
    user: &UserInfo,
    attributes: &Attributes<'_>,
    verb: &str,
    resource: &str,
    name: &str,
) -> bool {
    let question = Attributes { verb, resource, name, subresource: "", ..*attributes };
    authorizer.decide(user, &question).is_allowed()
}
