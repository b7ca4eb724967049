//! Checks the kernel's features. Most are modules that are loaded on first use, so one that is not loaded may
//! still be available.

use std::cell::LazyCell;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use settings::options::PodNetworkMode;

use super::Finding;

struct Feature {
    module: &'static str,
    /// Without `CONFIG_`.
    option: &'static str,
    /// Whether the cluster cannot work without it.
    is_required: bool,
}

const fn required(module: &'static str, option: &'static str) -> Feature {
    Feature { module, option, is_required: true }
}

/// Without it, the proxy falls back to iptables, and NetworkPolicy is not enforced.
const fn of_nftables(module: &'static str, option: &'static str) -> Feature {
    Feature { module, option, is_required: false }
}

const FEATURES: [Feature; 16] = [
    // Without it, images are copied for each container.
    Feature { module: "overlay", option: "OVERLAY_FS", is_required: false },
    required("bridge", "BRIDGE"),
    required("br_netfilter", "BRIDGE_NETFILTER"),
    required("veth", "VETH"),
    required("sch_ingress", "NET_SCH_INGRESS"),
    required("cls_bpf", "NET_CLS_BPF"),
    of_nftables("nf_tables", "NF_TABLES"),
    required("nf_conntrack", "NF_CONNTRACK"),
    required("nf_nat", "NF_NAT"),
    of_nftables("nft_ct", "NFT_CT"),
    of_nftables("nft_nat", "NFT_NAT"),
    of_nftables("nft_masq", "NFT_MASQ"),
    of_nftables("nft_numgen", "NFT_NUMGEN"),
    of_nftables("nft_fib_ipv4", "NFT_FIB_IPV4"),
    of_nftables("nft_reject_ipv4", "NFT_REJECT_IPV4"),
    // Without it, UDP clients keep sending to endpoints that are gone.
    Feature { module: "nf_conntrack_netlink", option: "NF_CT_NETLINK", is_required: false },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Support {
    /// Built in, loaded or loadable.
    Available,
    /// Configured as a module, but the module is not installed.
    NotInstalled,
    NotConfigured,
    /// Neither the kernel's configuration nor its list of modules can be read.
    Unknown,
}

/// `mode` is `None` before the first start.
pub fn examine(mode: Option<PodNetworkMode>) -> Vec<Finding> {
    // `auto` needs VXLAN only for nodes behind a router, and then reports it.
    let tunnel = match mode {
        Some(PodNetworkMode::Vxlan) => Some(required("vxlan", "VXLAN")),
        Some(PodNetworkMode::Wireguard) => Some(required("wireguard", "WIREGUARD")),
        _ => None,
    };
    let release = linux::sysctl::read("kernel/osrelease").unwrap_or_default();
    let (index, config) = (LazyCell::new(|| module_index(&release)), LazyCell::new(|| config(&release)));
    // In a container, the host's modules are not visible.
    let markers = ["/.dockerenv", "/run/.containerenv", "/run/systemd/container"];
    let in_container =
        crate::test_node::is_test_node() || markers.iter().any(|marker| Path::new(marker).exists());
    let observed = FEATURES.iter().chain(&tunnel).map(|feature| {
        let is_loaded = Path::new("/sys/module").join(feature.module).exists();
        if is_loaded || index.as_deref().is_some_and(|index| lists(index, feature)) {
            return (feature, Support::Available);
        }
        (feature, support_of_unlisted(feature, config.as_deref(), index.is_some(), in_container))
    });
    findings(&release, &Vec::from_iter(observed), mode)
}

/// The files of the modules that are installed or built in.
fn module_index(release: &str) -> Option<String> {
    // The second path is NixOS's.
    ["/lib/modules", "/run/booted-system/kernel-modules/lib/modules"].iter().find_map(|root| {
        let read = |name| fs::read_to_string(Path::new(root).join(release).join(name)).ok();
        Some(read("modules.builtin")? + &read("modules.dep")?)
    })
}

fn config(release: &str) -> Option<String> {
    let compressed = || std::io::read_to_string(flate2::read::GzDecoder::new(File::open("/proc/config.gz")?));
    compressed().or_else(|_| fs::read_to_string(PathBuf::from(format!("/boot/config-{release}")))).ok()
}

fn lists(index: &str, feature: &Feature) -> bool {
    index.contains(&format!("/{}.ko", feature.module))
}

/// For a feature that is neither loaded nor in the index of modules.
fn support_of_unlisted(
    feature: &Feature,
    config: Option<&str>,
    has_index: bool,
    in_container: bool,
) -> Support {
    let is = |config: &str, value| config.contains(&format!("\nCONFIG_{}={value}\n", feature.option));
    match config {
        Some(config) if is(config, 'y') => Support::Available,
        Some(config) if is(config, 'm') && in_container => Support::Available,
        Some(config) if is(config, 'm') => Support::NotInstalled,
        Some(_) => Support::NotConfigured,
        None if has_index => Support::NotInstalled,
        None => Support::Unknown,
    }
}

/// Whether no pod gets a network without the feature.
fn blocks_pods(feature: &Feature, mode: Option<PodNetworkMode>) -> bool {
    match feature.module {
        "veth" => true,
        "bridge" | "sch_ingress" | "cls_bpf" => mode != Some(PodNetworkMode::None),
        _ => false,
    }
}

fn findings(release: &str, observed: &[(&Feature, Support)], mode: Option<PodNetworkMode>) -> Vec<Finding> {
    let with =
        |needle| Vec::from_iter(observed.iter().filter(|(_, it)| *it == needle).map(|(feature, _)| *feature));
    let names = |features: &[&Feature]| Vec::from_iter(features.iter().map(|it| it.module)).join(", ");
    let problem = |subject, features: &[&Feature], message: String, remedy: String| match features
        .iter()
        .any(|feature| feature.is_required)
    {
        true => Finding::error(subject, message, remedy)
            .blocking_if(features.iter().any(|it| blocks_pods(it, mode))),
        false => Finding::warning(subject, message, remedy),
    };
    let (not_configured, not_installed, unknown) =
        (with(Support::NotConfigured), with(Support::NotInstalled), with(Support::Unknown));
    let mut findings = Vec::new();
    if !not_configured.is_empty() {
        let options =
            Vec::from_iter(not_configured.iter().map(|it| format!("CONFIG_{}", it.option))).join(", ");
        let message = format!("{release} was built without {}", names(&not_configured));
        findings.push(problem("kernel", &not_configured, message, format!("boot a kernel with {options}")));
    }
    if !not_installed.is_empty() {
        let message = format!("/lib/modules/{release} lacks {}", names(&not_installed));
        let remedy = "reboot if the kernel has been updated; otherwise install its extra modules (linux-modules-extra on \
                      Ubuntu, kernel-modules-extra on Fedora and RHEL)";
        findings.push(problem("kernel modules", &not_installed, message, remedy.to_owned()));
    }
    if !unknown.is_empty() {
        let reason =
            format!("{release} has no readable configuration or module list to look up {}", names(&unknown));
        findings.push(Finding::skipped("kernel", reason));
    }
    if findings.is_empty() {
        let message =
            format!("{release}, with overlay, bridge, br_netfilter, veth, nftables, conntrack and NAT");
        findings.push(Finding::ok("kernel", message));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::assert_findings;

    const OVERLAY: &Feature = &FEATURES[0];
    const BRIDGE: &Feature = &FEATURES[1];

    #[test]
    fn a_module_that_is_not_loaded() {
        assert!(lists("kernel/net/bridge/bridge.ko.xz: kernel/net/802/stp.ko.xz\n", BRIDGE));
        assert!(!lists("kernel/net/bridge/netfilter/nf_conntrack_bridge.ko:\n", BRIDGE));
        for (config, has_index, in_container, expect) in [
            (Some("#\nCONFIG_BRIDGE=y\n"), false, false, Support::Available),
            (Some("#\nCONFIG_BRIDGE=m\n"), false, false, Support::NotInstalled),
            (Some("#\nCONFIG_BRIDGE=m\n"), false, true, Support::Available),
            (Some("# CONFIG_BRIDGE is not set\nCONFIG_BRIDGE_CFM=y\n"), true, true, Support::NotConfigured),
            (None, true, false, Support::NotInstalled),
            (None, false, false, Support::Unknown),
        ] {
            assert_eq!(support_of_unlisted(BRIDGE, config, has_index, in_container), expect, "{config:?}");
        }
    }

    #[test]
    fn only_a_required_feature_is_an_error() {
        for (feature, support, expect) in [
            (BRIDGE, Support::Available, "ok: kernel: 6.1"),
            (
                BRIDGE,
                Support::NotConfigured,
                "error: kernel: 6.1 was built without bridge\n  fix: boot a kernel with CONFIG_BRIDGE",
            ),
            (BRIDGE, Support::NotInstalled, "error: kernel modules: /lib/modules/6.1 lacks bridge"),
            (OVERLAY, Support::NotConfigured, "warning: kernel: 6.1 was built without overlay"),
            (BRIDGE, Support::Unknown, "skipped: kernel"),
        ] {
            assert_findings(&findings("6.1", &[(feature, support)], None), &[expect]);
        }
    }

    #[test]
    fn only_what_each_pod_needs_fails_the_start() {
        for (module, mode, expect) in [
            ("veth", PodNetworkMode::None, true),
            ("cls_bpf", PodNetworkMode::Auto, true),
            ("cls_bpf", PodNetworkMode::None, false),
            ("nf_nat", PodNetworkMode::Auto, false),
        ] {
            let feature = FEATURES.iter().find(|it| it.module == module).unwrap();
            let found = findings("6.1", &[(feature, Support::NotInstalled)], Some(mode));
            assert_eq!(found[0].problem().unwrap().blocks_pods, expect, "{module} {mode}");
        }
    }
}
