//! Generates an image and a container's configuration from a seed.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use cri::v1::{self, MountPropagation, NamespaceMode, security_profile::ProfileType};
use nix::libc;
use nix::mount::MsFlags;
use serde_json::{Value, json};

use crate::fixture::{bind, create_device, security};

/// Links of every image, and what leads through them.
const LINKS: [(&str, &str); 7] = [
    ("var/run", "/run"),
    ("whole", "data"),
    ("absolute", "/srv/app"),
    ("relative", "srv/other/deep"),
    ("data/up", "../../../opt"),
    ("chain", "absolute/x"),
    ("file-link", "/missing/file"),
];
const DIRECTORIES: &str = "/data /data/ /data/sub /data/up /data/up/x /new/deep/er //new/./deep /run /var/run \
    /var/run/secrets/a /whole /whole/sub /absolute /relative /chain /srv /tmp /dev/shm /dev/extra /with:colon \
    /with\tblank /data/../opt /ünï";
const FILES: &str = "/data/greeting /etc/hosts /etc/resolv.conf /dev/termination-log /file-link /new/file";
const DECLARED: &str = "/data /data/ /whole /absolute /relative /declared declared/relative /tmp /var/run";
const WORKING_DIRECTORIES: &str =
    "/ /data /data/ /whole /missing/work /data/sub/work /tmp /private /data/../tmp";
const ACCOUNTS: [&str; 12] = [
    "toor:x:0:7::/toor:/bin/sh",
    "root:x:0:0:root:/root:/bin/sh",
    "",
    // runc 1.1 takes a comment for an account, which without an ID is root's, and has no home.
    "# a comment:x:77",
    "web:x:1000:1001:Web, Server:/home/web:/bin/sh",
    "web:x:1002:1002::/second:/bin/sh",
    "alias:x:1000:50::/alias:/bin/sh",
    "short:x:1003:1003",
    "  spaced:x:1004:1004::/spaced:/bin/sh  ",
    "dos:x:1005:1005::/dos:/bin/sh\r",
    "2000:x:1006:1006::/digits:/bin/sh",
    "nobody:x:65534:65534::/nonexistent:/bin/false",
];
const GROUPS: [&str; 8] = [
    "root:x:0:",
    "wheel:x:10:root,web",
    "# a comment",
    "staff:x:50:webmaster,alias,short",
    "web:x:1001:web",
    "staff:x:51:web",
    "dos:x:60:nobody,dos\r",
    "bare:x:70",
];
const USERS: &str = "root toor web web alias short spaced dos nobody 0 1000 1000 2000 4242 missing";
const VARIABLES: &str =
    "A=1 A=2 EMPTY= B=x=y PATH=/own HOME=/own HOME= HOSTNAME=own TERM=vt100 a.b-c=ü LINES=a\nb";
const CAPABILITIES: &str = "ALL NET_ADMIN SYS_ADMIN SYS_PTRACE NET_RAW CHOWN net_bind_service SYS_NICE";

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % limit as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn word(&mut self, words: &'static str) -> &'static str {
        self.pick(&Vec::from_iter(words.split(' ')))
    }

    fn words(&mut self, words: &'static str, most: usize) -> Vec<String> {
        (0..self.below(most + 1)).map(|_| self.word(words).to_owned()).collect()
    }

    /// Most of the lines.
    fn text(&mut self, lines: &[&str]) -> String {
        let kept: Vec<&str> = lines.iter().copied().filter(|_| !self.one_in(6)).collect();
        kept.join("\n") + self.pick(&["", "\n"])
    }
}

pub struct Case {
    pub seed: u64,
    pub image: String,
    /// The image's own layer, on top of that with Perl.
    pub layer: oci::Image,
    pub image_config: Value,
    /// Its mounts' host paths are relative to the directory of [`create_volumes`].
    pub container: v1::ContainerConfig,
    pub uses_host_namespaces: bool,
    pub handler: &'static str,
    pub daemon_umask: u32,
}

impl Case {
    pub fn takes_user_from_image(&self) -> bool {
        let context = self.container.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
        context.is_some_and(|context| context.run_as_user.is_none() && context.run_as_username.is_empty())
            && self.image_config["User"] != ""
    }
}

/// With arguments that make them fail even where they are allowed, or that change only the caller.
fn system_calls() -> String {
    let calls = [
        (500, -1),
        (libc::SYS_keyctl, -1),
        (libc::SYS_bpf, -1),
        (libc::SYS_mount, -1),
        (libc::SYS_unshare, -1),
        (libc::SYS_kcmp, -1),
        (libc::SYS_clone3, -1),
        (libc::SYS_fsopen, -1),
        (libc::SYS_clone, libc::CLONE_NEWUSER | libc::CLONE_FS),
        (libc::SYS_socket, libc::AF_INET),
        (libc::SYS_personality, libc::ADDR_NO_RANDOMIZE),
        (libc::SYS_personality, -1),
    ];
    calls.map(|(number, argument)| format!("{number},{}", argument as u32)).join(" ")
}

