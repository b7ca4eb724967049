//! Attaches routes to listeners, and writes their statuses.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::labels::LabelSelector;
use client::Key;
use ordered::CollectOrdered;
use tree::{Value, json};

use super::conditions::{Conditions, Problem, items, list};
use super::listeners::GatewayState;
use super::objects::{GATEWAY, GROUP, Kind, Listener, Object, Reference, RouteSpec, UDP_ROUTE};
use super::rules::Rules;
use super::{CONTROLLER, Planner};
use crate::model::{Source, covers};

type Route = Object<RouteSpec>;

/// The host names that both a listener and a route have.
fn intersection<'a>(listener: &'a str, route: &'a [String]) -> BTreeSet<&'a str> {
    let narrower = |name: &'a String| match (covers(listener, name), covers(name, listener)) {
        (true, _) => Some(name.as_str()),
        (false, is_covered) => is_covered.then_some(listener),
    };
    if route.is_empty() {
        ordered::btree_set([listener])
    } else {
        route.iter().filter_map(narrower).collect_set()
    }
}

impl<'a> Planner<'a> {
    /// Call it from the oldest route on. `gateways` are ours.
    pub(super) fn route(
        &mut self,
        kind: Kind,
        route: &Route,
        gateways: &mut BTreeMap<Key, GatewayState<'a>>,
    ) {
        let is_ours = |entry: &&Value| entry["controllerName"] == CONTROLLER;
        let old = || items(&route.status["parents"]);
        let (mut rules, mut attached, mut entries) = (None, BTreeSet::new(), Vec::new());
        for raw in &route.spec.parent_refs {
            let Ok(parent) = tree::from_value::<Reference>(raw) else { continue };
            let gateway = gateways.get_mut(&parent.key(&route.metadata.namespace));
            let Some(gateway) = gateway.filter(|_| parent.is(GROUP, GATEWAY.name)) else { continue };
            let rules = rules.get_or_insert_with(|| self.rules(kind, route));
            let refusal = self.attach(kind, route, rules, &parent, gateway, &mut attached).err();
            let null = Value::Null;
            let before = old().filter(is_ours).find(|entry| entry["parentRef"] == *raw).unwrap_or(&null);
            let mut conditions = Conditions::new(before, &route.metadata, self.context.now);
            let unsupported = rules.unsupported.as_ref();
            conditions.check("Accepted", refusal.as_ref().or(unsupported.filter(|_| !rules.has_valid_rule)));
            conditions.check("ResolvedRefs", rules.unresolved.as_ref());
            if let Some(problem) = unsupported.filter(|_| refusal.is_none() && rules.has_valid_rule) {
                conditions.add("PartiallyInvalid", true, problem.reason, &problem.message);
            }
            entries.push(json!({"parentRef": raw.clone(), "controllerName": CONTROLLER, "conditions": conditions.finish()}));
        }
        // Other controllers' entries stay, and their order is no reason to write.
        if !old().filter(is_ours).eq(&entries) {
            let parents = list(old().filter(|entry| !is_ours(entry)).cloned().chain(entries));
            self.set_status(kind, &route.metadata, &route.status, json!({"parents": parents}));
        }
    }

    /// `attached` has the Gateways and listeners that the route has through earlier parents.
    fn attach(
        &mut self,
        kind: Kind,
        route: &Route,
        rules: &Rules,
        parent: &Reference,
        state: &mut GatewayState<'a>,
        attached: &mut BTreeSet<(Key, &'a str)>,
    ) -> Result<(), Problem> {
        let gateway = &state.gateway.metadata;
        let mut listeners = Vec::from_iter(&mut state.listeners);
        listeners.retain(|it| {
            parent.section_name.as_ref().is_none_or(|name| *name == it.listener.name)
                && parent.port.is_none_or(|port| port == i32::from(it.listener.port))
        });
        if listeners.is_empty() {
            return Err(Problem::new(
                "NoMatchingParent",
                "the Gateway has no listener with this name and port",
            ));
        }
        let namespace = &route.metadata.namespace;
        listeners.retain(|it| {
            it.kinds.iter().any(|own| own.is(kind)) && self.admits(it.listener, &gateway.namespace, namespace)
        });
        if listeners.is_empty() {
            return Err(Problem::new(
                "NotAllowedByListeners",
                "no listener allows this kind of route from this namespace",
            ));
        }
        let mut result =
            Err(Problem::new("NoMatchingListenerHostname", "no listener has one of the route's host names"));
        for state in listeners {
            let listener = state.listener;
            let mut hosts = intersection(&listener.hostname, &route.spec.hostnames);
            hosts.retain(|host| {
                let user = kind.reference(&route.metadata);
                let claim =
                    state.is_served.then(|| self.claim_host(listener.port, host, &gateway.namespace, user));
                let Some(Err(problem)) = claim else { return true };
                let warning = crate::translate::Warning::new("HostConflict", &problem.message);
                self.plan.warnings.push((kind.reference(&route.metadata), warning));
                result = result.clone().or(Err(problem));
                false
            });
            if hosts.is_empty() {
                continue;
            }
            result = Ok(());
            if !attached.insert((gateway.key(), &listener.name)) {
                continue;
            }
            for service in rules.services.iter().filter(|_| !kind.is(UDP_ROUTE)) {
                self.tls_policies.add_gateway(service, &gateway.key());
            }
            state.attached_routes += usize::from(rules.has_valid_rule);
            if !state.is_served {
                continue;
            }
            if kind.is_stream_route() {
                let Some(first) = rules.routes.first() else { continue };
                self.add_stream_route(kind, &route.metadata, first, state, hosts);
            } else if let Some(merged) = self.merged.get_mut(&(listener.port, listener.hostname.clone())) {
                for host in hosts {
                    let (_, routes) = merged
                        .routes
                        .entry(host.to_owned())
                        .or_insert((route.metadata.created(), Vec::new()));
                    routes.extend(rules.routes.iter().cloned());
                }
            }
            let backends = rules.routes.iter().flat_map(|route| &route.backends);
            self.plan.backends.extend(backends.filter_map(|backend| backend.target.clone()));
            self.plan.sources.insert(Source { kind: kind.name.into(), key: route.metadata.key() });
        }
        result
    }

    /// Whether a listener of a Gateway in the namespace `own` takes routes from `namespace`.
    fn admits(&self, listener: &Listener, own: &str, namespace: &str) -> bool {
        let allowed = &listener.allowed_routes.namespaces;
        match allowed["from"].as_str().unwrap_or("Same") {
            "All" => true,
            "Same" => namespace == own,
            "Selector" => {
                let selector =
                    LabelSelector::from_value(&allowed["selector"]).and_then(|it| it.to_selector().ok());
                let found = self.objects.namespaces.iter().find(|it| it.metadata.name == namespace);
                selector
                    .zip(found)
                    .is_some_and(|(selector, found)| selector.matches_map(found.metadata.labels.as_ref()))
            }
            _ => false,
        }
    }
}
