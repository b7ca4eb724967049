//! Attaches canaries to the routes of other Ingresses.
//!
//! A canary has no routes and no claim on a host. It only changes the backend of a route of its own namespace, so
//! its requests pass all filters of that route.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::Key;
use ordered::StableSort;

use super::annotations::{NGINX, is_protection};
use super::{Ingress, Planner, Warning};
use crate::model::{Backend, Canary, Filter, PathMatch, Route, VirtualHost};

/// One path of a canary Ingress.
pub struct CanaryRule {
    /// What the main Ingress's annotations may have made of the path.
    pub conditions: Vec<PathMatch>,
    pub canary: Canary,
}

impl Planner {
    /// Of two canaries for one route, the older one counts.
    pub(super) fn attach_canaries(&self, name: &str, host: &mut VirtualHost) -> Vec<(Key, Warning)> {
        let mut keys = Vec::from_iter(self.canaries.get(name).into_iter().flat_map(BTreeMap::keys));
        keys.stable_sort_by_key(|key| self.created(key));
        let mut warnings = Vec::new();
        for key in keys {
            let Some((ingress, translation)) = self.ingresses.get(key) else { continue };
            for rule in translation.canaries.get(name).into_iter().flatten() {
                let problem = self.attach(key, ingress, rule, host).unwrap_or_else(|cause| {
                    let path = rule.conditions.first().map(|it| it.identity().1).filter(|it| !it.is_empty());
                    Some(format!("the canary gets no requests for {name}{}: {cause}", path.unwrap_or("/")))
                });
                warnings.extend(problem.map(|message| (key.clone(), Warning::new("InvalidCanary", message))));
            }
        }
        warnings
    }

    /// Returns a warning about annotations that have no effect.
    fn attach(
        &self,
        key: &Key,
        ingress: &Ingress,
        rule: &CanaryRule,
        host: &mut VirtualHost,
    ) -> Result<Option<String>, String> {
        let has_path = |path: &PathMatch| rule.conditions.iter().any(|own| own.identity() == path.identity());
        let found =
            host.routes.iter_mut().find(|(it, route)| has_path(&it.path) && !route.backends.is_empty());
        let (_, route) = found
            .filter(|(_, route)| route.source.key.namespace == key.namespace)
            .ok_or("no other Ingress of this namespace serves that host and path")?;
        if route.filters.iter().any(|filter| matches!(filter, Filter::Canary(_))) {
            return Err("an older canary has that path".to_owned());
        }
        let main = self.ingress(&route.source.key).and_then(|main| main.metadata.annotations.as_ref());
        let own = ingress.metadata.annotations.iter().flatten();
        let ignored = own
            .filter(|(key, value)| main.and_then(|all| all.get(*key)) != Some(*value))
            .filter_map(|(key, value)| Some((key.strip_prefix(NGINX)?, value)))
            .filter(|(name, _)| !name.starts_with("canary"));
        let ignored = Vec::from_iter(ignored);
        if let Some((name, _)) = ignored.iter().find(|(name, value)| is_protection(name, value)) {
            return Err(format!(
                "its annotation {name} differs from the main Ingress's, whose annotations apply"
            ));
        }
        let backend = Backend { target: rule.canary.backend.target.clone(), ..route.backends[0].clone() };
        let mut changed = Route::clone(route);
        changed.filters.push(Filter::Canary(Arc::new(Canary { backend, ..rule.canary.clone() })));
        *route = Arc::new(changed);
        let names = Vec::from_iter(ignored.iter().map(|(name, _)| *name)).join(", ");
        Ok((!names.is_empty())
            .then(|| format!("a canary has the main Ingress's annotations, and not its own {names}")))
    }
}
