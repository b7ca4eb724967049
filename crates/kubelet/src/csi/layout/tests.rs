use super::*;

const HANDLE_HASH: &str = "aaa9402664f1a41f40ebbc52c9993eb66aeb366602958fdfaa283b71e64db123";
const ATTACHMENT: &str = "csi-6f50f41227a8b176bdb8f16917f5785c6f29d47af0c6e4fb07ef999717e5cb6d";

fn fixture() -> (tempfile::TempDir, Layout, VolumeId) {
    let dir = tempfile::tempdir().expect("tempdir");
    let layout = Layout { root: dir.path().into(), node: "n".into() };
    (dir, layout, VolumeId { driver: "d.example.com".into(), handle: "h".into() })
}

fn target(name: &str, is_block: bool) -> Target {
    Target { pod_uid: "u".into(), name: name.into(), is_block }
}

#[test]
fn paths_and_records_are_upstreams() {
    let (dir, layout, id) = fixture();
    let (files, block) = (target("pv", false), target("raw", true));
    for target in [&files, &block] {
        layout.record_staging(&id, &target.staging_area(), true, "").expect("a staging area");
        layout.record_target(&id, target, false, "").expect("a target");
    }
    let (plugin, pod) = (dir.path().join("plugins/kubernetes.io/csi"), dir.path().join("pods/u"));
    let staged = plugin.join("d.example.com").join(HANDLE_HASH);
    assert_eq!(layout.staging_path(&id, &files.staging_area()), staged.join("globalmount"));
    assert_eq!(layout.staging_path(&id, &block.staging_area()), plugin.join("volumeDevices/staging/raw"));
    assert_eq!(layout.target_path(&files), pod.join("volumes/kubernetes.io~csi/pv/mount"));
    let link = fs::read_link(pod.join("volumeDevices/kubernetes.io~csi/raw")).expect("a link");
    assert_eq!(link, plugin.join("volumeDevices/publish/raw/u"));
    let start = format!(r#"{{"attachmentID":"{ATTACHMENT}","driverName":"d.example.com","nodeName":"n""#);
    for (directory, expect) in [
        (staged, r#"{"driverName":"d.example.com","volumeHandle":"h"}"#.to_owned()),
        (plugin.join("volumeDevices/raw/data"), format!(r#"{start},"specVolID":"raw","volumeHandle":"h"}}"#)),
        (
            pod.join("volumes/kubernetes.io~csi/pv"),
            format!(r#"{start},"specVolID":"pv","volumeHandle":"h","volumeLifecycleMode":"Persistent"}}"#),
        ),
    ] {
        assert_eq!(fs::read_to_string(directory.join("vol_data.json")).expect("a record"), expect + "\n");
    }

    let expect = Inventory {
        staged: vec![
            (id.clone(), files.staging_area(), String::new()),
            (id.clone(), block.staging_area(), String::new()),
        ],
        published: vec![
            (id.clone(), files.clone(), false, String::new()),
            (id.clone(), block.clone(), false, String::new()),
        ],
    };
    assert_eq!(layout.scan(), expect);
    for target in [&files, &block] {
        layout.remove_target(target).expect("the target is removed");
        layout.remove_staging(&id, &target.staging_area()).expect("the staging area is removed");
    }
    assert_eq!(layout.scan(), Inventory::default());
}

#[test]
fn an_unreadable_record_is_skipped_and_no_data_is_removed() {
    let (_dir, layout, id) = fixture();
    let (inline, broken) = (target("inline", false), target("broken", false));
    for target in [&inline, &broken] {
        layout.record_target(&id, target, true, "").expect("a target");
    }
    fs::write(layout.pod_entry(&broken).join(RECORD), "{\"driverN").expect("a torn record");
    assert_eq!(layout.scan().published, [(id, inline, true, String::new())]);

    let file = layout.target_path(&broken).join("file");
    fs::create_dir(layout.target_path(&broken)).and_then(|()| fs::write(&file, "")).expect("data");
    assert!(layout.remove_pod("u").expect_err("there is data").contains("not empty"));
    fs::remove_file(file).expect("the data is still there");
    assert_eq!(layout.remove_pod("u"), Ok(()));
}

#[test]
fn a_target_must_be_what_was_asked_for() {
    let (dir, layout, id) = fixture();
    let (files, block) = (target("pv", false), target("raw", true));
    for (target, expect) in [(&files, "is not a directory"), (&block, "is not a block device")] {
        layout.record_target(&id, target, false, "").expect("a target");
        assert!(layout.verify_target(target).expect_err("nothing is there").contains("No such file"));
        std::os::unix::fs::symlink(dir.path(), layout.target_path(target)).expect("a link");
        assert!(layout.verify_target(target).expect_err("a link is there").contains(expect));
        layout.remove_target(target).expect("the link is removed");
    }
}

#[test]
fn a_mount_without_a_record_keeps_the_volume_staged() {
    if !prerequisites::has_root() {
        return;
    }
    let (dir, layout, id) = fixture();
    let files = target("pv", false);
    let (staging, path) = (layout.staging_path(&id, &StagingArea::Filesystem), layout.target_path(&files));
    layout.record_staging(&id, &StagingArea::Filesystem, true, "").expect("a staging area");
    layout.record_target(&id, &files, false, "").expect("a target");
    fs::create_dir(&path).expect("a mount point");
    linux::mount::tmpfs(&staging, None, 0o755).expect("staged");
    linux::mount::bind(&staging, &path, Default::default()).expect("published");
    let with_record = layout.check_unreferenced(&staging);
    fs::remove_file(layout.pod_entry(&files).join(RECORD)).expect("the record");
    let (without_record, removed) = (layout.check_unreferenced(&staging), layout.remove_pod("u"));
    linux::mount::unmount_below(dir.path()).expect("unmounted");
    assert_eq!(with_record, Ok(()));
    assert!(without_record.expect_err("in use").contains("may still be in use"));
    assert!(removed.expect_err("mounted").contains("is still mounted"));
}

#[test]
fn the_label_of_a_mount_is_recorded_as_upstream_does() {
    let ((_dir, layout, id), files, label) = (fixture(), target("pv", false), "u:r:t:s0:c1,c2");
    layout.record_staging(&id, &StagingArea::Filesystem, true, label).expect("a staging area");
    layout.record_target(&id, &files, false, label).expect("a target");
    let record = fs::read_to_string(layout.staging_directory(&id).join(RECORD)).expect("a record");
    assert!(record.contains(r#","seLinuxMountContext":"u:r:t:s0:c1,c2","volumeHandle""#), "{record}");
    let found = layout.scan();
    assert_eq!([&found.staged[0].2, &found.published[0].3], [label; 2]);
}
