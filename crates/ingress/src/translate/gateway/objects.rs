//! Gateway API's objects, with the fields that are used. Their CRDs are the user's, so there are no typed
//! structs for them in `api`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::core::v1::{ConfigMap, ObjectReference};
use api::meta::v1::Time;
use client::{Gvr, Key};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tree::Value;

use crate::model::{PortProtocol, TransportPort};

pub const GROUP: &str = "gateway.networking.k8s.io";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    pub name: &'static str,
    pub plural: &'static str,
    pub version: &'static str,
}

pub const CLASS: Kind = Kind { name: "GatewayClass", plural: "gatewayclasses", version: "v1" };
pub const GATEWAY: Kind = Kind { name: "Gateway", plural: "gateways", version: "v1" };
pub const HTTP_ROUTE: Kind = Kind { name: "HTTPRoute", plural: "httproutes", version: "v1" };
pub const GRPC_ROUTE: Kind = Kind { name: "GRPCRoute", plural: "grpcroutes", version: "v1" };
pub const TLS_ROUTE: Kind = Kind { name: "TLSRoute", plural: "tlsroutes", version: "v1" };
pub const TCP_ROUTE: Kind = Kind { name: "TCPRoute", plural: "tcproutes", version: "v1" };
pub const UDP_ROUTE: Kind = Kind { name: "UDPRoute", plural: "udproutes", version: "v1" };
/// Older releases of the CRDs lack `v1`.
pub const GRANT: Kind = Kind { name: "ReferenceGrant", plural: "referencegrants", version: "v1beta1" };
pub const TLS_POLICY: Kind = Kind { name: "BackendTLSPolicy", plural: "backendtlspolicies", version: "v1" };
/// The versions that are read of the kinds that were experimental, in the order of preference.
pub const VERSIONS: [&str; 3] = ["v1", "v1alpha3", "v1alpha2"];

/// The key of a ConfigMap that has a BackendTLSPolicy's CAs.
pub const CA_KEY: &str = "ca.crt";

impl Kind {
    /// Whether it is the same in any version.
    pub fn is(self, other: Kind) -> bool {
        self.name == other.name
    }

    /// Whether it is a route for connections or datagrams, and not for requests.
    pub fn is_stream_route(self) -> bool {
        [TLS_ROUTE, TCP_ROUTE, UDP_ROUTE].into_iter().any(|kind| self.is(kind))
    }

    pub fn gvr(self) -> Gvr {
        Gvr::new(GROUP, self.version, self.plural)
    }

    pub fn reference(self, metadata: &Metadata) -> ObjectReference {
        ObjectReference {
            api_version: Some(format!("{GROUP}/{}", self.version)),
            kind: Some(self.name.into()),
            namespace: Some(metadata.namespace.clone()).filter(|namespace| !namespace.is_empty()),
            name: Some(metadata.name.clone()),
            uid: Some(metadata.uid.clone()),
            ..ObjectReference::default()
        }
    }
}

/// Everything that a plan reads, except Services and Secrets.
#[derive(Default)]
pub struct Objects {
    pub classes: Vec<Arc<Object<ClassSpec>>>,
    pub gateways: Vec<Arc<Gateway>>,
    pub routes: Vec<(Kind, Arc<Object<RouteSpec>>)>,
    pub grants: Vec<Arc<Object<GrantSpec>>>,
    pub namespaces: Vec<Arc<MetadataOnly>>,
    pub tls_policies: Vec<(Kind, Arc<Object<TlsPolicySpec>>)>,
    /// Those that the policies name.
    pub config_maps: BTreeMap<Key, Arc<ConfigMap>>,
    /// All addresses of the nodes that serve, Ready or not. A Gateway may ask for any of them.
    pub node_addresses: BTreeSet<IpAddr>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Object<S: Default> {
    pub metadata: Metadata,
    pub spec: S,
    pub status: Value,
}

pub type Gateway = Object<GatewaySpec>;
pub type MetadataOnly = Object<IgnoredAny>;

impl<S: Default + DeserializeOwned> api::Read for Object<S> {
    fn read_exactly(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
    }
}

impl<S: Default + DeserializeOwned + Send + Sync + 'static> client::Object for Object<S> {
    fn namespace(&self) -> &str {
        &self.metadata.namespace
    }

    fn name(&self) -> &str {
        &self.metadata.name
    }

    fn resource_version(&self) -> &str {
        &self.metadata.resource_version
    }

