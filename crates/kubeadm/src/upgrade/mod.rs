//! `kubeadm upgrade`: replaces this machine's components with this program, or with a version from the cluster's
//! registry.
//!
//! ```text
//! observe   machine: the files that init or join wrote; survey: what the cluster's nodes run
//! plan      changes: the new files; policy: the versions that may follow
//! act       static_pods: one component after the other; node: the kubelet and the add-ons' containers
//! ```
//!
//! **Invariants.**
//! - Nothing changes before every check has passed.
//! - A run that was cut off can be repeated.
//! - The running program keeps its image, and the add-ons keep theirs, until the new control plane works.

mod add_on_images;
mod changes;
mod machine;
mod node;
mod policy;
mod static_pods;
mod survey;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use apimachinery::version::UPSTREAM;
use client::Client;
use oci::components::ETCD_TAG;

use self::changes::{Changes, FileChange};
use self::machine::Machine;
use self::survey::Survey;
use crate::config::Cluster;
use crate::flags::{Target, Upgrade, UpgradeSteps};
use crate::host::{Host, KUBERNETES_DIR, confirm, require_root};
use crate::members::Members;
use crate::preflight::{self, Failure};
use crate::runtime::Runtime;
use crate::{manifests, objects};

/// Upstream's place for the files that an upgrade replaces, and for etcd's data.
pub const BACKUPS_DIR: &str = "/etc/kubernetes/tmp";

/// One machine's upgrade.
struct Plan<'a> {
    host: &'a Host,
    machine: Machine,
    /// On a control plane, that of its own API server.
    client: Client,
    runtime: Runtime,
    /// The cluster's configuration, with the version to upgrade to.
    cluster: Cluster,
    changes: Changes,
}

pub async fn run(command: Upgrade, host: &Host) -> Result<()> {
    require_root("upgrade")?;
    match command {
        Upgrade::Plan { target, ignore_preflight_errors, output } => {
            let plan = Plan::for_cluster(host, &target).await?;
            let survey = plan.check(&ignore_preflight_errors).await?;
            print!("{}", survey.report(&plan.cluster, &output)?);
            Ok(())
        }
        Upgrade::Diff { target, context_lines } => {
            let plan = Plan::for_cluster(host, &target).await?;
            plan.changes.manifests.iter().for_each(|change| print!("{}", change.diff(context_lines)));
            Ok(())
        }
        Upgrade::Apply { target, mut steps, yes, force } => {
            steps.ignore_preflight_errors.extend(force.then(|| "all".to_owned()));
            Plan::for_cluster(host, &target).await?.run(&steps, !yes && !force).await
        }
        Upgrade::Node { kubeconfig, steps } => {
            Plan::for_node(host, kubeconfig.as_deref()).await?.run(&steps, false).await
        }
    }
}

