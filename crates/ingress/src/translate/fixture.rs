//! A cluster in memory for the tests of translations, and requests against the resulting table.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::Read;
use client::{Store, key_of};
use http::{HeaderMap, HeaderName};
use tree::{Value, json};

use super::gateway::objects::{
    GRPC_ROUTE, HTTP_ROUTE, Kind, Objects, TCP_ROUTE, TLS_POLICY, TLS_ROUTE, UDP_ROUTE,
};
use super::{Changes, Config, Ingress, Planner, References, gateway};
use crate::model::{Filter, ListenPort, PortProtocol, RequestView, Route, Table, TransportPort, VirtualHost};

#[derive(Default)]
pub struct Cluster {
    pub planner: Planner,
    pub table: Table,
    pub references: References,
    pub objects: Objects,
    pub gateways: gateway::Plan,
    pub shared_hosts: Vec<String>,
    pub port_failures: BTreeMap<TransportPort, String>,
    /// The age of the next object.
    seconds: u8,
}

fn read<T: Read>(object: &Value) -> Arc<T> {
    Arc::new(T::read(&object.to_string()).unwrap())
}

fn put<T: client::Object>(store: &Store<T>, object: &Value) -> Arc<T> {
    let object = read::<T>(object);
    store.put(object.clone());
    object
}

pub fn yaml(text: &str) -> Value {
    apimachinery::codec::yaml::parse(text.as_bytes()).unwrap().0
}

impl Cluster {
    pub fn sharing(hosts: &[&str]) -> Cluster {
        let shared_hosts = Vec::from_iter(hosts.iter().map(|host| (*host).to_owned()));
        Cluster::with(Config { shared_hosts, ..Config::default() })
    }

    pub fn with(config: Config) -> Cluster {
        Cluster {
            shared_hosts: config.shared_hosts.clone(),
            planner: Planner::new(config, Vec::new()),
            ..Cluster::default()
        }
    }

    /// Adds an object, named `NAMESPACE/NAME` or `NAME`, whose other fields are given in YAML. Returns the number
    /// of table entries that it has changed.
    pub fn add(&mut self, kind: &str, key: &str, fields: &str) -> usize {
        let (mut object, (namespace, name)) =
            (yaml(&format!("{{{fields}}}")), key.split_once('/').unwrap_or(("", key)));
        self.seconds = (self.seconds + 1).min(59);
        object["metadata"]["namespace"] = json!(namespace);
        object["metadata"]["name"] = json!(name);
        object["metadata"]["creationTimestamp"] = json!(format!("2020-01-01T00:00:{:02}Z", self.seconds));
        let (mut changes, References { secrets, services, slices, config_maps }) =
            (Changes::default(), &self.references);
        match kind {
            "Ingress" => {
                let ingress = read::<Ingress>(&object);
                changes.ingresses.insert(key_of(&*ingress), Some(ingress));
            }
            "Secret" => changes.secrets.extend([key_of(&*put(secrets, &object))]),
            "Service" => changes.services.extend([key_of(&*put(services, &object))]),
            "EndpointSlice" => changes.services.extend(super::service_of(&put(slices, &object))),
            "Namespace" => self.objects.namespaces.push(read(&object)),
            "GatewayClass" => self.objects.classes.push(read(&object)),
            "Gateway" => self.objects.gateways.push(read(&object)),
            "ReferenceGrant" => self.objects.grants.push(read(&object)),
            "HTTPRoute" => self.objects.routes.push((HTTP_ROUTE, read(&object))),
            "GRPCRoute" => self.objects.routes.push((GRPC_ROUTE, read(&object))),
            "TLSRoute" => self.objects.routes.push((TLS_ROUTE, read(&object))),
            "TCPRoute" => self.objects.routes.push((TCP_ROUTE, read(&object))),
            "UDPRoute" => {
                self.objects.routes.push((Kind { version: "v1alpha2", ..UDP_ROUTE }, read(&object)))
            }
            "BackendTLSPolicy" => self.objects.tls_policies.push((TLS_POLICY, read(&object))),
            "ConfigMap" => {
                changes.config_maps.insert(key_of(&*put(config_maps, &object)));
                drop(self.objects.config_maps.insert(client::Key::new(namespace, name), read(&object)))
            }
            _ => panic!("{kind}"),
        }
        self.apply(changes)
    }

