//! Validates Gateways and their listeners, and writes their statuses.

use std::sync::Arc;

use tree::{Value, json};

use super::conditions::{Conditions, Problem, items, list};
use super::objects::{GATEWAY, GROUP, Gateway, Kind, Listener, Reference, TLS_ROUTE};
use super::{MergedListener, Planner, streams};
use crate::model::{ANY_HOST, Certificate, GatewayListener, PortProtocol, TlsListener, TransportPort};
use crate::translate::{Warning, secrets};

pub struct GatewayState<'a> {
    pub gateway: &'a Gateway,
    not_accepted: Option<Problem>,
    not_programmed: Option<Problem>,
    pub listeners: Vec<ListenerState<'a>>,
}

pub struct ListenerState<'a> {
    pub listener: &'a Listener,
    /// The kinds of routes that it takes.
    pub kinds: Vec<Kind>,
    pub attached_routes: usize,
    pub certificates: Vec<Arc<Certificate>>,
    /// Whether it is in the table.
    pub is_served: bool,
    not_accepted: Option<Problem>,
    unresolved: Option<Problem>,
}

impl<'a> Planner<'a> {
    /// Call it from the oldest Gateway on. `of_class` is what is wrong with its class.
    pub(super) fn gateway(&mut self, gateway: &'a Gateway, of_class: Option<Problem>) -> GatewayState<'a> {
        let (spec, own) =
            (&gateway.spec, Vec::from_iter(self.context.addresses.iter().map(ToString::to_string)));
        let has_parameters = !spec.infrastructure["parametersRef"].is_null();
        let not_accepted = of_class.or_else(|| {
            has_parameters
                .then(|| Problem::new("InvalidParameters", "infrastructure.parametersRef is not supported"))
        });
        let is_own = |address| {
            self.context.addresses.contains(&address) || self.objects.node_addresses.contains(&address)
        };
        let is_other = |candidate: &Value| {
            candidate["value"].as_str().is_some_and(|value| !value.parse().is_ok_and(is_own))
        };
        let not_programmed = spec.addresses.iter().any(is_other).then(|| {
            Problem::new(
                "AddressNotUsable",
                format!("every Gateway has the addresses of the nodes that serve it: {}", own.join(", ")),
            )
        });
        if !spec.tls["backend"].is_null() {
            let message =
                "tls.backend is not supported; backends that require a client certificate refuse requests";
            let warning = Warning::new("UnsupportedValue", message);
            self.plan.warnings.push((GATEWAY.reference(&gateway.metadata), warning));
        }
        let may_serve = not_accepted.is_none() && not_programmed.is_none();
        let listeners =
            spec.listeners.iter().map(|listener| self.listener(gateway, listener, may_serve)).collect();
        GatewayState { gateway, not_accepted, not_programmed, listeners }
    }

    fn listener(
        &mut self,
        gateway: &'a Gateway,
        listener: &'a Listener,
        may_serve: bool,
    ) -> ListenerState<'a> {
        let mut state = ListenerState {
            listener,
            kinds: Vec::new(),
            attached_routes: 0,
            certificates: Vec::new(),
            is_served: false,
            not_accepted: None,
            unresolved: None,
        };
        let Some(protocol) = listener.port_protocol() else {
            let message = "only HTTP, HTTPS, TLS, TCP and UDP are supported";
            state.not_accepted = Some(Problem::new("UnsupportedProtocol", message));
            return state;
        };
        state.not_accepted = streams::conflict(gateway, listener);
        let is_tls = listener.terminates_tls();
        let (supported, requested) = (listener.route_kinds(), &listener.allowed_routes.kinds);
        let is_allowed =
            |kind: &Kind| requested.is_empty() || requested.iter().any(|it| it.is(GROUP, kind.name));
        state.kinds = supported.iter().copied().filter(is_allowed).collect();
        if requested.iter().any(|it| !supported.iter().any(|kind| it.is(GROUP, kind.name))) {
            let names = Vec::from_iter(supported.iter().map(|kind| kind.name)).join(" and ");
            let message = format!("the protocol {} takes only {names}", listener.protocol);
            state.unresolved = Some(Problem::new("InvalidRouteKinds", message));
        }
        let references = listener.tls.certificate_refs.iter().filter(|_| is_tls);
        let certificates =
            match references.map(|it| self.certificate(gateway, it)).collect::<Result<Vec<_>, _>>() {
                Ok(all) if is_tls && all.is_empty() => {
                    Err(Problem::new("InvalidCertificateRef", "it names no certificate"))
                }
                result => result,
            };
        // Served without them, it would let in clients that they keep out.
        let verifies_clients =
            !gateway.spec.tls["frontend"].is_null() || !listener.tls.frontend_validation.is_null();
        if (is_tls && verifies_clients) || (protocol == PortProtocol::Tls && !listener.tls.options.is_empty())
        {
            let message = "TLS options and the validation of client certificates are not supported";
            state.not_accepted = Some(Problem::new("UnsupportedValue", message));
        }
        match certificates {
            Err(problem) => state.unresolved = Some(problem),
            Ok(certificates) if may_serve && state.not_accepted.is_none() => {
                state.not_accepted = self.serve(gateway, listener, protocol, &certificates).err();
                state.certificates = certificates;
                state.is_served = state.not_accepted.is_none();
            }
            Ok(_) => {}
        }
        state
    }

