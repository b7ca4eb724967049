//! `kubeadmConfigPatches`. As with kubeadm, the first control-plane node's documents configure the whole cluster,
//! and every other node reads only its `JoinConfiguration`.

use apimachinery::version::Release;
use components::kubelet::taint;
use serde_json::json;
use test_cluster::spec::{ClusterSpec, NodeSpec, Settings};

use super::arguments::{Arguments, Component, named_values};
use super::component_fields::{flag_value, is_header, read_kubelet, read_proxy};
use super::field::{Field, Report};
use super::networking::set_subnets;
use super::nodes::add_label;
use super::settings;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Cluster,
    Init,
    Join,
    Kubelet,
    Proxy,
}

const KUBEADM_VERSIONS: &[&str] = &["kubeadm.k8s.io/v1beta3", "kubeadm.k8s.io/v1beta4"];

/// Each kind with its name and API versions.
const KINDS: [(Kind, &str, &[&str]); 5] = [
    (Kind::Cluster, "ClusterConfiguration", KUBEADM_VERSIONS),
    (Kind::Init, "InitConfiguration", KUBEADM_VERSIONS),
    (Kind::Join, "JoinConfiguration", KUBEADM_VERSIONS),
    (Kind::Kubelet, "KubeletConfiguration", &["kubelet.config.k8s.io/v1beta1"]),
    (Kind::Proxy, "KubeProxyConfiguration", &["kubeproxy.config.k8s.io/v1alpha1"]),
];

pub struct Patch {
    kind: Kind,
    document: Field,
}

/// The patches in a list of strings. One for another API version matches nothing, as in kind.
pub fn patches(list: &Field, report: &mut Report) -> Vec<Patch> {
    let documents = Vec::from_iter(list.items(report).iter().flat_map(|item| item.documents(report)));
    let mut patches = Vec::new();
    for document in documents {
        let [name, version] = ["kind", "apiVersion"].map(|key| document.child(key).text(report));
        match KINDS.iter().find(|(_, known, _)| *known == name) {
            Some((kind, _, versions)) if version.is_empty() || versions.contains(&version.as_str()) => {
                patches.push(Patch { kind: *kind, document });
            }
            Some(_) => {
                report.warn(&document, format!("has no effect, as in kind: {version} matches no {name}"))
            }
            None => {
                let names = KINDS.map(|(_, name, _)| name).join(", ");
                report.error(&document, format!("the kind {name:?} is not one of {names}"));
            }
        }
    }
    patches
}

pub fn refuse_json_patches(list: &Field, report: &mut Report) {
    if !list.items(report).is_empty() {
        report.error(list, "not supported; write the change as a merge patch");
    }
}

impl Patch {
    pub fn applies(&self, is_first_node: bool) -> bool {
        (self.kind == Kind::Join) != is_first_node
    }

    pub fn warn_of_no_effect(&self, report: &mut Report) {
        let reason = match self.kind {
            Kind::Join => "the first control-plane node reads the InitConfiguration",
            _ => "a node after the first control-plane node reads only the JoinConfiguration",
        };
        report.warn(&self.document, format!("has no effect, as in kind: {reason}"));
    }

    pub fn apply(
        &self,
        node: &mut NodeSpec,
        registration: &mut Registration,
        cluster: &mut ClusterPatches,
        spec: &mut ClusterSpec,
        report: &mut Report,
    ) {
        let document = &self.document;
        match self.kind {
            Kind::Cluster => cluster.read(document, spec, report),
            Kind::Init | Kind::Join => registration.read(document, node, &mut spec.settings, report),
            Kind::Kubelet => read_kubelet(document, &mut cluster.kubelet, &mut spec.settings, report),
            Kind::Proxy => read_proxy(document, &mut cluster.proxy, &mut spec.settings, report),
        }
    }
}

/// The flags that hold for the whole cluster.
pub struct ClusterPatches {
    api_server: Arguments,
    controller_manager: Arguments,
    scheduler: Arguments,
    kubelet: Arguments,
    proxy: Arguments,
}

impl Default for ClusterPatches {
    fn default() -> ClusterPatches {
        ClusterPatches {
            api_server: Arguments::new(Component::ApiServer),
            controller_manager: Arguments::new(Component::ControllerManager),
            scheduler: Arguments::new(Component::Scheduler),
            kubelet: Arguments::new(Component::Kubelet),
            proxy: Arguments::new(Component::Proxy),
        }
    }
}

impl ClusterPatches {
    pub fn set_feature_gates(&mut self, gates: &Field, report: &mut Report) {
        let list = flag_value("feature-gates", gates, report);
        let ClusterPatches { api_server, controller_manager, scheduler, kubelet, proxy } = self;
        for arguments in [api_server, controller_manager, scheduler, kubelet, proxy] {
            arguments.set("feature-gates", list.clone(), gates, report);
        }
    }

    /// The other components follow the API server.
    pub fn emulate(&mut self, release: Release, source: &Field, report: &mut Report) {
        self.api_server.set("emulated-version", release.to_string(), source, report);
    }

    pub fn set_runtime_config(&mut self, versions: &Field, report: &mut Report) {
        self.api_server.set(
            "runtime-config",
            flag_value("runtime-config", versions, report),
            versions,
            report,
        );
    }

