//! The parts of `cargo xtask test --full`. A test that no part has taken over is a short test, which CI runs.
//!
//! A part takes under 30 minutes on two cores, and needs no other. docs/dev/testing.md says when to run which.

use prerequisites::external_store::StoreKind;

use super::nextest::any_of;
use super::tools::Tool;
use crate::packages;

pub struct Part {
    pub name: &'static str,
    pub what: &'static str,
    /// Besides the basic ones.
    pub tools: &'static [Tool],
    pub work: Work,
}

pub enum Work {
    /// Both lists have filters for nextest.
    Tests {
        /// The tests that run only here.
        moved: &'static [&'static str],
        /// The tests of which CI runs a short form.
        long_forms: &'static [&'static str],
    },
    /// The tests of [`cluster_tests`], each cluster with a store of this kind.
    ClustersOver(StoreKind),
    ApiServerOverStores,
    /// The arguments of `cargo xtask test --vm`.
    Guest(&'static str),
}

const CROSS_COMPILER: &[packages::Package] =
    if cfg!(target_arch = "aarch64") { packages::CROSS_X86_64 } else { packages::CROSS_ARM64 };

const fn guest(name: &'static str, what: &'static str, arguments: &'static str) -> Part {
    Part { name, what, tools: &[Tool::Debian(packages::PACKAGING)], work: Work::Guest(arguments) }
}

pub const PARTS: &[Part] = &[
    Part {
        name: "browsers",
        what: "the dashboard's pages in Chromium",
        tools: &[Tool::Debian(packages::NGINX), Tool::Helm, Tool::Kubeadm],
        work: Work::Tests {
            moved: &[concat!(
                "binary(e2e) and test(/^dashboard::/) and not test(firefox)",
                " and not test(a_user_deploys_breaks_understands_and_undoes)",
                " and not test(the_endpoints_give_no_user_more_than_its_roles)",
            )],
            long_forms: &[],
        },
    },
    Part {
        name: "firefox",
        what: "the dashboard in Firefox",
        tools: &[Tool::Debian(packages::FIREFOX), Tool::Helm],
        work: Work::Tests { moved: &["binary(e2e) and test(firefox)"], long_forms: &[] },
    },
    Part {
        name: "packaging",
        what: "packages, the installer, images and releases",
        tools: &[
            Tool::Debian(packages::PACKAGING),
            Tool::Debian(packages::MINISIGN),
            Tool::Debian(packages::RELEASE),
            Tool::Debian(packages::RELEASE_TESTS),
            Tool::Debian(CROSS_COMPILER),
            Tool::ReleaseTools,
        ],
        work: Work::Tests {
            moved: &[
                "package(xtask) and (binary(release) or test(/^(packaging|release)::/))",
                "package(oci) and test(it_reaps_sleeps_until_terminated)",
            ],
            long_forms: &[],
        },
    },
    Part {
        name: "upgrades",
        what: "rollouts, and upgrades from the previous release",
        tools: &[Tool::PreviousRelease],
        work: Work::Tests {
            moved: &["binary(e2e) and (test(previous_release) or test(/^rollout::/))"],
            long_forms: &[],
        },
    },
    Part {
        name: "upstream",
        what: "with upstream's kubeadm, kubelet and kubectl, with Helm and with S3; imports",
        tools: &[Tool::Kubeadm, Tool::Helm, Tool::S3Server, Tool::OldKubectl],
        work: Work::Tests {
            moved: &["binary(e2e) and test(/^(import|helm|s3|testing_examples|kubeadm|mixed_nodes)::/)"],
            long_forms: &[
                "binary(e2e) and test(/^(kubectl|streaming|application)::/)",
                "package(apiserver) and test(=kubectl::kubectl)",
            ],
        },
    },
    Part {
        name: "recovery",
        what: "crashes, lost machines, replaced keys and failing drivers",
        tools: &[],
        work: Work::Tests {
            moved: &[
                "binary(e2e) and test(/^(crash|disaster|boot_without_server)::/)",
                "binary(e2e) and test(/^servers::(a_witness_votes|servers_renew)/)",
                "binary(e2e) and test(/^(key_rotation::every_key|csi::every_step)/)",
            ],
            long_forms: &[],
        },
    },
    Part {
        name: "clusters",
        what: "clusters of several machines, with more faults",
        tools: &[],
        work: Work::Tests {
            moved: &[
                "binary(e2e) and test(/^(addresses::three_servers|joined_node::a_joined_machine_renews)/)",
                "binary(e2e) and test(a_service_is_installed_before_its_server_is_up)",
            ],
            long_forms: &[
                "binary(e2e) and test(/^(addresses|supervision|undo_namespace)::/)",
                "binary(e2e) and test(grows_to_three_servers)",
            ],
        },
    },
    Part {
        name: "seeds",
        what: "simulations, comparisons with containerd and the fuzzers' corpus, at full length",
        tools: &[],
        work: Work::Tests {
            moved: &[],
            long_forms: &[
                "package(etcd) and (kind(example) or test(/^it::(crash|renewals)::/))",
                "(package(image-store) or package(runtime)) and test(/^differential::/)",
                "package(testkit) and test(/^simulation::/)",
                "package(usage) and test(a_day_of_a_hundred_pods)",
                "package(fuzz)",
            ],
        },
    },
    Part {
        name: "life",
        what: "five machines through five seeds of actions and faults",
        tools: &[],
        work: Work::Tests { moved: &["package(life) and test(longer_lives)"], long_forms: &[] },
    },
    Part {
        name: "life-commands",
        what: "five machines through the commands of day two, and the life test's planted bugs",
        tools: &[],
        work: Work::Tests {
            moved: &["package(life) and (test(commands_of_day_two) or test(each_planted_bug))"],
            long_forms: &[],
        },
    },
    Part {
        name: "stores-api",
        what: "the API server over three members of corten etcd, and over Debian's etcd",
        tools: &[],
        work: Work::ApiServerOverStores,
    },
    Part {
        name: "stores-members",
        what: "clusters over three members of corten etcd",
        tools: &[],
        work: Work::ClustersOver(StoreKind::Members),
    },
    Part {
        name: "stores-etcd",
        what: "clusters over Debian's etcd",
        tools: &[],
        work: Work::ClustersOver(StoreKind::Etcd),
    },
    guest(
        "guest-service",
        "the package under systemd: limits, the network, restarts",
        "--new-guest guestbook status limits network sctp proxy restart stop",
    ),
    guest("guest-boot", "reboots and power cuts", "--new-guest reboot power-cut cgroupfs"),
    guest(
        "guest-removal",
        "an upgrade, WireGuard, and each way to remove Corten",
        "--new-guest uninstall wireguard upgrade down remove",
    ),
    guest(
        "guest-volumes",
        "NFS, quotas, swap and user namespaces",
        "--new-guest nfs quotas resources userns",
    ),
    guest(
        "guest-runtime",
        "the built-in runtime on cgroup v2",
        "--new-guest rt-systemd rt-cgroupfs rt-confine rt-pulls",
    ),
    guest(
        "guest-machines",
        "test clusters and kubeadm on cgroup v2",
        "--new-guest rootless machines kubeadm",
    ),
    guest("guest-selinux", "pods' labels with SELinux enforcing", "selinux"),
    guest("guest-memory", "a server in 512 MiB", "--memory"),
];

