//! What a series is about.

use crate::point::Shape;

/// The numbers are stored in files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Node = 1,
    Namespace = 2,
    Claim = 3,
    Ingress = 4,
    HttpRoute = 5,
    GrpcRoute = 6,
    Deployment = 7,
    StatefulSet = 8,
    DaemonSet = 9,
    CronJob = 10,
    ReplicationController = 11,
    ReplicaSet = 12,
    Job = 13,
    Pod = 14,
}

const GATEWAY_API: &str = "gateway.networking.k8s.io";

/// With the API's group, kind and resource, in the order of the numbers.
const KINDS: [(Kind, &str, &str, &str); 14] = [
    (Kind::Node, "", "Node", "nodes"),
    (Kind::Namespace, "", "Namespace", "namespaces"),
    (Kind::Claim, "", "PersistentVolumeClaim", "persistentvolumeclaims"),
    (Kind::Ingress, "networking.k8s.io", "Ingress", "ingresses"),
    (Kind::HttpRoute, GATEWAY_API, "HTTPRoute", "httproutes"),
    (Kind::GrpcRoute, GATEWAY_API, "GRPCRoute", "grpcroutes"),
    (Kind::Deployment, "apps", "Deployment", "deployments"),
    (Kind::StatefulSet, "apps", "StatefulSet", "statefulsets"),
    (Kind::DaemonSet, "apps", "DaemonSet", "daemonsets"),
    (Kind::CronJob, "batch", "CronJob", "cronjobs"),
    (Kind::ReplicationController, "", "ReplicationController", "replicationcontrollers"),
    (Kind::ReplicaSet, "apps", "ReplicaSet", "replicasets"),
    (Kind::Job, "batch", "Job", "jobs"),
    (Kind::Pod, "", "Pod", "pods"),
];

impl Kind {
    pub fn all() -> impl Iterator<Item = Kind> {
        KINDS.iter().map(|row| row.0)
    }

    pub fn group(self) -> &'static str {
        KINDS[self as usize - 1].1
    }

    /// As in an object's `kind`.
    pub fn name(self) -> &'static str {
        KINDS[self as usize - 1].2
    }

    pub fn resource(self) -> &'static str {
        KINDS[self as usize - 1].3
    }

    pub fn is_namespaced(self) -> bool {
        !matches!(self, Kind::Node | Kind::Namespace)
    }

    /// Whether its figures are the sum of the pods that it controls.
    pub fn is_workload(self) -> bool {
        (Kind::Deployment..=Kind::Job).contains(&self)
    }

    /// Whether its figures are usually part of a workload's too, so that they are the first to go.
    pub(crate) fn is_detail(self) -> bool {
        self >= Kind::ReplicaSet
    }

    pub fn shape(self) -> Shape {
        match self {
            Kind::Claim => Shape::Volume,
            Kind::Ingress | Kind::HttpRoute | Kind::GrpcRoute => Shape::Route,
            _ => Shape::Compute,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub kind: Kind,
    pub namespace: Box<str>,
    /// Empty in [`Key::total`].
    pub name: Box<str>,
    /// The store's revision that created the object. It tells the object from an earlier one with its name.
    pub created: i64,
    /// A pod has a series for each container. Empty for other kinds.
    pub container: Box<str>,
}

impl Key {
    pub fn new(kind: Kind, namespace: &str, name: &str, created: i64) -> Key {
        Key { kind, namespace: namespace.into(), name: name.into(), created, container: "".into() }
    }

    /// The sum of all nodes, or of all routes. Where it has a complete point, a workload or a route that has none was idle.
    pub fn total(shape: Shape) -> Key {
        Key::new(if shape == Shape::Route { Kind::Ingress } else { Kind::Node }, "", "", 0)
    }

    pub fn is_total(&self) -> bool {
        self.name.is_empty()
    }

    pub(crate) fn is_same_object(&self, other: &Key) -> bool {
        (self.kind, self.created, &self.name, &self.namespace)
            == (other.kind, other.created, &other.name, &other.namespace)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        [&self.namespace, &self.name, &self.container]
            .iter()
            .map(|text| text.len().next_multiple_of(16))
            .sum()
    }
}