impl<'a> Plan<'a> {
    /// For the commands that choose the cluster's version.
    async fn for_cluster(host: &'a Host, target: &Target) -> Result<Plan<'a>> {
        let machine = Machine::read(host)?;
        ensure!(
            machine.control_plane.is_some(),
            "this machine is a worker: run `kubeadm upgrade node` here, after the control planes"
        );
        let client = machine.client(host, Some(&target.kubeconfig))?;
        let mut cluster = read_cluster(&client, host, &machine).await?;
        cluster.kubernetes_version = policy::target(&cluster, target.version.as_deref())?;
        if cluster.has_local_images() {
            ETCD_TAG.clone_into(&mut cluster.etcd.local.image_tag);
        }
        Plan::new(host, machine, client, cluster).await
    }

    async fn for_node(host: &'a Host, kubeconfig: Option<&Path>) -> Result<Plan<'a>> {
        let machine = Machine::read(host)?;
        let client = machine.client(host, kubeconfig)?;
        let cluster = read_cluster(&client, host, &machine).await?;
        ensure!(
            !cluster.has_local_images() || cluster.kubernetes_version == UPSTREAM,
            "the cluster is at {}, and this program is Kubernetes {UPSTREAM}: use the program that last ran `kubeadm \
             upgrade apply`, or run that on a control plane first",
            cluster.kubernetes_version
        );
        Plan::new(host, machine, client, cluster).await
    }

    async fn new(host: &'a Host, machine: Machine, client: Client, cluster: Cluster) -> Result<Plan<'a>> {
        let runtime = Runtime::connect(&machine.cri_socket).await?;
        let kubelet = objects::read_kubelet_config(&client).await?;
        let changes = Changes::of(host, &machine, &cluster, kubelet, runtime.cgroup_driver())?;
        Ok(Plan { host, machine, client, runtime, cluster, changes })
    }

    /// Checks a control plane and its cluster.
    async fn check(&self, ignored: &[String]) -> Result<Survey> {
        let survey = Survey::read(&self.client).await?;
        let mut failures = policy::check(&survey, &self.cluster);
        failures.extend(self.changes.manifests.iter().filter_map(FileChange::lost_settings));
        failures.extend(self.check_etcd().await);
        preflight::judge(failures, ignored).map(|()| survey)
    }

    /// Restarting a member must not cost the quorum.
    async fn check_etcd(&self) -> Option<Failure> {
        let message = match async { self.own_member()?.unhealthy(self.host).await }.await {
            Ok(names) if names.is_empty() => return None,
            Ok(names) => {
                format!("these etcd members are not healthy: {}; start or remove them", names.join(", "))
            }
            Err(error) => format!("{error:#}"),
        };
        Some(("EtcdHealth".to_owned(), message))
    }

    fn own_member(&self) -> Result<Members> {
        let node = self.machine.control_plane.as_ref().context("this machine has no etcd member")?;
        Members::at(self.host, vec![node.url(manifests::ETCD_CLIENT_PORT)])
    }

    async fn run(mut self, steps: &UpgradeSteps, asks: bool) -> Result<()> {
        let lock = std::fs::File::open(self.host.path(KUBERNETES_DIR))
            .with_context(|| format!("opening {KUBERNETES_DIR}"))?;
        ensure!(lock.try_lock().is_ok(), "another upgrade is running on this machine");
        self.changes.manifests.retain(|change| steps.etcd_upgrade || change.component != "etcd");
        let is_control_plane = self.machine.control_plane.is_some();
        if is_control_plane {
            println!("[preflight] Checking the cluster");
            self.check(&steps.ignore_preflight_errors).await?;
        }
        if steps.dry_run {
            self.changes
                .manifests
                .iter()
                .chain([&self.changes.kubelet])
                .for_each(|change| print!("{}", change.diff(3)));
            println!("[dry-run] Nothing was changed");
            return Ok(());
        }
        if asks {
            let version = &self.cluster.kubernetes_version;
            confirm(&format!("This restarts this machine's control plane as {version}."), "--yes")?;
        }
        let backup =
            format!("{BACKUPS_DIR}/kubeadm-backup-{}", self.host.clock.now().strftime("%Y-%m-%d-%H-%M-%S"));
        if is_control_plane {
            static_pods::upgrade(&self, steps.certificate_renewal, &backup).await?;
            self.upgrade_objects().await?;
        }
        node::upgrade(&self, &backup).await?;
        // Only now, so that their new pods on this machine run this program.
        if is_control_plane {
            add_on_images::migrate(&self.client).await?;
        }
        println!("\n{} is upgraded.", self.machine.name);
        if is_control_plane {
            println!(
                "Run `kubeadm upgrade node` on each control plane that is not, and then on each worker."
            );
        }
        Ok(())
    }

    async fn upgrade_objects(&self) -> Result<()> {
        println!("[upload-config] Storing the configuration and roles");
        objects::store_cluster(&self.client, &self.cluster).await?;
        objects::grant_roles(&self.client).await?;
        if self.cluster.has_local_images() || self.cluster.proxy.disabled {
            return Ok(());
        }
        // As upstream: kube-proxy must not be newer than any API server.
        if Survey::read(&self.client).await?.has_only_api_servers_of(&self.cluster) {
            println!("[addons] Upgrading kube-proxy");
            return objects::upgrade_proxy(&self.client, &self.cluster).await;
        }
        println!("[addons] kube-proxy is upgraded with the last control plane");
        Ok(())
    }
}

async fn read_cluster(client: &Client, host: &Host, machine: &Machine) -> Result<Cluster> {
    let is_control_plane = machine.control_plane.is_some();
    if is_control_plane {
        // Upstream always writes this field, and Corten never does.
        let text = objects::read_entry(client, "kubeadm-config", "ClusterConfiguration").await?;
        ensure!(
            !text.lines().any(|line| line.starts_with("certificatesDir:")),
            "upstream's kubeadm has set this cluster up (its configuration has certificatesDir): upgrade it with that"
        );
    }
    objects::read_cluster(client, host, is_control_plane).await
}