/// They need a chart that no registry has, so `cargo xtask monitoring` runs them.
const CHART_TESTS: &str = "binary(e2e) and test(/^monitoring_chart::/)";

fn filters(part: &Part) -> (&'static [&'static str], &'static [&'static str]) {
    match part.work {
        Work::Tests { moved, long_forms } => (moved, long_forms),
        _ => (&[], &[]),
    }
}

/// The filter for what CI runs.
pub fn short_tests() -> String {
    format!("not {}", any_of(PARTS.iter().flat_map(|part| filters(part).0).chain([&CHART_TESTS])))
}

/// The filter for the short tests that a part repeats in their long form.
pub fn long_forms() -> String {
    any_of(PARTS.iter().flat_map(|part| filters(part).1))
}

/// The filter for the end-to-end tests that need only the basic tools.
pub fn cluster_tests() -> String {
    let with_tools = PARTS.iter().filter(|part| !part.tools.is_empty());
    format!(
        "binary(e2e) and not test(/^standalone::/) and not {}",
        any_of(with_tools.flat_map(|part| filters(part).0).chain([&CHART_TESTS]))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_docs_say_when_to_run_each_part() {
        let page = std::fs::read_to_string(crate::run::root().join("docs/dev/testing.md")).unwrap();
        let rows = page.split("\n## ").find(|section| section.starts_with("The parts of")).unwrap().lines();
        let listed = rows.filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0));
        assert_eq!(Vec::from_iter(listed), Vec::from_iter(PARTS.iter().map(|part| part.name)));
    }
}
