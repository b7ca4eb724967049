//! What unpacking creates, and what it refuses.

use std::fs;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::process::Command;

use image_store::Digest;
use tar::EntryType;

use crate::support::images::{MODIFIED, Tar, TestImage, gzip};
use crate::support::{Node, SNAPSHOTTERS, assert_fails, names};

fn xattr(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0_u8; 64];
    rustix::fs::lgetxattr(path, name, &mut value).ok().map(|length| value[..length].to_vec())
}

#[tokio::test]
async fn every_kind_of_file_keeps_its_attributes() {
    // cap_dac_override and cap_fowner make a newline in the value.
    let capabilities = [[1, 0, 0, 2, b'\n'].as_slice(), &[0; 15]].concat();
    let long = ["long"; 60].join("/");
    let set_owner_and_mode = |header: &mut tar::Header| {
        header.set_mode(0o4711);
        header.set_uid(3_000_000);
        header.set_gid(4);
    };
    let layer = Tar::new()
        .directory("./", 0o700, 9)
        .directory("bin/", 0o2750, 5)
        .pax(&[
            ("SCHILY.xattr.security.capability", &capabilities),
            ("SCHILY.xattr.user.a", b"b"),
            ("mtime", b"12.5"),
        ])
        .entry(EntryType::Regular, "bin/su", b"program", set_owner_and_mode)
        .pax(&[("SCHILY.xattr.security.capability", &capabilities), ("mtime", b"12.5")])
        .entry(EntryType::Link, "sbin/su", b"", |header| {
            header.set_link_name_literal("/bin/su").unwrap();
            set_owner_and_mode(header);
        })
        .symlink("bin/link", "su")
        .entry(EntryType::Char, "null", b"", |header| {
            header.set_device_major(1).unwrap();
            header.set_device_minor(3).unwrap();
        })
        .entry(EntryType::Fifo, "fifo", b"", |header| header.set_mode(0o640))
        .pax(&[("path", long.as_bytes())])
        .file("short", "pax")
        .entry(EntryType::GNULongName, "././@LongLink", format!("{long}2\0").as_bytes(), |_| {})
        .file("short", "gnu")
        .file("twice/file", "")
        .file("twice", "second");
    let image = TestImage::new([layer]);
    for node in SNAPSHOTTERS.into_iter().filter_map(Node::with) {
        let root = node.run(&node.open().await, "a", &image).await;
        let stat = |path: &str| fs::symlink_metadata(root.join(path)).unwrap();
        let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
        let (su, bin) = (stat("bin/su"), stat("bin"));
        assert_eq!(
            (su.mode(), su.uid(), su.gid(), su.mtime(), su.mtime_nsec()),
            (0o104711, 3_000_000, 4, 12, 500_000_000)
        );
        assert_eq!((su.nlink(), su.ino()), (2, stat("sbin/su").ino()));
        assert_eq!((bin.mode(), bin.uid(), bin.mtime()), (0o42750, 5, MODIFIED));
        assert_eq!((stat("sbin").mode(), stat(".").mode(), stat(".").uid()), (0o40755, 0o40755, 0));
        assert_eq!(xattr(&root.join("bin/su"), "security.capability"), Some(capabilities.clone()));
        assert_eq!(xattr(&root.join("bin/su"), "user.a"), Some(b"b".to_vec()));
        assert_eq!((read("bin/link"), stat("bin/link").mtime()), ("program".into(), MODIFIED));
        assert!(
            stat("null").file_type().is_char_device() && stat("null").rdev() == rustix::fs::makedev(1, 3)
        );
        assert_eq!(stat("fifo").mode(), 0o10640);
        assert_eq!([read(&long), read(&format!("{long}2")), read("twice")], ["pax", "gnu", "second"]);
    }
}