    pub fn add_certificate(&mut self, key: &str, host: &str) -> Vec<u8> {
        use base64::Engine as _;
        let own = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        let [chain, private] = [own.cert.pem(), own.signing_key.serialize_pem()]
            .map(|pem| base64::prelude::BASE64_STANDARD.encode(pem));
        self.add("Secret", key, &format!("data: {{tls.crt: '{chain}', tls.key: '{private}'}}"));
        own.cert.der().to_vec()
    }

    pub fn apply(&mut self, mut changes: Changes) -> usize {
        let context = gateway::Context {
            references: &self.references,
            addresses: &[[192, 0, 2, 1].into()],
            ingress_ports: [80, 443],
            shared_hosts: &self.shared_hosts,
            port_failures: &self.port_failures,
            now: "2020-01-02T00:00:00Z",
        };
        self.gateways = gateway::plan(&self.objects, &context);
        changes.gateway_backends = Some(self.gateways.backends.clone());
        let mut update = self.planner.plan(changes, &self.references).update;
        update.gateways = Some(std::mem::take(&mut self.gateways.table));
        let count = update.hosts.len() + update.endpoints.len();
        self.table.apply(update);
        count
    }

    /// A request is `[METHOD ]HOST[:PORT]/PATH[?QUERY]`, and then headers as ` NAME=VALUE`.
    pub fn route(&self, request: &str) -> Option<Arc<Route>> {
        self.find(request).map(|(_, route)| route)
    }

    fn find(&self, request: &str) -> Option<(Arc<VirtualHost>, Arc<Route>)> {
        let mut words = request.split(' ').peekable();
        let method = words.next_if(|word| !word.contains('/')).unwrap_or("GET").parse().unwrap();
        let uri: http::Uri = format!("http://{}", words.next().unwrap()).parse().unwrap();
        let pairs = words.map(|word| word.split_once('=').unwrap());
        let headers = HeaderMap::from_iter(
            pairs.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())),
        );
        let view = RequestView {
            path: uri.path().as_bytes(),
            method: &method,
            headers: &headers,
            query: uri.query().unwrap_or(""),
        };
        self.table.route(port(uri.port_u16().unwrap_or(80)), uri.host().unwrap(), &view)
    }

    /// Each row has a request, and the names of the Services that it may go to, or else its status.
    #[track_caller]
    pub fn check(&self, table: &[(&str, &str)]) {
        for (request, expect) in table {
            let found = self.find(request).map_or("404".to_owned(), |(host, route)| {
                let is_tls = request.contains(":443/");
                let refusal = route.filters.iter().find_map(|filter| match filter {
                    Filter::Unavailable => Some("503"),
                    Filter::HttpOnly if is_tls => Some("404"),
                    Filter::RedirectToHttps(when) if !is_tls && when.applies(&host, &Default::default()) => {
                        Some("308")
                    }
                    _ => None,
                });
                if let Some(status) = refusal {
                    return status.to_owned();
                }
                let status = route.invalid_backend.as_str();
                let names =
                    route.backends.iter().map(|it| it.target.as_ref().map_or(status, |it| &it.service.name));
                Some(Vec::from_iter(names).join(" "))
                    .filter(|names| !names.is_empty())
                    .unwrap_or(status.to_owned())
            });
            assert_eq!(found, *expect, "{request}");
        }
    }

    pub fn certificate(&self, host: &str) -> Option<Vec<u8>> {
        self.table.certificate(port(443), host).map(|certificate| certificate.cert[0].to_vec())
    }
}

pub fn port(number: u16) -> ListenPort {
    let protocol = if number == 443 { PortProtocol::Tls } else { PortProtocol::Http };
    ListenPort { number, protocol, has_ingresses: [80, 443].contains(&number) }
}
