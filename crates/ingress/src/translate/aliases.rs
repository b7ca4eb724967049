//! Serves a host under the other names of `server-alias`.
//!
//! An alias gets the routes of all Ingresses that its namespace has for the host. With those of one Ingress only, a
//! shorter path would take the requests that another Ingress protects.

use client::Key;

use super::routes::HostClaim;
use super::{Planner, hosts};
use crate::model::is_valid_for;

impl Planner {
    pub(super) fn aliases_of<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a String> {
        let users = self.hosts.get(host).into_iter().flat_map(|users| users.keys());
        users.filter_map(move |key| self.claim(key, host)).flat_map(|claim| &claim.aliases)
    }

    /// `claim` is that of the Ingress `key` on the name `alias`. `None` unless it comes from `server-alias`.
    pub(super) fn resolve_alias(&self, key: &Key, alias: &str, claim: &HostClaim) -> Option<HostClaim> {
        let name = claim.alias_of.as_deref()?;
        let users = self.users_by_age(name);
        let own = users.iter().filter(|user| user.namespace == key.namespace);
        let claims = own.filter_map(|user| Some((user, self.claim(user, name).filter(|it| !it.is_alias)?)));
        let (mut host, _) = hosts::merge(name, &Vec::from_iter(claims), false);
        self.attach_canaries(name, &mut host);
        host.certificates.retain(|certificate| is_valid_for(certificate, alias));
        Some(HostClaim {
            routes: host.routes.into_iter().map(|(_, route)| route).collect(),
            has_tls: claim.has_tls || (host.has_tls && !host.certificates.is_empty()),
            certificates: [claim.certificates.clone(), host.certificates].concat(),
            passthrough: host.passthrough,
            ..claim.clone()
        })
    }
}