#[tokio::test]
async fn layers_combine_in_the_same_way_with_both_snapshotters() {
    let files = |paths: &str| paths.split(' ').fold(Tar::new(), |tar, path| tar.file(path, ""));
    let lower =
        files("gone kept opaque/old again/old before/old to-file/old to-directory forged/old closed/old")
            .directory("home", 0o711, 0)
            .directory("home/user", 0o700, 7)
            .directory("opaque/sub", 0o700, 7)
            .directory("closed", 0o700, 7);
    let upper = files(
        ".wh.gone opaque/new opaque/.wh..wh..opq opaque/sub/new .wh.again again/new before/new .wh.before",
    )
    .file("to-file", "file")
    .directory("to-directory", 0o755, 0)
    .file("home/user/file", "")
    .file("own", "")
    .file(".wh.own", "")
    .directory("closed", 0o755, 0)
    .pax(&[("SCHILY.xattr.trusted.overlay.opaque", b"y"), ("SCHILY.xattr.user.overlay.opaque", b"y")])
    .directory("forged", 0o755, 0);
    let image = TestImage::new([lower, upper]);
    let replaced = TestImage::new([files("old"), files("new .wh..wh..opq"), files("newer")]);
    let repeated = TestImage::new([files("a"), files(".wh.a b"), files("a"), files("a")]);
    for node in SNAPSHOTTERS.into_iter().filter_map(Node::with) {
        let store = node.open().await;
        let root = node.run(&store, "a", &image).await;
        assert_eq!(
            names(&root).join(" "),
            "again before closed forged home kept opaque own to-directory to-file"
        );
        let listed = ["opaque", "again", "before", "forged", "to-directory"]
            .map(|path| names(&root.join(path)).join(" "));
        assert_eq!(listed, ["new sub", "new", "new", "old", ""]);
        assert_eq!(xattr(&root.join("forged"), "user.overlay.opaque"), None);
        assert_eq!(fs::read(root.join("to-file")).unwrap(), b"file");
        let owner = |path| fs::metadata(root.join(path)).map(|it| (it.mode() & 0o7777, it.uid())).unwrap();
        assert_eq!(
            ["home", "home/user", "opaque/sub", "closed"].map(owner),
            [(0o711, 0), (0o700, 7), (0o700, 7), (0o755, 0)]
        );
        assert_eq!(names(&node.run(&store, "b", &replaced).await), ["new", "newer"]);
        assert_eq!(names(&node.run(&store, "c", &repeated).await), ["a", "b"]);
        assert!(names(&node.run(&store, "d", &TestImage::new([])).await).is_empty());
    }
}

#[tokio::test]
async fn sparse_files_keep_their_content_and_their_holes() {
    for node in SNAPSHOTTERS.into_iter().filter_map(Node::with) {
        // The map of 60 pieces needs more than one block in every format.
        let (store, file) = (node.open().await, fs::File::create(node.path("holes")).unwrap());
        (1..=60).try_for_each(|index| file.write_all_at(&[index as u8], index << 17)).unwrap();
        file.set_len(9 << 20).unwrap();
        fs::write(node.path("after"), "after").unwrap();
        let content = fs::read(node.path("holes")).unwrap();
        for format in ["gnu", "posix --sparse-version=0.0", "posix --sparse-version=0.1", "posix"] {
            let arguments = format!("-c --sparse --format={format} holes after");
            let layer = Command::new("tar")
                .args(arguments.split(' '))
                .current_dir(node.path(""))
                .output()
                .unwrap()
                .stdout;
            assert!((1..1 << 20).contains(&layer.len()), "tar has found the holes");
            let mut image = TestImage::new([]);
            image.config["rootfs"]["diff_ids"] = serde_json::json!([Digest::of(&layer)]);
            image.layers.push(layer);
            let root = node.run(&store, "a", &image).await;
            assert_eq!(
                (names(&root).join(" "), fs::read(root.join("after")).unwrap()),
                ("after holes".into(), b"after".to_vec())
            );
            assert!(fs::read(root.join("holes")).unwrap() == content, "{format}");
            assert!(fs::metadata(root.join("holes")).unwrap().blocks() * 512 < 1 << 20, "{format}");
            store.remove_rootfs("a").await.unwrap();
        }
    }
}

