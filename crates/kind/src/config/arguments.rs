//! The flags of one component, from `extraArgs` and the like. The component's own parser checks each of them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use api::feature_gates::Gates;
use components::component_args::{Preset, split};
use components::{apiserver as api_server, controller_manager, kubelet, proxy, scheduler};
use serde_json::json;
use test_cluster::spec::Settings;

use super::field::{Field, Report};
use super::settings;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Component {
    ApiServer,
    ControllerManager,
    Scheduler,
    Kubelet,
    Proxy,
}

impl Component {
    fn key(self) -> &'static str {
        match self {
            Component::ApiServer => "kube-apiserver-arg",
            Component::ControllerManager => "kube-controller-manager-arg",
            Component::Scheduler => "kube-scheduler-arg",
            Component::Kubelet => "kubelet-arg",
            Component::Proxy => "kube-proxy-arg",
        }
    }

    /// Checks one `FLAG=VALUE` as far as that is possible without the node's files and the other flags.
    fn check(self, argument: String) -> Result<()> {
        let arguments = [argument];
        let presets = [Preset::new("kubeconfig", "none"), Preset::new("leader-elect", false)];
        match self {
            Component::ApiServer => {
                api_server::in_process::Arguments::parse(&api_server::in_process::Options {
                    release: apimachinery::version::Release::BINARY,
                    arguments: arguments.into(),
                    advertise_address: Ipv4Addr::LOCALHOST.into(),
                    secure_port: 6443,
                    cluster_domain: "cluster.local".to_owned(),
                    service_cidrs: "10.96.0.0/16".to_owned(),
                    anonymous_auth: true,
                    node_port_range: None,
                })
                .map(drop)
            }
            Component::ControllerManager => controller_manager::in_process::COMPONENT
                .parse::<controller_manager::Flags>(&presets, &arguments)
                .map(drop),
            Component::Scheduler => {
                scheduler::in_process::COMPONENT.parse::<scheduler::Flags>(&presets, &arguments).map(drop)
            }
            Component::Kubelet => {
                kubelet::in_process::COMPONENT.parse::<kubelet::Flags>(&presets[..1], &arguments).map(drop)
            }
            Component::Proxy => {
                proxy::in_process::COMPONENT.parse::<proxy::Flags>(&presets[..1], &arguments).map(drop)
            }
        }
    }
}

/// The flags in either of kubeadm's forms: a map, or a list of `name` and `value`. A null value removes the flag.
pub fn named_values(field: &Field, report: &mut Report) -> Vec<(String, Field)> {
    if !field.is_list() {
        return field.entries(report);
    }
    let mut flags = Vec::new();
    for item in field.items(report) {
        for (_, other) in
            item.fields(report).iter().filter(|(key, _)| !["name", "value"].contains(&key.as_str()))
        {
            report.unsupported(other);
        }
        flags.push((item.child("name").text(report), item.child("value")));
    }
    flags
}

#[derive(Debug)]
pub struct Arguments {
    component: Component,
    flags: BTreeMap<String, String>,
    /// Each as its path in kubeadm's static pod and its path on the node.
    volumes: Vec<(PathBuf, PathBuf)>,
}

impl Arguments {
    pub fn new(component: Component) -> Arguments {
        Arguments { component, flags: BTreeMap::new(), volumes: Vec::new() }
    }

    pub fn merge(&mut self, field: &Field, report: &mut Report) {
        for (name, value) in named_values(field, report) {
            self.set_field(&name, &value, report);
        }
    }

    pub fn set_field(&mut self, name: &str, value: &Field, report: &mut Report) {
        let name = split(name).0;
        if value.is_null() {
            self.flags.remove(&name);
        } else {
            self.set(&name, value.text(report), value, report);
        }
    }

    /// A later value replaces an earlier one, as in kind.
    pub fn set(&mut self, name: &str, mut value: String, source: &Field, report: &mut Report) {
        match (self.component, name) {
            (_, "v") => drop(source.parse::<u8>("a log level", report)),
            (component, "feature-gates") => {
                // These have a map in their files, which a patch adds to.
                if let (Component::Kubelet | Component::Proxy, Some(earlier)) =
                    (component, self.flags.get(name))
                {
                    value = format!("{earlier},{value}").trim_matches(',').to_owned();
                }
                if let Err(error) = Gates::parse(&value) {
                    report.error(source, error);
                    value.clear();
                }
            }
            // These become settings.
            (
                Component::ApiServer,
                "encryption-provider-config" | "encryption-provider-config-automatic-reload",
            ) => {}
            _ => {
                if let Err(error) = self.component.check(format!("{name}={value}")) {
                    report.error(source, format!("{error:#}"));
                }
            }
        }
        self.flags.insert(name.to_owned(), value);
    }

    /// Replaces the volumes, as a merge patch replaces a list.
    pub fn set_volumes(&mut self, field: &Field, report: &mut Report) {
        self.volumes.clear();
        for volume in field.items(report) {
            let [in_pod, on_node] =
                ["mountPath", "hostPath"].map(|key| PathBuf::from(volume.child(key).text(report)));
            if in_pod.is_absolute() && on_node.is_absolute() {
                self.volumes.push((in_pod, on_node));
            } else {
                report.error(&volume, "needs an absolute hostPath and mountPath");
            }
        }
    }

    /// The components run on the node itself, so a path inside a volume becomes the volume's source.
    fn on_node(&self, value: &str) -> String {
        let inside = self
            .volumes
            .iter()
            .filter_map(|(in_pod, on_node)| Some((Path::new(value).strip_prefix(in_pod).ok()?, on_node)));
        let nearest = inside.min_by_key(|(rest, _)| rest.components().count());
        nearest.map_or_else(
            || value.to_owned(),
            |(rest, on_node)| PathBuf::from_iter(on_node.join(rest).components()).display().to_string(),
        )
    }

    pub fn write_to(&self, settings: &mut Settings) {
        for (name, value) in &self.flags {
            let value = self.on_node(value);
            match name.as_str() {
                "v" => settings::raise_verbosity(settings, value.parse().unwrap_or_default()),
                "feature-gates" | "runtime-config" if value.is_empty() => {}
                "encryption-provider-config" => drop(settings.insert(name.clone(), json!(value))),
                // Corten always reloads the file.
                "encryption-provider-config-automatic-reload" => {}
                _ => settings::append(settings, self.component.key(), [format!("{name}={value}")]),
            }
        }
    }
}
