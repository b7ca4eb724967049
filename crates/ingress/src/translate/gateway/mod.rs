//! Translates Gateway API into the Gateways' part of the routing table, and into statuses. Pure, and always
//! from scratch.
//!
//! All Gateways share the server's address, so listeners with one port and host name are merged. As with
//! Ingresses, a host belongs to the namespace of the oldest Gateway that has it.

mod conditions;
mod listeners;
pub mod objects;
mod routes;
mod rules;
#[cfg(test)]
mod stream_tests;
mod streams;
#[cfg(test)]
mod tests;
mod tls_policies;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use api::core::v1::ObjectReference;
use client::Key;
use ordered::StableSort;
use tree::{Value, json};

use super::{References, Warning, is_shared};
use crate::model::{
    ANY_HOST, GatewayListener, GatewayPorts, PortProtocol, Route, ServicePort, Source, TransportPort,
    VirtualHost,
};
use conditions::{Conditions, Problem, list};
use objects::{CLASS, Kind, Metadata, Objects};
use tls_policies::TlsPolicies;

/// The `controllerName` of our GatewayClasses.
pub const CONTROLLER: &str = "corten.dev/gateway-controller";

/// Gateway API's names for what works, sorted as it requires. The two for timeouts are left out: they limit
/// a whole transfer, and ours limit each pause in it. So is listener isolation: as listeners are merged,
/// it also keeps requests from the routes of other Gateways.
const FEATURES: [&str; 30] = [
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayPort8080",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "TLSRouteModeMixed",
    "TLSRouteModeTerminate",
    "UDPRoute",
];

pub struct Context<'a> {
    pub references: &'a References,
    /// The server's.
    pub addresses: &'a [IpAddr],
    /// The Ingresses' HTTP and HTTPS port.
    pub ingress_ports: [u16; 2],
    pub shared_hosts: &'a [String],
    /// Why ports could not be opened.
    pub port_failures: &'a BTreeMap<TransportPort, String>,
    /// In RFC 3339.
    pub now: &'a str,
}

/// A merge patch for an object's status.
#[derive(Debug)]
pub struct StatusChange {
    pub kind: Kind,
    pub key: Key,
    pub resource_version: String,
    pub status: Value,
}

#[derive(Default)]
pub struct Plan {
    pub table: GatewayPorts,
    /// The ports to open.
    pub ports: BTreeMap<TransportPort, PortProtocol>,
    pub backends: BTreeSet<ServicePort>,
    /// The Secrets and Services that it has looked for, found or not.
    pub secrets: BTreeSet<Key>,
    pub services: BTreeSet<Key>,
    pub sources: BTreeSet<Source>,
    /// The hosts on the Ingresses' ports, each with the oldest object that names it.
    pub named_hosts: BTreeMap<String, ObjectReference>,
    pub statuses: Vec<StatusChange>,
    pub warnings: Vec<(ObjectReference, Warning)>,
}

/// A listener of the table, while routes are added.
#[derive(Default)]
struct MergedListener {
    listener: GatewayListener,
    /// By host name: when its oldest route was created, and its routes from the oldest.
    routes: HashMap<String, (i64, Vec<Arc<Route>>)>,
}

struct Planner<'a> {
    objects: &'a Objects,
    context: &'a Context<'a>,
    plan: Plan,
    merged: BTreeMap<(u16, String), MergedListener>,
    /// The namespace of the Gateway that has each host of a port.
    host_owners: BTreeMap<(u16, String), &'a str>,
    tls_policies: TlsPolicies<'a>,
}

/// Whether any Gateway has one of our classes.
pub fn has_gateways(objects: &Objects) -> bool {
    let ours = || objects.classes.iter().filter(|class| class.spec.controller_name == CONTROLLER);
    objects
        .gateways
        .iter()
        .any(|gateway| ours().any(|class| class.metadata.name == gateway.spec.gateway_class_name))
}