pub fn generate(seed: u64) -> Case {
    let random = &mut Random(seed);
    let image = format!("localhost/case:{seed}");
    let group = random.pick(&["", "", "", ":wheel", ":staff", ":0", ":4343"]);
    let user = if random.one_in(3) { String::new() } else { format!("{}{group}", random.word(USERS)) };
    let declared = random.words(DECLARED, 1);
    let mut variables = random.words(VARIABLES, 4);
    variables.extend(random.one_in(8).then(|| "A".to_owned()));
    let image_config = json!({
        "User": user,
        "Env": variables,
        "Entrypoint": ["/probe/perl", "/probe/probe.pl"],
        "Cmd": random.words("image words", 2),
        "WorkingDir": if random.one_in(2) { "" } else { random.word(WORKING_DIRECTORIES) },
        "Volumes": serde_json::Map::from_iter(declared.iter().map(|path| (path.clone(), json!({})))),
    });

    let mut mounts = mounts(random);
    let paths = mounts.iter().map(|mount| &mount.container_path).chain(&declared);
    let paths = Vec::from_iter(paths.map(|path| format!("/{}", path.trim_start_matches('/'))));
    let mut variables = random.words(VARIABLES, 3);
    variables.push(format!(
        "PROBE_PATHS=/:/etc:/etc/hostname:/etc/resolv.conf:/srv:/opt:/new:{}",
        paths.join(":")
    ));
    variables.push(format!("PROBE_CALLS={}", system_calls()));
    let envs = variables.iter().filter_map(|variable| variable.split_once('='));
    mounts.extend(["tun", "unassigned"].map(|name| bind(Path::new(name), &format!("/probe/{name}"))));
    let mut container = v1::ContainerConfig {
        metadata: Some(v1::ContainerMetadata { name: format!("case-{seed}"), attempt: 0 }),
        image: Some(v1::ImageSpec { image: image.clone(), ..Default::default() }),
        log_path: format!("{seed}.log"),
        args: random.words("own arguments", 2),
        working_dir: if random.one_in(3) { random.word(WORKING_DIRECTORIES) } else { "" }.into(),
        envs: envs.map(|(key, value)| v1::KeyValue { key: key.into(), value: value.into() }).collect(),
        mounts,
        tty: random.one_in(8),
        ..Default::default()
    };
    if random.one_in(4) {
        container.command = vec!["/probe/perl".into(), "/probe/probe.pl".into()];
    }
    if random.one_in(4) {
        let (host_path, container_path) = ("unassigned".into(), "/dev/given".into());
        container.devices = vec![v1::Device { host_path, container_path, permissions: "rw".into() }];
    }
    let uses_host_namespaces = random.one_in(5);
    *security(&mut container) = security_context(random, uses_host_namespaces);
    container.linux.get_or_insert_default().resources =
        Some(v1::LinuxContainerResources { oom_score_adj: random.pick(&[900, 1000]), ..Default::default() });
    Case {
        seed,
        layer: layer(random, &image),
        image,
        image_config,
        container,
        uses_host_namespaces,
        handler: random.pick(&["crun", "crun", "crun", ""]),
        daemon_umask: random.pick(&[0o022, 0o077, 0o027, 0]),
    }
}

fn layer(random: &mut Random, name: &str) -> oci::Image {
    let mut layer = oci::Image::new(name)
        .directory("/data", random.pick(&[0o755, 0o777, 0o2775]))
        .file("/data/greeting", "hello\n", 0o644)
        .directory("/private", 0o700)
        .directory("/tmp", 0o1777)
        .directory("/etc", 0o755);
    for (link, target) in LINKS {
        layer = layer.symlink(link, target);
    }
    if random.one_in(2) {
        layer = layer.directory("/run", 0o755);
    }
    if random.one_in(4) {
        layer = layer.symlink("/etc/resolv.conf", "../run/resolve/resolv.conf");
    }
    if random.one_in(30) {
        layer = layer.directory("/elsewhere", 0o755).symlink(random.word("/proc /sys"), "elsewhere");
    }
    let (accounts, groups) = (random.text(&ACCOUNTS), random.text(&GROUPS));
    match random.below(10) {
        0 => layer,
        1 => layer.file("/etc/passwd", accounts, 0o600),
        2 => layer.symlink("/etc/passwd", "../accounts").file("/accounts", accounts, 0o644).file(
            "/etc/group",
            groups,
            0o644,
        ),
        _ => layer.file("/etc/passwd", accounts, 0o644).file("/etc/group", groups, 0o644),
    }
}