    fn certificate(&mut self, gateway: &Gateway, reference: &Reference) -> Result<Arc<Certificate>, Problem> {
        let (namespace, key) = (&gateway.metadata.namespace, reference.key(&gateway.metadata.namespace));
        let invalid = |cause: &str| Problem::new("InvalidCertificateRef", format!("{key}: {cause}"));
        if !reference.is("", "Secret") {
            return Err(invalid("only Secrets are supported"));
        }
        if !self.objects.may_refer(GATEWAY, namespace, "Secret", &key) {
            return Err(Problem::new(
                "RefNotPermitted",
                format!("no ReferenceGrant allows the Secret {key}"),
            ));
        }
        self.plan.secrets.insert(key.clone());
        let secret = self
            .context
            .references
            .secrets
            .get_key(&key)
            .ok_or_else(|| invalid("the Secret does not exist"))?;
        secrets::certificate(&secret).map_err(|error| invalid(&error))
    }

    /// Adds a valid listener to the table, unless its port or host cannot be had.
    fn serve(
        &mut self,
        gateway: &'a Gateway,
        listener: &Listener,
        protocol: PortProtocol,
        certificates: &[Arc<Certificate>],
    ) -> Result<(), Problem> {
        let (port, metadata, created) =
            (listener.transport_port(), &gateway.metadata, gateway.metadata.created());
        self.check_sharing(listener, protocol)?;
        self.claim_host(listener.port, &listener.hostname, &metadata.namespace, GATEWAY.reference(metadata))?;
        self.plan.ports.insert(port, protocol);
        if let Some(failure) = self.context.port_failures.get(&port) {
            self.plan.warnings.push((GATEWAY.reference(metadata), Warning::new("PortUnavailable", failure)));
            return Err(Problem::new("PortUnavailable", failure));
        }
        let (number, host) = (listener.port, listener.hostname.clone());
        if listener.route_kinds() == [TLS_ROUTE] {
            let listeners = self.plan.table.tls.entry(number).or_default();
            listeners.entry(host).or_insert_with(|| TlsListener { created, ..TlsListener::default() });
        } else if matches!(protocol, PortProtocol::Http | PortProtocol::Tls) {
            let merged = self.merged.entry((number, host)).or_insert_with(|| MergedListener {
                listener: GatewayListener { created, ..GatewayListener::default() },
                ..MergedListener::default()
            });
            merged.listener.certificates.extend_from_slice(certificates);
        }
        Ok(())
    }

