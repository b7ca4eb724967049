//! Huge pages: the node's pools, the limits of pods and containers, and `emptyDir` volumes on hugetlbfs.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;

use api::core::v1::{Container, Pod, ResourceRequirements};
use api::resource::Quantity;
use apimachinery::quantity::{Format, Quantity as Number};
use cri::v1::HugepageLimit;
use kinds::pod::resources::{self as sums, Amounts};
use linux::cgroup::{Cgroups, Version};
use ordered::CollectOrdered;

use crate::pod::spec;

pub const POOLS: &str = "/sys/kernel/mm/hugepages";
/// The start of a resource's name, which ends in the page size.
pub const RESOURCE_PREFIX: &str = "hugepages-";
/// An `emptyDir`'s medium, which may be followed by `-` and the page size.
pub const MEDIUM: &str = "HugePages";

/// Bytes by page size in bytes.
type BytesBySize = BTreeMap<i64, i64>;

/// The huge pages that the kernel has set aside. As upstream, they are read once, at startup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HugePages {
    pools: BytesBySize,
}

impl HugePages {
    pub fn read(directory: &Path) -> HugePages {
        let pool = |entry: std::fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let size = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse::<i64>().ok()? * 1024;
            let count = std::fs::read_to_string(entry.path().join("nr_hugepages")).ok()?;
            Some((size, size.saturating_mul(count.trim().parse().ok()?)))
        };
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        HugePages { pools: entries.filter_map(pool).collect_map() }
    }

    /// The bytes of all pools, which cannot be used as ordinary memory.
    pub fn total(&self) -> i64 {
        self.pools.values().copied().fold(0, i64::saturating_add)
    }

    /// The bytes of each pool by resource name, empty pools included.
    pub fn capacity(&self) -> impl Iterator<Item = (String, i64)> {
        self.pools.iter().map(|(size, bytes)| (format!("{RESOURCE_PREFIX}{}", binary(*size)), *bytes))
    }

    /// [`HugePages::capacity`] as the node's status shows it.
    pub fn quantities(&self) -> impl Iterator<Item = (String, Quantity)> {
        self.capacity().map(|(name, bytes)| (name, Quantity(binary(bytes))))
    }

    /// A container's limit for every page size: its own, else the pod-level one, else 0.
    pub fn container_limits(&self, pod: &Pod, container: &Container) -> Vec<HugepageLimit> {
        let mut limits = limits_of(spec::spec(pod).resources.as_ref());
        limits.extend(limits_of(container.resources.as_ref()));
        self.for_every_size(&limits).map(|(page_size, limit)| HugepageLimit { page_size, limit }).collect()
    }

    /// The cgroup files that limit a pod to its requests. With the `rsvd` limit, a mapping that is too large
    /// fails at once, instead of raising SIGBUS at its first use.
    fn pod_limits(&self, pod: &Pod, version: Version) -> Vec<(String, u64)> {
        let suffix = if version == Version::V1 { "limit_in_bytes" } else { "max" };
        let requests = by_size(&sums::requests(spec::spec(pod)));
        let files = |(size, bytes): (String, u64)| {
            ["", ".rsvd"].map(|kind| (format!("hugetlb.{size}{kind}.{suffix}"), bytes))
        };
        self.for_every_size(&requests).flat_map(files).collect()
    }

    /// Sets the limits of a pod's cgroup, as far as the kernel has them.
    pub fn limit_pod(&self, files: &Cgroups, group: &str, pod: &Pod) -> Result<(), String> {
        let Ok(directory) = files.directory("hugetlb", group) else { return Ok(()) };
        for (name, bytes) in self.pod_limits(pod, files.version()) {
            let path = directory.join(name);
            let file = std::fs::File::options().write(true).open(&path);
            match file.and_then(|mut file| file.write_all(bytes.to_string().as_bytes())) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(format!("writing {bytes} to {}: {error}", path.display()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn for_every_size(&self, limits: &BytesBySize) -> impl Iterator<Item = (String, u64)> {
        let limit = |size: &i64| limits.get(size).and_then(|bytes| u64::try_from(*bytes).ok());
        self.pools.keys().map(move |size| (kernel_name(*size), limit(size).unwrap_or_default()))
    }
}

fn binary(bytes: i64) -> String {
    Number::new(bytes, Format::BinarySI).canonical()
}

/// A page size as cgroup files name it: `64KB`, `2MB`, `1GB`.
fn kernel_name(size: i64) -> String {
    let (shift, unit) =
        [(30, "GB"), (20, "MB")].into_iter().find(|(shift, _)| size >> shift > 0).unwrap_or((10, "KB"));
    format!("{}{unit}", size >> shift)
}

fn by_size(amounts: &Amounts) -> BytesBySize {
    let size = |name: &str| Some(Number::parse(name.strip_prefix(RESOURCE_PREFIX)?).ok()?.value());
    amounts.iter().filter_map(|(name, amount)| Some((size(name)?, amount.value()))).collect_map()
}

fn limits_of(resources: Option<&ResourceRequirements>) -> BytesBySize {
    let limits = resources.and_then(|resources| resources.limits.as_ref());
    limits.map(|limits| by_size(&sums::parsed(limits))).unwrap_or_default()
}

/// The page size of a volume. The pod must request pages of that size.
fn page_size(pod: &Pod, medium: &str) -> Result<i64, String> {
    let requested: BTreeSet<i64> = by_size(&sums::requests(spec::spec(pod))).into_keys().collect_set();
    let size = match medium.strip_prefix(MEDIUM) {
        Some("") if requested.len() > 1 => {
            return Err(format!(
                "medium {medium}: the pod requests several page sizes: name one, as in {MEDIUM}-2Mi"
            ));
        }
        Some("") => requested.first().copied(),
        rest => {
            let size = rest.and_then(|rest| Number::parse(rest.strip_prefix('-')?).ok());
            Some(size.ok_or_else(|| format!("unknown storage medium {medium:?}"))?.value())
        }
    };
    size.filter(|size| requested.contains(size)).ok_or_else(|| {
        format!("medium {medium}: the pod requests no such huge pages: add them to a container's limits")
    })
}

/// Mounts a hugetlbfs for an `emptyDir`, and returns false if `path` already was a mount point.
pub fn mount(pod: &Pod, medium: &str, path: &Path) -> Result<bool, String> {
    let options = format!("pagesize={}", page_size(pod, medium)?);
    if linux::mount::is_mount_point(path).map_err(|e| e.chain())? {
        return Ok(false);
    }
    let mounted = linux::mount::mount("nodev", path, "hugetlbfs", nix::mount::MsFlags::empty(), &options);
    mounted.map(|()| true).map_err(|e| e.chain())
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    fn node() -> HugePages {
        let dir = tempfile::tempdir().expect("tempdir");
        for (name, count) in
            [("hugepages-64kB", "0\n"), ("hugepages-2048kB", "5\n"), ("hugepages-1048576kB", "1\n")]
        {
            std::fs::create_dir(dir.path().join(name)).expect("a directory");
            std::fs::write(dir.path().join(name).join("nr_hugepages"), count).expect("write");
        }
        HugePages::read(dir.path())
    }

    fn pod(whole: Value, containers: &[Value]) -> Pod {
        let both = |amounts: &Value| json!({"requests": amounts, "limits": amounts});
        let containers: Vec<Value> =
            containers.iter().map(|c| json!({"name": "c", "resources": both(c)})).collect();
        tree::from_value(json!({"spec": {"resources": both(&whole), "containers": containers}}))
            .expect("a pod")
    }

    #[test]
    fn pools_are_resources() {
        let shown: Vec<String> =
            node().quantities().map(|(name, bytes)| format!("{name}={}", bytes.0)).collect();
        assert_eq!(shown, ["hugepages-64Ki=0", "hugepages-2Mi=10Mi", "hugepages-1Gi=1Gi"]);
        assert_eq!(node().total(), (1 << 30) + (10 << 20));
        assert_eq!(HugePages::read(Path::new("/nonexistent")), HugePages::default());
    }

    #[test]
    fn what_is_not_requested_is_limited_to_nothing() {
        let (two, four) = (json!({"hugepages-2Mi": "2Mi"}), json!({"hugepages-2Mi": "4Mi"}));
        for (pod, of_first, of_pod) in [
            (pod(json!({}), &[json!({})]), 0, 0),
            (pod(json!({}), &[two.clone(), four.clone()]), 2 << 20, 6 << 20),
            (pod(four.clone(), &[two]), 2 << 20, 4 << 20),
            (pod(four, &[json!({})]), 4 << 20, 4 << 20),
        ] {
            let limits = node().container_limits(&pod, &spec::spec(&pod).containers[0]);
            let limits: Vec<_> = limits.iter().map(|limit| (limit.page_size.as_str(), limit.limit)).collect();
            assert_eq!(limits, [("64KB", 0), ("2MB", of_first), ("1GB", 0)]);
            let files: BTreeMap<_, _> = node().pod_limits(&pod, Version::V2).into_iter().collect();
            let names = ["hugetlb.2MB.max", "hugetlb.2MB.rsvd.max", "hugetlb.1GB.max"];
            assert_eq!(names.map(|name| files[name]), [of_pod, of_pod, 0]);
            assert_eq!(
                node().pod_limits(&pod, Version::V1)[2],
                ("hugetlb.2MB.limit_in_bytes".into(), of_pod)
            );
        }
    }

    #[test]
    fn a_volume_is_mounted_once() {
        let Some((name, _)) = HugePages::read(Path::new(POOLS)).capacity().next() else {
            return prerequisites::skip_unsupported("a kernel with huge pages");
        };
        if !prerequisites::has_root() {
            return;
        }
        let (dir, mut amounts) = (tempfile::tempdir().expect("tempdir"), json!({}));
        amounts[name.as_str()] = json!("1Gi");
        let pod = pod(json!({}), &[amounts]);
        let mounted = [(); 2].map(|()| mount(&pod, MEDIUM, dir.path()));
        let kind = nix::sys::statfs::statfs(dir.path()).map(|found| found.filesystem_type());
        linux::mount::unmount(dir.path()).expect("unmount");
        assert_eq!((mounted, kind), ([Ok(true), Ok(false)], Ok(nix::sys::statfs::HUGETLBFS_MAGIC)));
    }

    #[test]
    fn a_volume_has_a_size_that_the_pod_requests() {
        let (small, large) = (json!({"hugepages-2Mi": "2Mi"}), json!({"hugepages-1Gi": "1Gi"}));
        let (one, both) = (pod(json!({}), std::slice::from_ref(&small)), pod(json!({}), &[small, large]));
        let none = pod(json!({}), &[]);
        for (pod, medium, expect) in [
            (&one, "HugePages", "2097152"),
            (&one, "HugePages-2048Ki", "2097152"),
            (&both, "HugePages-1Gi", "1073741824"),
            (&both, "HugePages", "several page sizes"),
            (&one, "HugePages-1Gi", "no such huge pages"),
            (&none, "HugePages", "no such huge pages"),
            (&one, "HugePages2Mi", "unknown storage medium"),
        ] {
            let got = page_size(pod, medium).map_or_else(|error| error, |size| size.to_string());
            assert!(got.contains(expect), "{medium}: {got}");
        }
    }
}