    fn is_same(&self, other: &Self) -> bool {
        self.metadata.uid == other.metadata.uid
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    pub generation: i64,
    pub creation_timestamp: Option<Time>,
    pub labels: Option<BTreeMap<String, String>>,
}

impl Metadata {
    pub fn key(&self) -> Key {
        Key::new(&self.namespace, &self.name)
    }

    /// In seconds since the epoch.
    pub fn created(&self) -> i64 {
        self.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second())
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClassSpec {
    pub controller_name: String,
    pub parameters_ref: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewaySpec {
    pub gateway_class_name: String,
    pub listeners: Vec<Listener>,
    pub addresses: Vec<Value>,
    pub infrastructure: Value,
    pub tls: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Listener {
    pub name: String,
    pub hostname: String,
    pub port: u16,
    pub protocol: String,
    pub tls: ListenerTls,
    pub allowed_routes: AllowedRoutes,
}

impl Listener {
    /// `None` if its protocol is not supported.
    pub fn port_protocol(&self) -> Option<PortProtocol> {
        Some(match self.protocol.as_str() {
            "HTTP" => PortProtocol::Http,
            "HTTPS" | "TLS" => PortProtocol::Tls,
            "TCP" => PortProtocol::Tcp,
            "UDP" => PortProtocol::Udp,
            _ => return None,
        })
    }

    pub fn transport_port(&self) -> TransportPort {
        if self.protocol == "UDP" { TransportPort::Udp(self.port) } else { TransportPort::Tcp(self.port) }
    }

    pub fn route_kinds(&self) -> &'static [Kind] {
        match self.protocol.as_str() {
            "HTTP" | "HTTPS" => &[HTTP_ROUTE, GRPC_ROUTE],
            "TLS" => &[TLS_ROUTE],
            "TCP" => &[TCP_ROUTE],
            "UDP" => &[UDP_ROUTE],
            _ => &[],
        }
    }

    pub fn terminates_tls(&self) -> bool {
        self.protocol == "HTTPS" || (self.protocol == "TLS" && self.tls.mode != "Passthrough")
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListenerTls {
    pub mode: String,
    pub certificate_refs: Vec<Reference>,
    pub options: BTreeMap<String, String>,
    /// Where the experimental CRDs before v1.4 ask for client certificates.
    pub frontend_validation: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AllowedRoutes {
    pub kinds: Vec<Reference>,
    /// `from` and `selector`.
    pub namespaces: Value,
}

/// Any of the API's references. Each kind of them has some of these fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reference {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
    pub section_name: Option<String>,
    pub port: Option<i32>,
    pub weight: Option<u32>,
    pub filters: Vec<Value>,
}

impl Reference {
    /// Whether it refers to this kind, which must be the default for this sort of reference.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.group.as_deref().is_none_or(|own| own == group)
            && self.kind.as_deref().is_none_or(|own| own == kind)
    }

    /// `namespace` is that of the object that has the reference.
    pub fn key(&self, namespace: &str) -> Key {
        Key::new(self.namespace.as_deref().unwrap_or(namespace), &self.name)
    }
}

/// Of any kind of route.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RouteSpec {
    /// Untyped, because the status repeats them.
    pub parent_refs: Vec<Value>,
    pub hostnames: Vec<String>,
    pub rules: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    pub matches: Vec<Value>,
    pub filters: Vec<Value>,
    pub backend_refs: Vec<Reference>,
    pub timeouts: BTreeMap<String, String>,
    pub retry: Value,
    pub session_persistence: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct GrantSpec {
    pub from: Vec<Reference>,
    pub to: Vec<Reference>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TlsPolicySpec {
    pub target_refs: Vec<Reference>,
    pub validation: TlsValidation,
    pub options: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TlsValidation {
    pub ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known: String,
    pub hostname: String,
    pub subject_alt_names: Vec<Value>,
}

impl Objects {
    /// Whether an object of `kind` in `namespace` may refer to `target`, which is of a core kind.
    pub fn may_refer(&self, kind: Kind, namespace: &str, target_kind: &str, target: &Key) -> bool {
        let is_from =
            |from: &Reference| from.is(GROUP, kind.name) && from.namespace.as_deref() == Some(namespace);
        let is_to = |to: &Reference| to.is("", target_kind) && (to.name.is_empty() || to.name == target.name);
        let mut grants = self.grants.iter().filter(|grant| grant.metadata.namespace == target.namespace);
        namespace == target.namespace
            || grants.any(|grant| grant.spec.from.iter().any(is_from) && grant.spec.to.iter().any(is_to))
    }
}
