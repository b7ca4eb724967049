//! Applies BackendTLSPolicies to Services, and writes their statuses.
//!
//! **Invariant:** a backend that a policy names gets TLS with that policy's verification, or no request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::core::v1::Service;
use client::{Key, key_of};
use ordered::StableSort;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tree::{Value, json};

use super::conditions::{Conditions, Problem, items, list};
use super::objects::{CA_KEY, GATEWAY, GROUP, Kind, Object, Objects, Reference, TlsPolicySpec};
use super::{CONTROLLER, Planner};
use crate::model::{AlternativeName, BackendTls};

/// The API's limit on the entries of a policy's status.
const MAX_ANCESTORS: usize = 16;

type Policy = Object<TlsPolicySpec>;

/// What the policies say about one port of a Service.
pub enum Requirement {
    None,
    Tls(Arc<BackendTls>),
    /// TLS is asked for, and cannot be given as asked.
    Unavailable,
}

struct PolicyState<'a> {
    kind: Kind,
    policy: &'a Policy,
    /// `None` if it is invalid.
    settings: Option<Arc<BackendTls>>,
    not_accepted: Option<Problem>,
    unresolved: Option<Problem>,
    /// The Gateways that have a route to one of its Services.
    gateways: BTreeSet<Key>,
}

pub struct TlsPolicies<'a> {
    states: Vec<PolicyState<'a>>,
    /// By Service: port names with indexes into `states`, from the oldest policy. No name stands for all ports.
    targets: BTreeMap<Key, Vec<(Option<&'a str>, usize)>>,
}

impl<'a> TlsPolicies<'a> {
    pub fn new(objects: &'a Objects) -> TlsPolicies<'a> {
        let mut all = Vec::from_iter(&objects.tls_policies);
        all.stable_sort_by_key(|(_, policy)| (policy.metadata.created(), policy.metadata.key()));
        let mut policies = TlsPolicies { states: Vec::new(), targets: BTreeMap::new() };
        for (index, (kind, policy)) in all.into_iter().enumerate() {
            let mut state = read(*kind, policy, objects);
            for target in policy.spec.target_refs.iter().filter(|target| target.is("", "Service")) {
                let port = target.section_name.as_deref().filter(|name| !name.is_empty());
                let service = Key::new(&policy.metadata.namespace, &target.name);
                let others = policies.targets.entry(service).or_default();
                if others.iter().any(|(other, _)| *other == port) {
                    let message =
                        format!("an older policy has the same target in the Service {}", target.name);
                    state.not_accepted = Some(Problem::new("Conflicted", message));
                }
                others.push((port, index));
            }
            policies.states.push(state);
        }
        policies
    }

    /// A policy for the port has precedence over one for the whole Service. One for a port that the Service
    /// lacks may be meant for any of its ports.
    pub fn requirement(&mut self, service: &Service, port: Option<&str>) -> Requirement {
        let Some(targets) = self.targets.get(&key_of(service)) else { return Requirement::None };
        let ports = || service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        let mut otherwise = Requirement::None;
        for (name, index) in targets.iter().filter_map(|(name, index)| Some(((*name)?, *index))) {
            if !ports().any(|port| port.name.as_deref() == Some(name)) {
                let message = format!("the Service {} has no port {name}", key_of(service).name);
                self.states[index].not_accepted.get_or_insert(Problem::new("TargetNotFound", message));
                otherwise = Requirement::Unavailable;
            }
        }
        let find = |needle: Option<&str>| targets.iter().find(|(name, _)| *name == needle);
        find(port).or_else(|| find(None)).map_or(otherwise, |(_, index)| {
            self.states[*index].settings.clone().map_or(Requirement::Unavailable, Requirement::Tls)
        })
    }

    /// Records that a Gateway has a route to a Service.
    pub fn add_gateway(&mut self, service: &Key, gateway: &Key) {
        for (_, index) in self.targets.get(service).into_iter().flatten() {
            self.states[*index].gateways.insert(gateway.clone());
        }
    }
}

fn read<'a>(kind: Kind, policy: &'a Policy, objects: &Objects) -> PolicyState<'a> {
    let (mut authorities, mut unresolved) = (Vec::new(), None);
    for reference in &policy.spec.validation.ca_certificate_refs {
        match read_authorities(reference, &policy.metadata.namespace, objects) {
            Ok(certificates) => authorities.extend(certificates),
            Err(problem) => unresolved = unresolved.or(Some(problem)),
        }
    }
    let (settings, not_accepted) = match read_settings(&policy.spec, authorities) {
        Ok(settings) => (unresolved.is_none().then(|| Arc::new(settings)), None),
        Err(problem) => (None, Some(problem)),
    };
    PolicyState { kind, policy, settings, not_accepted, unresolved, gateways: BTreeSet::new() }
}

