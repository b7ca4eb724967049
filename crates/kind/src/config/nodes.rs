//! The list `nodes`: roles, names, labels, ports and mounts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use apimachinery::names;
use machine::configs::kubelet::is_allowed_for_kubelet;
use ordered::StableSort;
use settings::config_file::literal_path;
use test_cluster::spec::{ClusterSpec, IpFamily, Mount, NodeSpec, Protocol, PublishedPort};

use super::containerd::REGISTRIES_HINT;
use super::field::{Field, Report};
use super::kubeadm::{self, ClusterPatches, Registration};
use super::{Overrides, image, networking};

/// Far more than one machine runs. It bounds the work of checking the patches for each node.
const MAX_NODES: usize = 250;

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
const NO_LOAD_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Files that configure the pulls of kind's nodes, and that Corten would not read.
const REGISTRY_FILES: [&str; 2] = ["/var/lib/kubelet/config.json", "/etc/containerd"];

/// Adds the nodes to `spec`, and applies the kubeadm patches of the cluster and of each node.
pub fn read(
    root: &Field,
    cluster: &str,
    overrides: &Overrides,
    cluster_patches: &mut ClusterPatches,
    spec: &mut ClusterSpec,
    report: &mut Report,
) {
    let fields = servers_first(&root.child("nodes"), report);
    let servers = fields.iter().filter(|(is_server, _)| *is_server).count();
    let shared = kubeadm::patches(&root.child("kubeadmConfigPatches"), report);
    for (index, (is_server, field)) in fields.iter().enumerate() {
        let (role, number) =
            if *is_server { ("control-plane", index + 1) } else { ("worker", index + 1 - servers) };
        let suffix = if number > 1 { number.to_string() } else { String::new() };
        let mut node = NodeSpec {
            name: format!("{cluster}-{role}{suffix}"),
            is_server: *is_server,
            ..NodeSpec::default()
        };
        if *is_server {
            node.labels.insert(CONTROL_PLANE.to_owned(), String::new());
        }
        if *is_server && servers < fields.len() {
            node.labels.insert(NO_LOAD_BALANCERS.to_owned(), String::new());
            node.taints.push(format!("{CONTROL_PLANE}=:NoSchedule"));
        }
        let image =
            overrides.image.as_deref().map_or_else(|| field.child("image"), |it| Field::new("--image", it));
        if let Some(release) = image::check(&image, overrides.ignore_image, report).filter(|_| *is_server) {
            cluster_patches.emulate(release, &image, report);
        }
        read_node(field, &mut node, overrides, spec, report);

        let own = kubeadm::patches(&field.child("kubeadmConfigPatches"), report);
        let is_first = index == 0;
        own.iter().filter(|patch| !patch.applies(is_first)).for_each(|patch| patch.warn_of_no_effect(report));
        let mut registration = Registration::default();
        for patch in shared.iter().chain(&own).filter(|patch| patch.applies(is_first)) {
            patch.apply(&mut node, &mut registration, cluster_patches, spec, report);
        }
        registration.finish(&mut node, report);
        spec.nodes.push(node);
    }
}

/// Each node with whether it is a server. kind also starts the control plane first, whatever the order.
fn servers_first(nodes: &Field, report: &mut Report) -> Vec<(bool, Field)> {
    let mut items = nodes.items(report);
    if items.len() > MAX_NODES {
        report.error(nodes, format!("{} nodes are too many; the limit is {MAX_NODES}", items.len()));
        items.clear();
    }
    if items.is_empty() {
        items.push(Field::default());
    }
    let mut all =
        Vec::from_iter(items.into_iter().map(|node| (is_server(&node.child("role"), report), node)));
    all.stable_sort_by_key(|(is_server, _)| !is_server);
    if !all[0].0 {
        report.error(nodes, "must have at least one control-plane node");
    }
    all
}

fn is_server(role: &Field, report: &mut Report) -> bool {
    let text = role.text(report);
    if !["", "control-plane", "worker"].contains(&text.as_str()) {
        report.error(role, format!("{text:?} is not a valid node role; expected control-plane or worker"));
    }
    text != "worker"
}