    fn read(&mut self, document: &Field, spec: &mut ClusterSpec, report: &mut Report) {
        let whole = [
            "apiServer.extraArgs",
            "controllerManager.extraArgs",
            "scheduler.extraArgs",
            "etcd.local.extraArgs",
        ];
        for (path, field) in document.leaves(&whole, report) {
            match path.as_str() {
                "apiServer.extraArgs" => self.api_server.merge(&field, report),
                "apiServer.extraVolumes" => self.api_server.set_volumes(&field, report),
                "apiServer.certSANs" => settings::append(&mut spec.settings, "tls-san", field.texts(report)),
                "controllerManager.extraArgs" => self.controller_manager.merge(&field, report),
                "controllerManager.extraVolumes" => self.controller_manager.set_volumes(&field, report),
                "scheduler.extraArgs" => self.scheduler.merge(&field, report),
                "scheduler.extraVolumes" => self.scheduler.set_volumes(&field, report),
                "etcd.local.extraArgs" => read_etcd_flags(&field, spec, report),
                "etcd.local.dataDir" => report.warn(&field, "has no effect: the store skips syncs to disk"),
                "networking.podSubnet" => set_subnets(&field, spec.ip_family, &mut spec.pod_cidr, report),
                "networking.serviceSubnet" => {
                    set_subnets(&field, spec.ip_family, &mut spec.service_cidr, report)
                }
                "networking.dnsDomain" => {
                    spec.settings.insert("cluster-domain".to_owned(), json!(field.text(report)));
                }
                "imageRepository" => report.warn(&field, "has no effect: the control plane needs no images"),
                other if is_header(other) => {}
                _ => report.unsupported(&field),
            }
        }
    }

    pub fn finish(self, spec: &mut ClusterSpec) {
        for arguments in [self.api_server, self.controller_manager, self.scheduler, self.kubelet, self.proxy]
        {
            arguments.write_to(&mut spec.settings);
        }
    }
}

fn read_etcd_flags(flags: &Field, spec: &mut ClusterSpec, report: &mut Report) {
    for (name, value) in named_values(flags, report) {
        match name.as_str() {
            "unsafe-no-fsync" => spec.durable = !value.boolean(report),
            "listen-metrics-urls" if value.text(report).ends_with(":2381") => {
                spec.settings.insert("etcd-expose-metrics".to_owned(), json!(true));
                report.warn(&value, "the store's metrics are served over HTTPS, and need authentication");
            }
            _ => report.error(&value, format!("etcd's flag {name} is not supported: the store is built in")),
        }
    }
}

/// What the `InitConfiguration` or the `JoinConfiguration` says of one node.
pub struct Registration {
    kubelet: Arguments,
    labels: Field,
    taints: Field,
}

impl Default for Registration {
    fn default() -> Registration {
        Registration {
            kubelet: Arguments::new(Component::Kubelet),
            labels: Field::default(),
            taints: Field::default(),
        }
    }
}

impl Registration {
    fn read(&mut self, document: &Field, node: &mut NodeSpec, cluster: &mut Settings, report: &mut Report) {
        for (path, field) in document.leaves(&["nodeRegistration.kubeletExtraArgs"], report) {
            match path.as_str() {
                "nodeRegistration.name" => node.name = field.text(report),
                "nodeRegistration.taints" => {
                    node.taints.clear();
                    for item in field.items(report) {
                        let [key, value, effect] =
                            ["key", "value", "effect"].map(|it| item.child(it).text(report));
                        add_taint(node, &format!("{key}={value}:{effect}"), &item, report);
                    }
                }
                "nodeRegistration.kubeletExtraArgs" => {
                    for (name, value) in named_values(&field, report) {
                        match name.as_str() {
                            "node-labels" => self.labels = value,
                            "register-with-taints" => self.taints = value,
                            _ => self.kubelet.set_field(&name, &value, report),
                        }
                    }
                }
                "skipPhases" => {
                    field.items(report).iter().for_each(|phase| skip_phase(phase, cluster, report))
                }
                // There are no such checks to skip.
                "nodeRegistration.ignorePreflightErrors" => {}
                other if is_header(other) => {}
                _ => report.unsupported(&field),
            }
        }
    }

    pub fn finish(self, node: &mut NodeSpec, report: &mut Report) {
        for label in self.labels.text(report).split(',').map(str::trim).filter(|label| !label.is_empty()) {
            let (key, value) = label.split_once('=').unwrap_or((label, ""));
            add_label(node, key, value, &self.labels, report);
        }
        for taint in self.taints.text(report).split(',').map(str::trim).filter(|taint| !taint.is_empty()) {
            add_taint(node, taint, &self.taints, report);
        }
        self.kubelet.write_to(&mut node.settings);
    }
}

fn add_taint(node: &mut NodeSpec, text: &str, source: &Field, report: &mut Report) {
    match taint("the taint", text) {
        Ok(it) => node.taints.push(format!("{}={}:{}", it.key, it.value.unwrap_or_default(), it.effect)),
        Err(error) => report.error(source, error),
    }
}

fn skip_phase(phase: &Field, cluster: &mut Settings, report: &mut Report) {
    match phase.text(report).as_str() {
        "preflight" => {}
        "addon/kube-proxy" => drop(cluster.insert("disable-kube-proxy".to_owned(), json!(true))),
        "addon/coredns" => settings::append(cluster, "disable", ["dns"]),
        other => report.error(phase, format!("the phase {other} cannot be skipped")),
    }
}
