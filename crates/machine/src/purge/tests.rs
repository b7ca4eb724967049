use std::fs;

use api::core::v1::PersistentVolume;
use kinds::volume_binding::PROVISIONER_FINALIZER;
use kubelet::local_path::Locations;
use settings::data_dir::pid_file;
use settings::example as settings;
use tree::json;

use super::*;
use crate::snapshots;

fn purge(directory: &Directory) -> Result<()> {
    let (directory, settings) = (directory.clone(), Some(settings()));
    Purge { directory, settings, scope: Scope::Everything, policies: Policies::default() }.delete()
}

fn write(file: &Path) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, "").unwrap();
}

fn volume(name: &str, policy: &str, path: &str) -> PersistentVolume {
    let spec = json!({"persistentVolumeReclaimPolicy": policy, "local": {"path": path},
        "claimRef": {"namespace": "shop", "name": name}});
    tree::from_value(json!({"metadata": {"name": name, "finalizers": [PROVISIONER_FINALIZER]}, "spec": spec}))
        .unwrap()
}

/// A cluster in `ROOT/d` that uses `ROOT/disk` too. Returns its volume and its snapshot there.
fn cluster(root: &Path, id: &str) -> (Directory, [PathBuf; 2]) {
    let (directory, disk) = (Directory::new(&root.join("d")).unwrap(), root.join("disk"));
    directory.create().unwrap();
    let settings = Settings {
        cluster_id: Some(id.to_owned()),
        snapshot_dir: Some(disk.clone()),
        data_dir: directory.root.to_str().map(str::to_owned),
        ..settings()
    };
    directory.save(&settings).unwrap();
    let files = "volumes/scratch/f volumes/retained/f volumes/unknown/f volumes/shared/f snapshots/a.db pki/ca.key \
        admin.conf store/meta store.before-restore/meta images/app.tar containerd/config.d/a.toml containerd/root/f manifests/a.yaml";
    files.split_whitespace().for_each(|file| write(&directory.root.join(file)));
    let name = format!("outside-{id}");
    Locations::new(&directory.root).create(&name, &disk).unwrap();
    let snapshot = disk.join(snapshots::plan::name(jiff::Timestamp::UNIX_EPOCH, &snapshots::mark(&settings)));
    write(&snapshot);
    (directory, [disk.join(name), snapshot])
}

fn run(directory: &Directory, scope: Scope, volumes: &[PersistentVolume]) {
    let (settings, policies) = (directory.settings().unwrap(), Policies::of(volumes));
    Purge { directory: directory.clone(), settings, scope, policies }.run().unwrap();
}

fn names(folder: &Path) -> String {
    let mut names = snapshots::list(folder).unwrap();
    names.sort();
    names.join(" ")
}

#[test]
fn a_purge_keeps_what_may_be_the_only_copy_until_all_is_purged() {
    let temporary = tempfile::tempdir().unwrap();
    let (directory, first) = cluster(temporary.path(), "1");
    let mut volumes = Vec::from(["scratch", "shared", "outside-1"].map(|name| volume(name, "Delete", name)));
    volumes.extend([
        volume("retained", "Retain", "retained"),
        volume("static", "Retain", "/d/volumes/shared/db"),
    ]);
    run(&directory, Scope::Cluster, &volumes);
    assert_eq!(names(&directory.root), "corten.kept manifests");
    let kept = entries(&directory.kept()).unwrap().remove(0);
    assert_eq!(
        names(&kept),
        "admin.conf cluster.json containerd contents.txt corten.state images pki snapshots store.before-restore volumes"
    );
    assert_eq!(names(&kept.join("volumes")), "retained shared unknown");
    assert_eq!(names(&kept.join("containerd")), "config.d");
    assert!(fs::read_to_string(kept.join("contents.txt")).unwrap().contains("the claim shop/retained"));

    // Without a cluster, and then with a new one whose policies cannot be read.
    run(&directory, Scope::Cluster, &[]);
    let (_, second) = cluster(temporary.path(), "2");
    run(&directory, Scope::Cluster, &[]);
    let all = entries(&directory.kept()).unwrap();
    assert_eq!((all.len(), &all[0]), (2, &kept));
    assert_eq!(names(&all[1].join("volumes")), "retained scratch shared unknown");
    assert!(first.iter().chain(&second).all(|path| path.exists()));

    let others = ["pvc-other/f", "snapshot-1970-01-01T000000Z.a-0.db", "snapshot-1970-01-01T000000Z.a-3.db"];
    others.iter().for_each(|name| write(&temporary.path().join("disk").join(name)));
    run(&directory, Scope::Everything, &[]);
    assert_eq!(names(&directory.root), "manifests");
    assert_eq!(names(&temporary.path().join("disk")), others.join(" ").replace("/f", ""));
}

#[test]
fn a_restored_cluster_is_purged_before_its_first_start_and_another_store_is_not() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = Directory::new(&temporary.path().join("d")).unwrap();
    ["store/meta", "pki/ca.key", "volumes/a/f"].iter().for_each(|file| write(&directory.root.join(file)));
    run(&directory, Scope::Everything, &[]);
    assert_eq!(names(&directory.root), "pki store volumes");

    write(&directory.pid_file());
    run(&directory, Scope::Cluster, &[]);
    assert_eq!(names(&directory.root), "corten.kept");
    assert_eq!(names(&entries(&directory.kept()).unwrap()[0]), "contents.txt pki volumes");
}

