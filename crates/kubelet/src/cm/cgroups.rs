//! The names and limits of pod cgroups. The hierarchy is `kubepods`, then one cgroup per QoS class, then one
//! per pod. Guaranteed pods are directly below `kubepods`. Names are upstream's, for either cgroup driver.

use api::core::v1::Pod;
use linux::cgroup::Resources;

use super::CgroupDriver;
use crate::pod::resources::{self, Total};
use crate::pod::spec;

const PREFIX: &str = "pod";
const SLICE: &str = ".slice";

/// The cgroup hierarchy of one kubelet's pods. A cgroup is named by its path below the hierarchy's root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupTree {
    /// The components of `cgroupRoot`: none, or one cgroup per cluster, such as `corten-a`.
    root: Vec<String>,
    driver: CgroupDriver,
}

impl CgroupTree {
    pub fn new(root: &str, driver: CgroupDriver) -> CgroupTree {
        CgroupTree {
            root: root.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect(),
            driver,
        }
    }

    pub fn with_driver(&self, driver: CgroupDriver) -> CgroupTree {
        CgroupTree { root: self.root.clone(), driver }
    }

    pub fn driver(&self) -> CgroupDriver {
        self.driver
    }

    /// A slice's name repeats those of its parents, with `-` between them: `/a.slice/a-b.slice`.
    fn path(&self, below_root: &[&str]) -> String {
        let mut parts: Vec<&str> = self.root.iter().map(String::as_str).collect();
        if self.driver == CgroupDriver::Cgroupfs {
            return parts.iter().chain(below_root).flat_map(|part| ["/", *part]).collect();
        }
        if let Some(slice) = self.root.last().and_then(|last| last.strip_suffix(SLICE)) {
            parts = slice.split('-').filter(|part| !part.is_empty()).collect();
        }
        let names: Vec<String> = parts.iter().chain(below_root).map(|part| escape(part)).collect();
        (1..=names.len()).map(|depth| format!("/{}{SLICE}", names[..depth].join("-"))).collect()
    }

    /// The cgroup of `cgroupRoot`; empty for the root of the hierarchy.
    pub fn root(&self) -> String {
        self.path(&[])
    }

    /// The parent cgroup of all pods.
    pub fn kubepods(&self) -> String {
        self.class("Guaranteed")
    }

    /// The cgroup of a QoS class.
    pub fn class(&self, qos_class: &str) -> String {
        self.path(class_components(qos_class))
    }

    /// The cgroup of a pod, which is its sandbox's cgroup parent.
    pub fn pod(&self, pod: &Pod) -> String {
        let name = format!("{PREFIX}{}", spec::uid(pod));
        let mut components: Vec<&str> = class_components(resources::qos_class(pod)).to_vec();
        components.push(&name);
        self.path(&components)
    }

    /// Every cgroup that has pod cgroups as children.
    pub fn classes(&self) -> [String; 3] {
        ["Guaranteed", "Burstable", "BestEffort"].map(|c| self.class(c))
    }

    /// The possible names of a container's cgroup under containerd, CRI-O and cri-dockerd.
    pub fn container_candidates(&self, pod_group: &str, id: &str) -> Vec<String> {
        match self.driver {
            CgroupDriver::Cgroupfs => ["", "crio-"].map(|prefix| format!("{pod_group}/{prefix}{id}")).into(),
            CgroupDriver::Systemd => ["cri-containerd", "crio", "docker"]
                .map(|prefix| format!("{pod_group}/{prefix}-{id}.scope"))
                .into(),
        }
    }

    /// A pod's UID as it appears in the name of its cgroup.
    pub fn escaped_uid(&self, uid: &str) -> String {
        if self.driver == CgroupDriver::Systemd { escape(uid) } else { uid.to_owned() }
    }

    /// Extracts the [`CgroupTree::escaped_uid`] from the name of a pod cgroup; `None` for any other cgroup.
    pub fn escaped_uid_in<'a>(&self, name: &'a str) -> Option<&'a str> {
        let own = match self.driver {
            CgroupDriver::Cgroupfs => name,
            CgroupDriver::Systemd => name.strip_suffix(SLICE)?.rsplit('-').next()?,
        };
        own.strip_prefix(PREFIX).filter(|uid| !uid.is_empty())
    }
}

fn class_components(qos_class: &str) -> &'static [&'static str] {
    match qos_class {
        "Burstable" => &["kubepods", "burstable"],
        "BestEffort" => &["kubepods", "besteffort"],
        _ => &["kubepods"],
    }
}

