//! Chooses how a kind is described, and fetches the related objects that its description shows.

use std::cell::RefCell;

use apimachinery::labels::Selector;
use apimachinery::status::reason;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use ordered::CollectOrdered;
use tree::Value;

use super::claim_users::ClaimUsers;
use super::description::Description;
use super::ingress::BackendService;
use super::node::NodeContext;
use super::values::{join, pairs};
use super::{
    autoscaling, certificates, configuration, events, generic, ingress, network_policy, node, pod, policy,
    rbac, services, storage, workloads,
};
use crate::discovery::Resource;
use crate::object::{ValueExt as _, with_group};
use crate::query::{Item, Query};
use crate::rest::ListOptions;
use crate::{Result, error};

const KINDS_WITHOUT_EVENTS: [&str; 9] = [
    "ClusterRole.rbac.authorization.k8s.io",
    "ClusterRoleBinding.rbac.authorization.k8s.io",
    "LimitRange",
    "Namespace",
    "NetworkPolicy.networking.k8s.io",
    "ResourceQuota",
    "Role.rbac.authorization.k8s.io",
    "RoleBinding.rbac.authorization.k8s.io",
    "Secret",
];

pub struct Describer<'a> {
    pub query: &'a Query<'a>,
    pub show_events: bool,
    pub claim_users: RefCell<ClaimUsers>,
}

