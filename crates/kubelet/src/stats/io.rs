//! Reads what [`linux::cgroup::Stats`] lacks: a cgroup's block I/O.

use std::collections::BTreeMap;

use linux::cgroup::{Cgroups, Version};
use ordered::CollectOrdered;

/// The cumulative I/O of a cgroup and its descendants on one block device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceIo {
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// Empty if the controller is missing, or the cgroup is gone.
fn read(cgroups: &Cgroups, controller: &str, group: &str, file: &str) -> String {
    let directory = cgroups.directory(controller, group).ok();
    directory.and_then(|directory| std::fs::read_to_string(directory.join(file)).ok()).unwrap_or_default()
}

/// The I/O by device number (`MAJOR:MINOR`).
pub fn block_io(cgroups: &Cgroups, group: &str) -> BTreeMap<String, DeviceIo> {
    if cgroups.version() == Version::V2 {
        return parse_v2(&read(cgroups, "io", group, "io.stat"));
    }
    // Newer kernels fill the throttling files only for a device that has had a limit.
    let of_policy = |policy: &str| {
        let file = |name: &str| read(cgroups, "blkio", group, &format!("blkio.{policy}.{name}_recursive"));
        parse_v1(&file("io_serviced"), &file("io_service_bytes"))
    };
    let mut devices = of_policy("throttle");
    devices.extend(of_policy("bfq"));
    devices
}

/// Lines such as `8:0 rbytes=4096 wbytes=0 rios=1 wios=0`.
fn parse_v2(text: &str) -> BTreeMap<String, DeviceIo> {
    let device = |line: &str| {
        let (number, fields) = line.split_once(' ')?;
        let field = |key: &str| fields.split(' ').find_map(|field| field.strip_prefix(key)?.parse().ok());
        let io = DeviceIo {
            reads: field("rios=")?,
            writes: field("wios=")?,
            read_bytes: field("rbytes=")?,
            written_bytes: field("wbytes=")?,
        };
        Some((number.to_owned(), io))
    };
    text.lines().filter_map(device).collect_map()
}

/// Lines such as `8:0 Read 4096`.
fn parse_v1(operations: &str, bytes: &str) -> BTreeMap<String, DeviceIo> {
    let mut devices = BTreeMap::<String, DeviceIo>::new();
    for (text, is_bytes) in [(operations, false), (bytes, true)] {
        for line in text.lines() {
            let [number, direction @ ("Read" | "Write"), value] = Vec::from_iter(line.split(' '))[..] else {
                continue;
            };
            let io = devices.entry(number.to_owned()).or_default();
            let field = match (direction, is_bytes) {
                ("Read", false) => &mut io.reads,
                ("Read", true) => &mut io.read_bytes,
                (_, false) => &mut io.writes,
                (_, true) => &mut io.written_bytes,
            };
            *field = value.parse().unwrap_or_default();
        }
    }
    devices
}

/// The path of a block device, such as `/dev/sda`, by its number.
pub fn device_path(number: &str) -> Option<String> {
    let uevent = std::fs::read_to_string(format!("/sys/dev/block/{number}/uevent")).ok()?;
    uevent.lines().find_map(|line| line.strip_prefix("DEVNAME=")).map(|name| format!("/dev/{name}"))
}

#[cfg(test)]
pub mod tests {
    use linux::mount::Mount;

    use super::*;

    /// A hierarchy whose cgroup `/pod` has these files.
    pub fn cgroups_with(fs_type: &str, files: &[(&str, &str)]) -> (tempfile::TempDir, Cgroups) {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("pod")).unwrap();
        for (name, text) in files {
            std::fs::write(root.path().join("pod").join(name), text).unwrap();
        }
        let mount = Mount {
            id: 2,
            parent: 1,
            device: (0, 1),
            root: "/".into(),
            target: root.path().into(),
            options: Vec::new(),
            propagation: Vec::new(),
            fs_type: fs_type.into(),
            source: fs_type.into(),
            super_options: vec!["blkio".into(), "memory".into()],
        };
        (root, Cgroups::from_mounts(&[mount]).unwrap())
    }

    #[test]
    fn both_cgroup_versions_give_the_same_figures() {
        let v1: &[(&str, &str)] = &[
            (
                "blkio.throttle.io_serviced_recursive",
                "8:0 Read 1\n8:0 Write 2\n8:0 Sync 3\n8:0 Total 3\nTotal 3\n",
            ),
            ("blkio.throttle.io_service_bytes_recursive", "8:0 Read 512\n8:0 Write 8192\nTotal 8704\n"),
        ];
        let v2: &[(&str, &str)] =
            &[("io.stat", "7:1 \n8:0 rbytes=512 wbytes=8192 rios=1 wios=2 dbytes=9 dios=9\n")];
        for (fs_type, files) in [("cgroup", v1), ("cgroup2", v2)] {
            let (_root, cgroups) = cgroups_with(fs_type, files);
            let io = DeviceIo { reads: 1, writes: 2, read_bytes: 512, written_bytes: 8192 };
            assert_eq!(block_io(&cgroups, "/pod"), BTreeMap::from([("8:0".to_owned(), io)]), "{fs_type}");
            assert_eq!((block_io(&cgroups, "/gone").len(), cgroups.swap("/gone")), (0, None));
        }
    }
}
