//! Creates a cluster, from a spec or from a snapshot.

use std::fs::File;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use machine::ip::routing;
use machine::preflight::{self, PackageManager};
use settings::options::ContainerRuntime;
use test_machine::user_namespace;

use crate::cluster::OWNER_LOCK;
use crate::home::random_id;
use crate::records::{ClusterRecord, Stored as _};
use crate::snapshots::data_of;
use crate::spec::ClusterSpec;
use crate::{Cluster, Home, Snapshot, contexts, network, validation};

pub enum Source {
    Spec(ClusterSpec),
    /// The copy has the snapshot's nodes, addresses and keys, and free ports.
    Snapshot(Snapshot),
}

impl Default for Source {
    fn default() -> Source {
        Source::Spec(ClusterSpec::default())
    }
}

#[derive(Default)]
pub struct Creation {
    pub source: Source,
    /// Empty for `corten-NAME`.
    pub context: String,
    /// The file that gets the context. `None` for the one that kubectl uses.
    pub kubeconfig: Option<PathBuf>,
    /// Keeps a cluster that has failed to start, for its logs.
    pub keep_on_failure: bool,
    /// The cluster is deleted once the returned [`Cluster`] is gone, also if this process is killed. No kubeconfig of
    /// the user gets its context.
    pub is_temporary: bool,
}

impl Home {
    /// Returns when the cluster is ready.
    pub fn create(&self, name: &str, creation: Creation) -> Result<Cluster> {
        validation::check_name("cluster", name)?;
        let (spec, network, from) = match &creation.source {
            Source::Spec(spec) => {
                let (mut spec, routes) = (spec.clone(), routing::table().routes);
                validation::check(&spec)?;
                let network = network::plan(&mut spec, &Vec::from_iter(routes.iter().map(|it| it.range)))?;
                (spec, network, None)
            }
            Source::Snapshot(Snapshot { record, directory, .. }) => {
                (record.spec.clone().with_free_ports(), record.network.clone(), Some(data_of(directory)))
            }
        };
        check_host(&spec, self)?;
        self.sweep();
        let context =
            if creation.context.is_empty() { format!("corten-{name}") } else { creation.context.clone() };
        let kubeconfig = creation.kubeconfig.clone().unwrap_or_else(contexts::default_file);
        if !creation.is_temporary {
            contexts::check_file(&kubeconfig, &context)?;
        }
        let record = ClusterRecord {
            id: random_id(),
            created: jiff::Timestamp::now(),
            spec,
            network,
            context,
            kubeconfigs: Default::default(),
            is_temporary: true,
        };
        let (cluster, lock) = self.claim(name, &record)?;
        let keep = || cluster.change_record(|record| record.is_temporary = false);
        let started = cluster.launch(lock, from).and_then(|()| match creation.is_temporary {
            true => Ok(()),
            false => cluster.export_kubeconfig(Some(&kubeconfig)).and_then(|_| keep()),
        });
        if let Err(error) = started {
            // The first error is the cause. A cluster that stays temporary is swept later.
            let _ = if creation.keep_on_failure { keep() } else { cluster.delete() };
            return Err(error.context(format!("creating the cluster {name}")));
        }
        Ok(cluster)
    }

    /// Gives a new directory the name, and returns the cluster with the lock for its process.
    fn claim(&self, name: &str, record: &ClusterRecord) -> Result<(Cluster, File)> {
        let scratch = self.scratch()?;
        record.write(&scratch.path)?;
        let owner = File::create(scratch.path.join(OWNER_LOCK))?;
        owner.lock()?;
        let _home = self.lock()?;
        match std::fs::rename(&scratch.path, self.clusters_directory().join(name)) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                bail!("the cluster {name} exists; `corten cluster delete {name}` deletes it")
            }
            renamed => renamed.with_context(|| format!("creating the directory of {name}"))?,
        }
        let mut cluster = Cluster::open(self, name)?.context("the new cluster is gone")?;
        cluster.owner = Some(owner);
        Ok((cluster, scratch.lock.try_clone()?))
    }
}

pub(crate) fn check_mounts(spec: &ClusterSpec) -> Result<()> {
    for mount in spec.nodes.iter().flat_map(|node| &node.mounts) {
        ensure!(
            mount.host_path.exists(),
            "{} cannot be mounted, since it does not exist",
            mount.host_path.display()
        );
    }
    Ok(())
}

/// Reports all that real nodes lack on this machine at once. The cgroups are checked by the cluster's process, which
/// may have others than this one.
fn check_host(spec: &ClusterSpec, home: &Home) -> Result<()> {
    if spec.simulated {
        return Ok(());
    }
    check_mounts(spec)?;
    let mut missing = if linux::is_root() { Vec::new() } else { user_namespace::missing_requirements() };
    // Its server knows neither subordinate IDs nor this machine's root.
    if crate::removal::is_on_nfs(&home.root) {
        let root = home.root.display();
        missing.push(format!(
            "a local file system: {root} is on NFS; CORTEN_CLUSTER_HOME chooses another place"
        ));
    }
    for needed in preflight::required(Some(ContainerRuntime::Builtin)) {
        if linux::program::find(needed.program).is_none() {
            let command = preflight::install_command(PackageManager::of_machine(), &[needed.program]);
            missing.push(format!("{}: it {}; {command}", needed.program, needed.purpose));
        }
    }
    ensure!(
        missing.is_empty(),
        "this machine lacks what real nodes need (--simulated needs none of it):\n- {}",
        missing.join("\n- ")
    );
    Ok(())
}