    /// Whether a listener can share its port with the Ingresses and with older Gateways.
    fn check_sharing(&self, listener: &Listener, protocol: PortProtocol) -> Result<(), Problem> {
        let (port, host) = (listener.transport_port(), &listener.hostname);
        let mut of_ingresses =
            self.context.ingress_ports.into_iter().zip([PortProtocol::Http, PortProtocol::Tls]);
        let of_ingresses =
            of_ingresses.find(|(number, _)| TransportPort::Tcp(*number) == port).map(|(_, it)| it);
        let user = match of_ingresses.or(self.plan.ports.get(&port).copied()) {
            Some(PortProtocol::Tcp | PortProtocol::Udp) => Some("by an older Gateway"),
            Some(PortProtocol::Http) if protocol != PortProtocol::Http => Some("for HTTP"),
            Some(PortProtocol::Tls) if protocol != PortProtocol::Tls => Some("for HTTPS or TLS"),
            _ => None,
        };
        if let Some(user) = user {
            return Err(Problem::new("ProtocolConflict", format!("port {port} is used {user}")));
        }
        // Without a host name, their routes' host names keep an HTTPS and a TLS listener apart.
        let has_other_protocol = match listener.route_kinds() {
            [TLS_ROUTE] => self.merged.contains_key(&(listener.port, host.clone())),
            _ => self.plan.table.tls.get(&listener.port).is_some_and(|all| all.contains_key(host)),
        };
        if has_other_protocol && host != ANY_HOST {
            let message = format!("an older Gateway has {host} on port {port} with another protocol");
            return Err(Problem::new("HostnameConflict", message));
        }
        Ok(())
    }

    pub(super) fn gateway_status(&mut self, state: &GatewayState<'_>) {
        let (gateway, listeners) = (state.gateway, &state.listeners);
        let mut conditions = Conditions::new(&gateway.status, &gateway.metadata, self.context.now);
        let invalid = Vec::from_iter(
            listeners.iter().filter(|it| it.not_accepted.is_some()).map(|it| &*it.listener.name),
        );
        if state.not_accepted.is_some() || invalid.is_empty() {
            conditions.check("Accepted", state.not_accepted.as_ref());
        } else {
            let message = format!("see the status of the listeners {}", invalid.join(", "));
            conditions.add("Accepted", invalid.len() < listeners.len(), "ListenersNotValid", &message);
        }
        let is_served = listeners.iter().any(|listener| listener.is_served);
        let idle = Problem::new("Invalid", "no listener is served");
        conditions.check("Programmed", state.not_programmed.as_ref().or((!is_served).then_some(&idle)));
        let addresses = self.context.addresses.iter().filter(|_| is_served);
        let addresses = addresses.map(|address| json!({"type": "IPAddress", "value": address.to_string()}));
        let listeners = list(listeners.iter().map(|listener| self.listener_status(gateway, listener)));
        let status =
            json!({"conditions": conditions.finish(), "addresses": list(addresses), "listeners": listeners});
        self.set_status(GATEWAY, &gateway.metadata, &gateway.status, status);
    }

    fn listener_status(&self, gateway: &Gateway, state: &ListenerState<'_>) -> Value {
        let (name, null) = (state.listener.name.as_str(), Value::Null);
        let old = items(&gateway.status["listeners"]).find(|old| old["name"] == name).unwrap_or(&null);
        let mut conditions = Conditions::new(old, &gateway.metadata, self.context.now);
        conditions.check("Accepted", state.not_accepted.as_ref());
        conditions.check("ResolvedRefs", state.unresolved.as_ref());
        let idle = Problem::new("Invalid", "see the other conditions, and those of the Gateway");
        conditions.check("Programmed", (!state.is_served).then_some(&idle));
        if let Some(conflict) =
            state.not_accepted.as_ref().filter(|problem| problem.reason.ends_with("Conflict"))
        {
            conditions.add("Conflicted", true, conflict.reason, &conflict.message);
        }
        let kinds = list(state.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name})));
        json!({"name": name, "supportedKinds": kinds, "attachedRoutes": state.attached_routes, "conditions": conditions.finish()})
    }
}