/// In the name of a slice, `-` separates the levels.
fn escape(component: &str) -> String {
    component.replace('-', "_")
}

/// The limits of a pod's cgroup (upstream's `ResourceConfigForPod`).
pub fn pod_resources(pod: &Pod, cpu_period: Option<u64>) -> Resources {
    let total = resources::total(pod);
    let mut out =
        Resources { cpu_shares: Some(resources::shares(total.cpu_request)), ..Resources::default() };
    match resources::qos_class(pod) {
        "BestEffort" => out.cpu_shares = Some(resources::shares(0)),
        _ => {
            if let Some((limit, period)) = total.cpu_limit.filter(|l| *l > 0).zip(cpu_period) {
                out.cpu_quota_us = Some(resources::quota(limit, period));
                out.cpu_period_us = Some(period);
            }
            out.memory_limit = total.memory_limit.filter(|l| *l > 0);
        }
    }
    out
}

/// The limits of a pod's cgroup during a resize: the larger of both totals, because no container may ever
/// exceed its pod.
pub fn widest(from: Total, to: Total) -> Total {
    let limit = |a: Option<i64>, b: Option<i64>| Some(a.filter(|a| *a > 0)?.max(b.filter(|b| *b > 0)?));
    Total {
        cpu_request: from.cpu_request.max(to.cpu_request),
        memory_request: from.memory_request.max(to.memory_request),
        cpu_limit: limit(from.cpu_limit, to.cpu_limit),
        memory_limit: limit(from.memory_limit, to.memory_limit),
    }
}

/// The limits of a pod's cgroup after a resize. Absent limits are set to unlimited explicitly, to clear
/// earlier ones.
pub fn resized(total: Total, cpu_period: Option<u64>) -> Resources {
    let cpu_limit = total.cpu_limit.filter(|l| *l > 0).zip(cpu_period);
    Resources {
        cpu_shares: Some(resources::shares(total.cpu_request)),
        cpu_quota_us: Some(cpu_limit.map_or(-1, |(limit, period)| resources::quota(limit, period))),
        cpu_period_us: cpu_period,
        memory_limit: Some(total.memory_limit.filter(|l| *l > 0).unwrap_or(-1)),
        ..Resources::default()
    }
}

/// The CPU shares of a QoS class: the total requests of its pods for Burstable, and the minimum for
/// BestEffort.
pub fn class_shares<'a>(qos_class: &str, pods: impl Iterator<Item = &'a Pod>) -> u64 {
    let of_class = pods.filter(|p| resources::qos_class(p) == qos_class);
    match qos_class {
        "Burstable" => {
            resources::shares(of_class.map(|p| resources::total(p).cpu_request).fold(0, i64::saturating_add))
        }
        _ => resources::shares(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_the_drivers() {
        let mut pod = Pod::default();
        pod.metadata.uid = Some("1-2".into());
        let tree = CgroupTree::new("/", CgroupDriver::Cgroupfs);
        assert_eq!(tree.pod(&pod), "/kubepods/besteffort/pod1-2");
        assert_eq!(
            CgroupTree::new("/corten-a/", CgroupDriver::Cgroupfs).classes(),
            ["/corten-a/kubepods", "/corten-a/kubepods/burstable", "/corten-a/kubepods/besteffort"]
        );
        assert_eq!(
            ["pod1-2", "burstable", "pod"].map(|name| tree.escaped_uid_in(name)),
            [Some("1-2"), None, None]
        );

        assert_eq!(tree.container_candidates("/p", "7"), ["/p/7", "/p/crio-7"]);

        let tree = tree.with_driver(CgroupDriver::Systemd);
        let slice = "kubepods-besteffort-pod1_2.slice";
        assert_eq!(tree.pod(&pod), format!("/kubepods.slice/kubepods-besteffort.slice/{slice}"));
        assert_eq!(tree.escaped_uid_in(slice), Some(tree.escaped_uid("1-2").as_str()));
        assert_eq!(tree.escaped_uid_in("kubepods-burstable.slice"), None);
        assert_eq!(tree.container_candidates("/p.slice", "7")[0], "/p.slice/cri-containerd-7.scope");
        for (root, expect) in [
            ("/corten-a", "/corten_a.slice/corten_a-kubepods.slice"),
            ("/a/b", "/a.slice/a-b.slice/a-b-kubepods.slice"),
            ("/a.slice/a-b.slice", "/a.slice/a-b.slice/a-b-kubepods.slice"),
        ] {
            assert_eq!(CgroupTree::new(root, CgroupDriver::Systemd).kubepods(), expect);
        }
    }
}