#[tokio::test]
async fn no_name_or_link_leads_out_of_the_root() {
    for node in SNAPSHOTTERS.into_iter().filter_map(Node::with) {
        let (store, outside) = (node.open().await, node.path("outside"));
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("file"), "kept").unwrap();
        let status = || {
            [outside.clone(), outside.join("file")]
                .map(|path| fs::metadata(path).map(|it| (it.ctime(), it.ctime_nsec(), it.nlink())).unwrap())
        };
        let before = status();
        let absolute = outside.to_str().unwrap();
        // From a layer's directory and from a copy's, this is the same place.
        let relative = "../../../../outside";
        let links = || {
            Tar::new()
                .symlink("absolute", absolute)
                .symlink("relative", relative)
                .symlink("to-file", &format!("{absolute}/file"))
        };
        let attempts = |tar: Tar| {
            let tar = tar
                .file("absolute/a", "")
                .file("relative/b", "")
                .file(&format!("{relative}/c"), "")
                .file(&format!("{absolute}/d"), "");
            tar.file("absolute/.wh.file", "")
                .file("relative/.wh..wh..opq", "")
                .file("to-file", "changed")
                .directory("absolute", 0o777, 9)
        };
        let root = node.run(&store, "a", &TestImage::new([attempts(links())])).await;
        assert_eq!(names(&root.join("outside")), ["b", "c"]);
        assert!(root.join(&absolute[1..]).join("a").exists());
        node.run(&store, "b", &TestImage::new([links(), attempts(Tar::new())])).await;
        for target in ["absolute/file", &format!("{relative}/file"), &format!("{absolute}/file")] {
            let archive = TestImage::new([links().hard_link("stolen", target)]).docker_archive("c");
            assert_fails(node.import(&store, &archive).await, "is not a file of this layer");
        }
        node.run(&store, "d", &TestImage::new([links().hard_link("link", "to-file")])).await;
        for key in store.rootfs_keys() {
            store.remove_rootfs(&key).await.unwrap();
            store.remove(&key).await.unwrap();
        }
        assert_eq!((status(), names(&outside)), (before, vec!["file".to_owned()]));
    }
}

#[tokio::test]
async fn a_bad_layer_is_explained_and_leaves_nothing() {
    let Some(mut node) = Node::new() else { return };
    (node.config.limits.layer_bytes, node.config.limits.layer_files) = (3 << 20, 300);
    let store = node.open().await;
    let with_path = |path: String| Tar::new().pax(&[("path", path.as_bytes())]).file("a", "").bytes();
    let whole = Tar::new().file("a", [1; 2000]).bytes();
    for (layer, words) in [
        (Tar::new().file("a", vec![0; 4 << 20]).bytes(), "larger than the limit of 3145728 bytes"),
        (vec![0; 4 << 20], "larger than the limit"),
        (
            (0..151).fold(Tar::new(), |tar, index| tar.file(&format!("{index}/a"), "")).bytes(),
            "more files than the limit of 300",
        ),
        (with_path("a/".repeat(258)), "exceeds 256 levels"),
        (with_path("a".repeat(2 << 20)), "larger than 1 MiB"),
        (Tar::new().symlink("a", "a").file("a/b", "").bytes(), "too many levels of symbolic links"),
        (Tar::new().file("a", "").file("a/b", "").bytes(), "\"a/b\": \"a\" is not a directory"),
        (Tar::new().file("a/.wh...", "").bytes(), "whiteout has no valid name"),
        (
            Tar::new()
                .pax(&[("GNU.sparse.numblocks", b"1"), ("GNU.sparse.map", b"0,9")])
                .file("a", "a")
                .bytes(),
            "does not match its data",
        ),
        ([vec![0; 512], whole.clone()].concat(), "an empty block is followed by more data"),
        (whole[..1000].to_vec(), "unexpected EOF"),
        (vec![b'x'; 512], "wrong checksum"),
        (whole, "wrong diff ID"),
    ] {
        let image = TestImage { layers: vec![gzip(&layer)], ..TestImage::named("other") };
        assert_fails(node.import(&store, &image.docker_archive("a")).await, words);
        assert!(store.list().is_empty() && node.stored("layers").is_empty());
    }
}