fn mounts(random: &mut Random) -> Vec<v1::Mount> {
    let mut all: Vec<v1::Mount> = Vec::new();
    for index in 0..random.below(5) {
        let (source, path) = match random.below(10) {
            0 => ("passwd".to_owned(), "/etc/passwd"),
            1 | 2 => ("file".to_owned(), random.word(FILES)),
            3 => (random.word("ro noexec").to_owned(), random.word(DIRECTORIES)),
            4 => (format!("missing/{index}"), random.word(DIRECTORIES)),
            _ => (format!("directory-{index}"), random.word(DIRECTORIES)),
        };
        let propagation = match random.one_in(5) {
            true => MountPropagation::PropagationHostToContainer,
            false => MountPropagation::PropagationPrivate,
        };
        // runc 1.1 drops `noexec` from a read-only mount. The built-in runtime keeps it.
        let readonly = random.one_in(5) && source != "noexec";
        if all.iter().all(|mount| mount.container_path != path) {
            all.push(v1::Mount {
                readonly,
                propagation: propagation.into(),
                ..bind(Path::new(&source), path)
            });
        }
    }
    all
}

fn security_context(random: &mut Random, uses_host_namespaces: bool) -> v1::LinuxContainerSecurityContext {
    let mut context = v1::LinuxContainerSecurityContext {
        namespace_options: Some(namespace_options(uses_host_namespaces)),
        capabilities: Some(v1::Capability {
            add_capabilities: random.words(CAPABILITIES, 2),
            drop_capabilities: random.words(CAPABILITIES, 2),
            ..Default::default()
        }),
        privileged: random.one_in(8),
        readonly_rootfs: random.one_in(4),
        no_new_privs: random.one_in(2),
        supplemental_groups: (0..random.below(3)).map(|_| random.pick(&[0, 10, 3000, 3001])).collect(),
        masked_paths: ["/proc/kcore", "/proc/keys", "/proc/scsi", "/sys/firmware"].map(String::from).into(),
        readonly_paths: ["/proc/bus", "/proc/sys", "/proc/sysrq-trigger"].map(String::from).into(),
        ..Default::default()
    };
    match random.below(4) {
        0 => context.run_as_user = Some(v1::Int64Value { value: random.pick(&[0, 1000, 1003, 4242, 65534]) }),
        1 => context.run_as_username = random.word("root web alias dos").into(),
        _ => {}
    }
    if (context.run_as_user.is_some() || !context.run_as_username.is_empty()) && random.one_in(2) {
        context.run_as_group = Some(v1::Int64Value { value: random.pick(&[0, 50, 4343]) });
    }
    if random.one_in(6) {
        context.namespace_options.get_or_insert_default().pid = NamespaceMode::Pod.into();
    }
    let kind = random.pick(&[ProfileType::RuntimeDefault, ProfileType::Unconfined]);
    context.seccomp = Some(v1::SecurityProfile { profile_type: kind.into(), ..Default::default() });
    context
}

pub fn namespace_options(uses_host_namespaces: bool) -> v1::NamespaceOption {
    let mode = if uses_host_namespaces { NamespaceMode::Node } else { NamespaceMode::Pod }.into();
    v1::NamespaceOption {
        network: mode,
        ipc: mode,
        pid: NamespaceMode::Container.into(),
        ..Default::default()
    }
}

/// Creates the sources of a case's mounts on a new tmpfs, which the caller unmounts.
pub fn create_volumes(dir: &Path) {
    let mount = |dir: &Path, flags| {
        fs::create_dir_all(dir).unwrap();
        linux::mount::mount("tmpfs", dir, "tmpfs", flags, "mode=755").unwrap();
    };
    mount(dir, MsFlags::empty());
    mount(&dir.join("ro"), MsFlags::MS_RDONLY);
    mount(&dir.join("noexec"), MsFlags::MS_NOEXEC | MsFlags::MS_NOSUID | MsFlags::MS_NODEV);
    for index in 0..4 {
        let volume = dir.join(format!("directory-{index}"));
        fs::create_dir_all(volume.join(format!("marker-{index}"))).unwrap();
        symlink("/srv/from-volume", volume.join("up")).unwrap();
    }
    fs::write(dir.join("file"), "mounted\n").unwrap();
    fs::write(dir.join("passwd"), "root:x:0:0::/mounted:\nother:x:1000:9::/mounted/other:\n").unwrap();
    create_device(&dir.join("tun"), 10, 200);
    create_device(&dir.join("unassigned"), 60, 77);
}