impl Describer<'_> {
    pub fn describe(&self, item: &Item) -> Result<String> {
        let kind = with_group(&item.resource.kind, &item.resource.group);
        let object = if kind == "HorizontalPodAutoscaler.autoscaling" && item.resource.version != "v2" {
            self.get(
                &Resource::builtin("autoscaling/v2", &item.resource.plural),
                &item.namespace,
                &item.name,
            )?
        } else if item.source.is_empty() {
            item.object.clone()
        } else {
            self.get(&item.resource, &item.namespace, &item.name)?
        };
        let mut out = Description::new(Timestamp::now(), TimeZone::system());
        self.describe_kind(&mut out, &kind, &object)?;
        if self.show_events && !KINDS_WITHOUT_EVENTS.contains(&kind.as_str()) {
            let mut found = Vec::new();
            for selector in events::selectors(&object) {
                match self.list("v1", "events", object.namespace(), ListOptions::fields(selector)) {
                    Ok(events) => found.extend(events),
                    // Upstream ignores the failure for every other kind.
                    Err(error) if kind == "ConfigMap" => return Err(error),
                    Err(_) => {}
                }
            }
            events::describe(&mut out, found);
        }
        Ok(out.finish())
    }

    fn describe_kind(&self, out: &mut Description, kind: &str, object: &Value) -> Result<()> {
        let namespace = object.namespace();
        let selected = |api_version, plural| {
            let selector =
                Selector::of_value(&object["spec"]["selector"]).map_err(|error| error!("{error}"))?;
            self.list(api_version, plural, namespace, ListOptions::labels(selector.to_string()))
        };
        let pods = |selector| self.list("v1", "pods", namespace, ListOptions::labels(selector));
        match kind {
            "CertificateSigningRequest.certificates.k8s.io" => certificates::describe(out, object)?,
            "ClusterRole.rbac.authorization.k8s.io" | "Role.rbac.authorization.k8s.io" => {
                rbac::role(out, object)
            }
            "ClusterRoleBinding.rbac.authorization.k8s.io" | "RoleBinding.rbac.authorization.k8s.io" => {
                rbac::binding(out, object)
            }
            "ConfigMap" => configuration::config_map(out, object),
            "CronJob.batch" => workloads::cron_job(out, object),
            "CSINode.storage.k8s.io" => storage::csi_node(out, object),
            "DaemonSet.apps" => workloads::daemon_set(out, object, &selected("v1", "pods")?),
            "Deployment.apps" => {
                workloads::deployment(out, object, &selected("apps/v1", "replicasets").unwrap_or_default())
            }
            "Endpoints" => services::endpoints(out, object),
            "EndpointSlice.discovery.k8s.io" => services::endpoint_slice(out, object),
            "HorizontalPodAutoscaler.autoscaling" => autoscaling::describe(out, object),
            "Ingress.networking.k8s.io" => ingress::describe(out, object, &self.backend_services(object)),
            "IngressClass.networking.k8s.io" => ingress::class(out, object),
            "IPAddress.networking.k8s.io" => out.lines(object, services::IP_ADDRESS),
            "Job.batch" => workloads::job(out, object),
            "LimitRange" => policy::limit_range(out, object),
            "Namespace" => {
                let quotas = self.list_if_served("resourcequotas", object.name())?;
                let ranges = self.list_if_served("limitranges", object.name())?;
                policy::namespace(out, object, quotas.as_deref(), ranges.as_deref());
            }
            "NetworkPolicy.networking.k8s.io" => network_policy::describe(out, object),
            "Node" => node::describe(out, object, &self.node_context(object.name())?),
            "PersistentVolume" => storage::persistent_volume(out, object),
            "PersistentVolumeClaim" => {
                storage::claim(
                    out,
                    object,
                    self.claim_users.borrow_mut().of(object, || pods(String::new()))?,
                );
            }
            "Pod" => pod::describe(out, object),
            "PodDisruptionBudget.policy" => out.lines(object, policy::DISRUPTION_BUDGET),
            "PriorityClass.scheduling.k8s.io" => out.lines(object, policy::PRIORITY_CLASS),
            "ReplicaSet.apps" => workloads::replica_set(out, object, &selected("v1", "pods")),
            "ReplicationController" => {
                workloads::replication_controller(
                    out,
                    object,
                    &pods(join(pairs(&object["spec"]["selector"]), ","))?,
                );
            }
            "ResourceQuota" => policy::resource_quota(out, object),
            "Secret" => configuration::secret(out, object),
            "Service" => services::service(
                out,
                object,
                &self.endpoint_slices(namespace, object.name()).unwrap_or_default(),
            ),
            "ServiceAccount" => rbac::service_account(out, object),
            "ServiceCIDR.networking.k8s.io" => services::service_cidr(out, object),
            "StatefulSet.apps" => workloads::stateful_set(out, object, &selected("v1", "pods")?),
            "StorageClass.storage.k8s.io" => storage::storage_class(out, object),
            "VolumeAttributesClass.storage.k8s.io" => out.lines(object, storage::VOLUME_ATTRIBUTES_CLASS),
            _ => generic::describe(out, object),
        }
        Ok(())
    }

    fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Result<Value> {
        self.query.context.api()?.get(resource, namespace, name)
    }

    /// Lists in chunks of `--chunk-size`.
    fn list(
        &self,
        api_version: &str,
        plural: &str,
        namespace: &str,
        options: ListOptions,
    ) -> Result<Vec<Value>> {
        let options = ListOptions { chunk_size: self.query.list_options.chunk_size, ..options };
        self.query.context.api()?.list(&Resource::builtin(api_version, plural), namespace, &options)
    }

    fn list_if_served(&self, plural: &str, namespace: &str) -> Result<Option<Vec<Value>>> {
        unless(reason::NOT_FOUND, self.list("v1", plural, namespace, ListOptions::default()))
    }

    fn endpoint_slices(&self, namespace: &str, service: &str) -> Result<Vec<Value>> {
        let options = ListOptions::labels(format!("kubernetes.io/service-name={service}"));
        self.list("discovery.k8s.io/v1", "endpointslices", namespace, options)
    }

    fn backend_services<'a>(&self, object: &'a Value) -> ingress::BackendServices<'a> {
        let fetch = |name| {
            let slices = self.endpoint_slices(object.namespace(), name)?;
            let service = self.get(&Resource::builtin("v1", "services"), object.namespace(), name)?;
            Ok(BackendService { service, slices })
        };
        ingress::service_names(object).into_iter().map(|name| (name, fetch(name))).collect_map()
    }

    fn node_context(&self, name: &str) -> Result<NodeContext> {
        let on_node = format!("spec.nodeName={name}");
        let unfinished =
            ListOptions::fields(format!("{on_node},status.phase!=Succeeded,status.phase!=Failed"));
        Ok(NodeContext {
            pods: unless(reason::FORBIDDEN, self.list("v1", "pods", "", unfinished))?,
            lease: self.get(&Resource::builtin("coordination.k8s.io/v1", "leases"), "kube-node-lease", name),
            resource_slices: self
                .list("resource.k8s.io/v1", "resourceslices", "", ListOptions::fields(on_node))
                .unwrap_or_default(),
        })
    }
}

/// `None` if the request failed for this reason.
fn unless<T>(reason: &str, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.has_reason(reason) => Ok(None),
        other => other.map(Some),
    }
}