fn read_node(
    field: &Field,
    node: &mut NodeSpec,
    overrides: &Overrides,
    spec: &ClusterSpec,
    report: &mut Report,
) {
    for (key, field) in field.fields(report) {
        match key.as_str() {
            "role" | "image" | "kubeadmConfigPatches" => {}
            "labels" => {
                for (key, value) in field.entries(report) {
                    add_label(node, &key, &value.text(report), &value, report);
                }
            }
            "extraMounts" => {
                let items = field.items(report);
                node.mounts
                    .extend(items.iter().filter_map(|it| mount(it, &overrides.working_directory, report)));
            }
            "extraPortMappings" => {
                for item in field.items(report) {
                    let Some(port) = port_mapping(&item, spec.ip_family, report) else { continue };
                    let mut earlier = spec.nodes.iter().flat_map(|node| &node.ports).chain(&node.ports);
                    if earlier.any(|other| collide(other, &port)) {
                        report.error(&item, format!("the host port {} is already mapped", port.host_port));
                    }
                    node.ports.push(port);
                }
            }
            "kubeadmConfigPatchesJSON6902" => kubeadm::refuse_json_patches(&field, report),
            _ => report.unknown(&field),
        }
    }
}

pub fn add_label(node: &mut NodeSpec, key: &str, value: &str, source: &Field, report: &mut Report) {
    let errors = [names::is_qualified_name(key), names::is_label_value(value)].concat();
    if !errors.is_empty() {
        report.error(source, format!("invalid label {key}={value}: {}", errors.join("; ")));
    } else if !node.is_server && !is_allowed_for_kubelet(key) {
        report.error(
            source,
            format!("a kubelet may not set the label {key}; add it with `kubectl label node`"),
        );
    }
    node.labels.insert(key.to_owned(), value.to_owned());
}

fn refuse_other_fields(field: &Field, known: &[&str], report: &mut Report) {
    for (_, unknown) in field.fields(report).iter().filter(|(key, _)| !known.contains(&key.as_str())) {
        report.unknown(unknown);
    }
}

fn port_mapping(field: &Field, family: IpFamily, report: &mut Report) -> Option<PublishedPort> {
    refuse_other_fields(field, &["containerPort", "hostPort", "listenAddress", "protocol"], report);
    let all_addresses: IpAddr =
        if family == IpFamily::Ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let host_address = field.child("listenAddress").parse("an IP address", report).unwrap_or(all_addresses);
    let host_port = networking::host_port(&field.child("hostPort"), report);
    let protocol = match field.child("protocol").text(report).to_uppercase().as_str() {
        "" | "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        other => {
            report.error(&field.child("protocol"), format!("{other} is not supported; give TCP or UDP"));
            None
        }
    };
    let container_port = field.child("containerPort");
    if container_port.text(report).is_empty() {
        report.error(&container_port, "required");
    }
    let node_port: NonZeroU16 = container_port.parse("a port from 1 to 65535", report)?;
    Some(PublishedPort { host_address, host_port, node_port: node_port.get(), protocol: protocol? })
}

fn collide(one: &PublishedPort, other: &PublishedPort) -> bool {
    let (first, second) = (one.host_address, other.host_address);
    one.host_port != 0
        && (one.host_port, one.protocol) == (other.host_port, other.protocol)
        && (first == second || first.is_unspecified() || second.is_unspecified())
}

fn mount(field: &Field, working_directory: &Path, report: &mut Report) -> Option<Mount> {
    // Nodes are not confined by SELinux, so they need no relabelling.
    refuse_other_fields(
        field,
        &["containerPath", "hostPath", "readOnly", "selinuxRelabel", "propagation"],
        report,
    );
    let read_only = field.child("readOnly").boolean(report);
    let propagation = field.child("propagation").text(report);
    if !["", "None", "HostToContainer"].contains(&propagation.as_str()) {
        let message = format!("{propagation} is not supported; give None or HostToContainer");
        report.error(&field.child("propagation"), message);
    }
    let container_path = field.child("containerPath");
    let node_path = PathBuf::from(container_path.text(report));
    if !node_path.is_absolute() {
        report.error(&container_path, "expected an absolute path");
    } else if REGISTRY_FILES.iter().any(|file| node_path.starts_with(file)) {
        report.error(
            &container_path,
            format!("Corten does not read {}; {REGISTRIES_HINT}", node_path.display()),
        );
    }
    let host_path = field.child("hostPath");
    let text = host_path.text(report);
    if text.is_empty() {
        report.error(&host_path, "required");
    }
    let path = literal_path(&text).inspect_err(|error| report.error(&host_path, error)).ok()?;
    let host_path = working_directory.join(path).components().collect();
    Some(Mount { host_path, node_path, read_only, follows_host: propagation == "HostToContainer" })
}