pub fn plan(objects: &Objects, context: &Context<'_>) -> Plan {
    let mut planner = Planner {
        objects,
        context,
        plan: Plan::default(),
        merged: BTreeMap::new(),
        host_owners: BTreeMap::new(),
        tls_policies: TlsPolicies::new(objects),
    };
    let classes = planner.classes();
    let mut gateways = Vec::from_iter(objects.gateways.iter());
    gateways.stable_sort_by_key(|gateway| gateway.metadata.created());
    let mut gateways = ordered::btree_map(gateways.into_iter().filter_map(|gateway| {
        let problem = classes.get(gateway.spec.gateway_class_name.as_str())?;
        Some((gateway.metadata.key(), planner.gateway(gateway, problem.clone())))
    }));
    let mut routes = Vec::from_iter(&objects.routes);
    routes
        .stable_sort_by_cached_key(|(_, route)| (route.metadata.created(), route.metadata.key().to_string()));
    for (kind, route) in routes {
        planner.route(*kind, route, &mut gateways);
    }
    for gateway in gateways.values() {
        planner.gateway_status(gateway);
    }
    planner.tls_policy_statuses();
    let Planner { mut plan, merged, .. } = planner;
    for ((port, name), MergedListener { mut listener, routes }) in merged {
        for (name, (created, routes)) in routes {
            listener.hosts.insert(name, Arc::new(VirtualHost { created, ..VirtualHost::new(&routes) }));
        }
        plan.table.http.entry(port).or_default().insert(name, listener);
    }
    plan
}

impl<'a> Planner<'a> {
    /// Our classes by name, each with the reason why it is not accepted.
    fn classes(&mut self) -> BTreeMap<&'a str, Option<Problem>> {
        let mut classes = BTreeMap::new();
        for class in self.objects.classes.iter().filter(|class| class.spec.controller_name == CONTROLLER) {
            let problem = (!class.spec.parameters_ref.is_null()).then(|| {
                Problem::new("InvalidParameters", "a GatewayClass's parametersRef is not supported")
            });
            let mut conditions = Conditions::new(&class.status, &class.metadata, self.context.now);
            conditions.check("Accepted", problem.as_ref());
            let mut status = json!({"conditions": conditions.finish()});
            // Older CRDs prune the features, so their absence alone is no reason to write.
            if status["conditions"] != class.status["conditions"]
                || !class.status["supportedFeatures"].is_null()
            {
                status["supportedFeatures"] = list(FEATURES.map(|name| json!({"name": name})));
            }
            self.set_status(CLASS, &class.metadata, &class.status, status);
            classes.insert(class.metadata.name.as_str(), problem);
        }
        classes
    }

    fn set_status(&mut self, kind: Kind, metadata: &Metadata, old: &Value, status: Value) {
        if status.as_object().into_iter().flatten().any(|(field, value)| old[field.as_str()] != *value) {
            let (key, resource_version) = (metadata.key(), metadata.resource_version.clone());
            self.plan.statuses.push(StatusChange { kind, key, resource_version, status });
        }
    }

    /// Gives a host of a port to a Gateway's namespace, unless another has it. `user` is the object that names it.
    fn claim_host(
        &mut self,
        port: u16,
        host: &str,
        namespace: &'a str,
        user: ObjectReference,
    ) -> Result<(), Problem> {
        let owner = *self.host_owners.entry((port, host.to_owned())).or_insert(namespace);
        if owner != namespace && !is_shared(host, self.context.shared_hosts) {
            let remedy = "an administrator can share it with --ingress-shared-hosts";
            let message = format!("{host} belongs to an older Gateway in another namespace; {remedy}");
            return Err(Problem::new("HostnameConflict", message));
        }
        if host != ANY_HOST && self.context.ingress_ports.contains(&port) {
            self.plan.named_hosts.entry(host.to_owned()).or_insert(user);
        }
        Ok(())
    }
}