fn read_authorities(
    reference: &Reference,
    namespace: &str,
    objects: &Objects,
) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let name = &reference.name;
    if !reference.is("", "ConfigMap") {
        return Err(Problem::new("InvalidKind", format!("the CA {name} is not a ConfigMap")));
    }
    let invalid =
        |cause: &str| Problem::new("InvalidCACertificateRef", format!("the ConfigMap {name} {cause}"));
    let map = objects.config_maps.get(&Key::new(namespace, name)).ok_or_else(|| invalid("does not exist"))?;
    let pem = map.data.as_ref().and_then(|data| data.get(CA_KEY)).map_or("", String::as_str);
    let is_valid = |der: &CertificateDer<'_>| RootCertStore::empty().add(der.clone()).is_ok();
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
    certificates
        .filter(|all| !all.is_empty() && all.iter().all(is_valid))
        .ok_or_else(|| invalid(&format!("has no valid certificates in the key {CA_KEY}")))
}

fn read_settings(spec: &TlsPolicySpec, found: Vec<CertificateDer<'static>>) -> Result<BackendTls, Problem> {
    let validation = &spec.validation;
    let invalid = |cause: &str| Problem::new("Invalid", format!("{cause}; requests to the backend fail"));
    if !spec.options.is_empty() {
        return Err(invalid("options are not supported"));
    }
    let authorities = match (validation.well_known.as_str(), validation.ca_certificate_refs.is_empty()) {
        ("System", true) => None,
        ("", false) if found.is_empty() => {
            let message = "none of the caCertificateRefs is valid; requests to the backend fail";
            return Err(Problem::new("NoValidCACertificate", message));
        }
        ("", false) => Some(found),
        _ => return Err(invalid("give either caCertificateRefs or `wellKnownCACertificates: System`")),
    };
    let server_name = ServerName::try_from(validation.hostname.clone())
        .map_err(|_| invalid("hostname is not a host name"))?;
    let name =
        |entry: &Value| match (entry["type"].as_str(), entry["hostname"].as_str(), entry["uri"].as_str()) {
            (Some("Hostname"), Some(host), _) => Ok(AlternativeName::Hostname(host.to_owned())),
            (Some("URI"), _, Some(uri)) => Ok(AlternativeName::Uri(uri.to_owned())),
            _ => Err(invalid("each of the subjectAltNames must be a Hostname or a URI")),
        };
    let names = validation.subject_alt_names.iter().map(name).collect::<Result<_, _>>()?;
    Ok(BackendTls::new(server_name, authorities, names))
}

impl Planner<'_> {
    /// Call it after all routes are attached.
    pub(super) fn tls_policy_statuses(&mut self) {
        let (is_ours, null) = (|entry: &&Value| entry["controllerName"] == CONTROLLER, Value::Null);
        for state in std::mem::take(&mut self.tls_policies.states) {
            let (policy, now) = (state.policy, self.context.now);
            let old = || items(&policy.status["ancestors"]);
            let others = || old().filter(|entry| !is_ours(entry));
            let entry = |gateway: &Key| {
                let ancestor = json!({"group": GROUP, "kind": GATEWAY.name,
                    "namespace": &*gateway.namespace, "name": &*gateway.name});
                let before = old().filter(is_ours).find(|entry| entry["ancestorRef"] == ancestor);
                let mut conditions = Conditions::new(before.unwrap_or(&null), &policy.metadata, now);
                conditions.check("Accepted", state.not_accepted.as_ref());
                conditions.check("ResolvedRefs", state.unresolved.as_ref());
                json!({"ancestorRef": ancestor, "controllerName": CONTROLLER, "conditions": conditions.finish()})
            };
            let capacity = MAX_ANCESTORS.saturating_sub(others().count());
            let entries = Vec::from_iter(state.gateways.iter().take(capacity).map(entry));
            if !old().filter(is_ours).eq(&entries) {
                let status = json!({"ancestors": list(others().cloned().chain(entries))});
                self.set_status(state.kind, &policy.metadata, &policy.status, status);
            }
        }
    }
}
