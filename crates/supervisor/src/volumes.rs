//! Starts the provisioner of the default StorageClass. Its volumes are directories on the node, by default in the
//! data directory.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use client::Client;
use kubelet::local_path::{self, LocalPath, Locations};
use process::world::World;
use settings::options::Feature;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};
use tasks::Tasks;

/// Starts the provisioner of the default class on this node.
pub fn provision(directory: &Directory, settings: &Settings, client: Client, world: &World, tasks: &Tasks) {
    let problems = Problems::of(directory);
    if let Err(error) = Locations::new(&directory.root).adopt() {
        let remedy = "repair or remove that file, and restart Corten";
        problems.report(&Problem::error("records of local volumes", error.to_string(), remedy));
    }
    if !settings.is_enabled(Feature::LocalStorage) {
        return;
    }
    let locations = Locations::new(&directory.root);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = locations.record_disks() {
            tracing::warn!("recording the disks of local volumes: {error}");
        }
    });
    let chosen = settings.node.default_local_storage_path.clone();
    if let Some(problem) = chosen.as_deref().and_then(|path| prepare_storage_path(directory, path)) {
        problems.report(&problem);
    }
    let config = local_path::Config {
        node_name: settings.node_name.clone(),
        hostname: settings.node_name.clone(),
        data_dir: directory.root.clone(),
        directory: chosen.unwrap_or_else(|| directory.volumes()),
    };
    let World { clock, entropy } = world.clone();
    tasks.restarting("local-path", move |tasks| {
        LocalPath::new(config.clone(), client.clone(), clock.clone(), entropy.clone()).run(tasks)
    });
}

/// The program through which a server backs up and moves this node's volumes.
pub fn stream_program(directory: &Directory) -> kubelet::VolumeStreamProgram {
    let root = directory.root.clone();
    let command = move || {
        let mut command = std::process::Command::new(process::environment::own_program());
        command.args(["backup", "agent", "--data-dir"]).arg(&root);
        command
    };
    kubelet::VolumeStreamProgram { protocol: cluster_backup::PROTOCOL, command: Box::new(command) }
}

/// Creates the directory of `--default-local-storage-path`, and returns any problem with it.
fn prepare_storage_path(directory: &Directory, path: &Path) -> Option<Problem> {
    let (subject, shown) = ("--default-local-storage-path", path.display());
    if let Err(error) = Locations::new(&directory.root).prepare(path) {
        let message = format!("creating {shown}: {error}; new claims get no volume");
        return Some(Problem::error(
            subject,
            message,
            "mount its disk, or give a directory that root can write to",
        ));
    }
    let is_open = |dir: &Path| dir.metadata().is_ok_and(|found| found.permissions().mode() & 0o001 != 0);
    path.ancestors().all(is_open).then(|| {
        let message = format!("every user of this machine can read and write the volumes in {shown}");
        Problem::warning(
            subject,
            message,
            "set that directory's mode to 700, or give a new subdirectory of it",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_path_is_created_for_root_and_a_bad_one_is_reported() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path()).unwrap();
        assert_eq!(prepare_storage_path(&directory, &root.path().join("new/volumes")), None);
        std::fs::write(root.path().join("file"), "").unwrap();
        assert!(
            prepare_storage_path(&directory, &root.path().join("file"))
                .unwrap()
                .message
                .contains("get no volume")
        );
        for (mode, is_reported) in [(0o755, true), (0o700, false)] {
            let open = tempfile::tempdir_in("/tmp").unwrap();
            std::fs::set_permissions(&open, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(prepare_storage_path(&directory, open.path()).is_some(), is_reported, "{mode:o}");
        }
    }

    #[test]
    fn the_kubelet_and_the_data_directory_agree_on_the_layout() {
        let root = tempfile::tempdir().unwrap();
        let (directory, disk) = (Directory::new(&root.path().join("d")).unwrap(), root.path().join("disk"));
        let locations = Locations::of_kubelet(&directory.kubelet());
        assert_eq!(locations.default_directory(), directory.volumes());
        locations.create("pvc-1", &disk).unwrap();
        assert!(directory.state().exists() && disk.join("pvc-1").exists());
    }
}