#[test]
fn purging_all_of_a_copy_leaves_the_originals_data() {
    let temporary = tempfile::tempdir().unwrap();
    let (directory, first) = cluster(temporary.path(), "1");
    run(&directory, Scope::Cluster, &[]);
    let (_, second) = cluster(temporary.path(), "2");
    let copy = Directory::new(&temporary.path().join("copy")).unwrap();
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&directory.root, &copy.root])
            .status()
            .unwrap()
            .success()
    );
    run(&copy, Scope::Everything, &[]);
    assert!(first.iter().chain(&second).all(|path| path.exists()));
    run(&directory, Scope::Everything, &[]);
    assert!(!first.iter().chain(&second).any(|path| path.exists()));
}

#[test]
fn the_question_lists_what_goes_and_what_stays() {
    let temporary = tempfile::tempdir().unwrap();
    let (directory, _) = cluster(temporary.path(), "1");
    let (settings, policies) =
        (directory.settings().unwrap(), Policies::of(&[volume("scratch", "Delete", "")]));
    let text = question(
        &directory,
        true,
        &inventory::list(&directory, settings.as_ref(), Scope::Cluster, &policies).unwrap(),
    );
    let scratch = directory.volumes().join("scratch");
    let deleted = format!(
        "To be deleted:\n  {}: the volume of the claim shop/scratch\nTo be set aside",
        scratch.display()
    );
    assert!(text.contains(&deleted) && text.contains("outside-1: a volume\n"), "{text}");
}

#[test]
fn a_volume_goes_only_if_its_policy_allowed_that_before_and_after_the_question() {
    let of = |policies: [&str; 3]| {
        Policies::of(&Vec::from_iter(
            ["a", "b", "c"].iter().zip(policies).map(|(name, it)| volume(name, it, "")),
        ))
    };
    let agreed = of(["Delete", "Retain", "Delete"]).no_laxer_than(&of(["Delete", "Delete", "Retain"]));
    assert_eq!(["a", "b", "c"].map(|name| agreed.is_disposable(Path::new(name))), [true, false, false]);
}

#[test]
fn an_imported_volume_is_kept_whatever_its_policy() {
    let mut imported = volume("a", "Delete", "");
    imported.metadata.annotations = Some([(FORMER_PATH.to_owned(), "/storage/a".to_owned())].into());
    let policies = Policies::of(&[imported, volume("b", "Delete", "")]);
    assert_eq!(["a", "b"].map(|name| policies.is_disposable(Path::new(name))), [false, true]);
}

#[test]
fn a_server_without_its_cas_key_keeps_its_other_keys_and_a_worker_none() {
    for server in [None, Some("https://192.0.2.9:6443".to_owned())] {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(&temporary.path().join("d")).unwrap();
        write(&directory.pki().join("sa.key"));
        directory.save(&Settings { server: server.clone(), ..settings() }).unwrap();
        run(&directory, Scope::Cluster, &[]);
        assert_eq!(directory.kept().exists(), server.is_none());
    }
}

#[test]
fn a_directory_of_any_depth_is_purged() {
    let dir = tempfile::tempdir().unwrap();
    let [root, outer, link] = ["root", "outer", "link"].map(|name| dir.path().join(name));
    std::fs::create_dir(&root).unwrap();
    // Built from the inside out, so that no path gets long.
    for _ in 0..10_000 {
        std::fs::create_dir(&outer).unwrap();
        std::fs::rename(&root, outer.join("volumes")).unwrap();
        std::fs::rename(&outer, &root).unwrap();
    }
    std::os::unix::fs::symlink(&root, &link).unwrap();
    std::fs::write(root.join("cluster.json"), "").unwrap();
    for given in [link.clone(), link.join("")] {
        assert!(purge(&Directory { root: given }).unwrap_err().to_string().contains("is a link"));
    }
    assert!(link.is_symlink() && root.join("volumes").exists());
    // The stack is too small for recursion at each level, whatever the descriptor limit.
    let (thread, purged) = (std::thread::Builder::new().stack_size(256 << 10), root.clone());
    thread.spawn(move || purge(&Directory { root: purged })).unwrap().join().unwrap().unwrap();
    assert!(!root.exists());
}

#[test]
fn the_settings_and_the_claim_outlast_all_else() {
    let dir = tempfile::tempdir().unwrap();
    let [settings, file, store] = ["cluster.json", "admin.conf", "store"].map(|name| dir.path().join(name));
    std::fs::write(&settings, "").unwrap();
    std::fs::write(&file, "").unwrap();
    std::fs::create_dir(&store).unwrap();
    let directory = Directory { root: dir.path().to_owned() };
    let _claim = pid_file::claim(&directory.pid_file()).unwrap().unwrap();
    remove_all_but_the_last(&directory).unwrap();
    assert!(settings.exists() && !file.exists() && !store.exists());
    assert!(pid_file::claim(&directory.pid_file()).unwrap().is_err());
    purge(&directory).unwrap();
    assert!(!dir.path().exists());
}

#[test]
fn a_mount_below_the_directory_is_noticed() {
    // There is `/proc`, at least.
    assert!(nothing_mounted_in(Path::new("/")).unwrap_err().to_string().contains("is a mount"));
    nothing_mounted_in(tempfile::tempdir().unwrap().path()).unwrap();
}

#[test]
fn what_is_not_the_clusters_is_not_purged() {
    let dir = tempfile::tempdir().unwrap();
    let [settings, notes, lost, store] =
        ["cluster.json", "notes", "lost+found", "store"].map(|name| dir.path().join(name));
    std::fs::write(&settings, "").unwrap();
    std::fs::write(&notes, "").unwrap();
    std::fs::create_dir(&lost).unwrap();
    std::fs::create_dir(&store).unwrap();
    purge(&Directory { root: dir.path().to_owned() }).unwrap();
    assert!(notes.exists() && lost.exists() && !settings.exists() && !store.exists());
}
