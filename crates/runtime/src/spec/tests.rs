use std::fs;

use v1::security_profile::ProfileType;

use super::*;

fn strings(words: &str) -> Vec<String> {
    words.split_whitespace().map(String::from).collect()
}

fn host() -> Host {
    Host {
        capabilities: vec!["CHOWN", "SYS_ADMIN"],
        is_cgroup_v2: true,
        can_limit_swap: true,
        ..Host::default()
    }
}

fn spec_of(security: v1::LinuxContainerSecurityContext, change: impl FnOnce(&mut Input<'_>)) -> Value {
    let resources = v1::LinuxContainerResources { oom_score_adj: -997, ..Default::default() };
    let linux =
        Some(v1::LinuxContainerConfig { security_context: Some(security), resources: Some(resources) });
    let config = v1::ContainerConfig {
        command: strings("run"),
        working_dir: "app".into(),
        linux,
        ..Default::default()
    };
    let (image, host, cgroup) = (ImageConfig::default(), host(), CgroupName::new("/pod", "c", false));
    let pod = Pod { namespaces: vec![("network", "/pin".into())], ..Pod::default() };
    let mut input = Input {
        config: &config,
        image: &image,
        host: &host,
        pod: &pod,
        rootfs: Path::new("/rootfs"),
        cgroup: &cgroup,
        pid_namespace: PidNamespace::Private,
        user: User::default(),
        mounts: Vec::new(),
        devices: Vec::new(),
        seccomp: Seccomp::Unconfined,
        apparmor: None,
        selinux: None,
        cdi: cdi::Edits::default(),
    };
    change(&mut input);
    input.mounts = mounts::arrange(input.mounts, Vec::new(), security_context(&config).privileged, false);
    build(input).unwrap()
}

fn column(list: &Value, key: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|entry| entry[key].as_str().unwrap().to_owned()).collect()
}

#[test]
fn privilege_lifts_the_restrictions() {
    let security =
        v1::LinuxContainerSecurityContext { masked_paths: strings("/proc/kcore"), ..Default::default() };
    let plain = spec_of(security.clone(), |_| {});
    assert_eq!(column(&plain["linux"]["namespaces"], "type"), strings("mount network pid cgroup"));
    assert_eq!(plain["linux"]["maskedPaths"], json!(["/proc/kcore"]));
    let tun = json!({"allow": true, "type": "c", "major": 10, "minor": 200, "access": "rwm"});
    assert_eq!(plain["linux"]["resources"]["devices"], json!([{"allow": false, "access": "rwm"}, tun]));
    assert_eq!(plain["mounts"][4]["options"], json!(["nosuid", "noexec", "nodev", "ro"]));
    assert_eq!([&plain["process"]["cwd"], &plain["process"]["oomScoreAdj"]], [&json!("/app"), &json!(0)]);

    let security = v1::LinuxContainerSecurityContext { privileged: true, ..security };
    let privileged = spec_of(security, |input| input.pid_namespace = PidNamespace::Host);
    assert_eq!(column(&privileged["linux"]["namespaces"], "type"), strings("mount network"));
    assert_eq!(privileged["linux"]["maskedPaths"], Value::Null);
    assert_eq!(privileged["linux"]["resources"]["devices"], json!([{"allow": true, "access": "rwm"}]));
    assert_eq!(privileged["mounts"][4]["options"][3], "rw");
    assert_eq!(privileged["process"]["capabilities"]["effective"], json!(["CAP_CHOWN", "CAP_SYS_ADMIN"]));
}

#[test]
fn a_privileged_container_has_only_the_label_of_its_files() {
    use linux::selinux::ContainerLabels;
    static LABELS: std::sync::LazyLock<Option<ContainerLabels>> =
        std::sync::LazyLock::new(|| ContainerLabels::parse("process = u:r:c_t\nfile = u:o:f_t"));
    for (labels, privileged, expected) in [
        (LABELS.as_ref(), false, json!(["u:r:c_t", "u:o:f_t"])),
        (LABELS.as_ref(), true, json!([null, "u:o:f_t"])),
        (None, false, json!([null, null])),
    ] {
        let security = v1::LinuxContainerSecurityContext { privileged, ..Default::default() };
        let spec = spec_of(security, |input| input.selinux = labels);
        assert_eq!(json!([spec["process"]["selinuxLabel"], spec["linux"]["mountLabel"]]), expected);
    }
}

#[test]
fn in_a_user_namespace_there_are_no_device_rules_and_only_its_ids() {
    static HOST: std::sync::LazyLock<Host> = std::sync::LazyLock::new(|| {
        let ids = linux::own_ids::IdRanges::parse("0 1000 1\n1 100000 65536");
        Host { own_ids: Some((ids.clone(), ids)), ..host() }
    });
    let spec = spec_of(Default::default(), |input| input.host = &HOST);
    assert_eq!(spec["linux"]["resources"]["devices"], Value::Null);
    let check = |uid, group| {
        let user = User { uid, additional_gids: vec![group], ..User::default() };
        user.check_exists(&HOST).map_err(|error| error.to_string())
    };
    assert_eq!(check(65534, 65536), Ok(()));
    assert!(check(65537, 0).unwrap_err().starts_with("the user ID 65537 does not exist"));
    assert!(check(0, 70_000).unwrap_err().starts_with("the group ID 70000 does not exist"));
}

#[test]
fn mounts_replace_defaults_and_come_after_their_parents() {
    let propagation = v1::MountPropagation::PropagationHostToContainer.into();
    let slave = v1::Mount { container_path: "/a/".into(), propagation, ..Default::default() };
    let spec = spec_of(Default::default(), |input| {
        input.mounts = ["/a/b", "/dev"].map(|path| Mount::private_bind(path, "/host".into(), false)).into();
        input.mounts.push(Mount::from_cri(&slave, "/host".into(), true).unwrap());
    });
    assert_eq!(column(&spec["mounts"], "destination"), strings("/proc /sys /sys/fs/cgroup /dev /a/ /a/b"));
    assert_eq!(spec["linux"]["rootfsPropagation"], "rslave");

    let table =
        linux::mount::parse("1 0 0:1 / / rw shared:1 - ext4 a rw\n2 1 0:2 / /private rw - ext4 b rw\n");
    assert!(mounts::check_propagation(&slave, Path::new("/privateer"), &table).is_ok());
    assert!(mounts::check_propagation(&slave, Path::new("/private/x"), &table).is_err());

    let stacked = "3 2 0:3 / /run/netns rw - tmpfs a rw\n2 1 0:2 / /run rw - tmpfs b rw\n\
                   1 1 0:1 / / rw - ext4 c rw\n4 2 0:4 / /run rw - tmpfs d rw\n";
    assert_eq!(mounts::holder(Path::new("/run/netns/x"), &linux::mount::parse(stacked)).unwrap().id, 4);

    let recursive = v1::Mount { readonly: true, recursive_read_only: true, ..Default::default() };
    assert_eq!(Mount::from_cri(&recursive, "/".into(), true).unwrap().options, strings("rbind rprivate rro"));
    assert!(
        Mount::from_cri(&recursive, "/".into(), false).unwrap_err().to_string().starts_with("RROUnsupported")
    );
    for invalid in
        [v1::Mount { readonly: false, ..recursive.clone() }, v1::Mount { propagation, ..recursive }]
    {
        assert!(Mount::from_cri(&invalid, "/".into(), true).is_err());
    }
}

#[test]
fn the_command_and_the_environment_build_on_the_image() {
    let image = ImageConfig {
        entrypoint: strings("entry"),
        cmd: strings("cmd"),
        env: strings("PATH=/image A=1 B=1 B"),
        ..Default::default()
    };
    for (command, args, expected) in
        [("", "", "entry cmd"), ("", "x", "entry x"), ("run", "", "run"), ("run", "x", "run x")]
    {
        let config =
            v1::ContainerConfig { command: strings(command), args: strings(args), ..Default::default() };
        assert_eq!(arguments(&config, &image).unwrap(), strings(expected));
    }
    assert!(arguments(&Default::default(), &Default::default()).is_err());
    let envs = vec![v1::KeyValue { key: "A".into(), value: b"x=y".to_vec() }];
    let config = v1::ContainerConfig { envs, ..Default::default() };
    for (uid, cdi, home) in
        [(1, "B=cdi", "/srv"), (5, "B=cdi", "/"), (1, "B=cdi HOME=/own", "/own"), (1, "B=cdi HOME=", "/srv")]
    {
        let user = User { home: user::home("web:x:1:1:Web:/srv:/bin/sh", uid), ..User::default() };
        let all = environment(&config, &image, "web", &user, &strings(cdi));
        assert_eq!(all, strings(&format!("PATH=/image HOSTNAME=web A=x=y B=cdi HOME={home}")));
    }
}

#[test]
fn capabilities_are_added_and_dropped() {
    for (add, drop, expected) in [
        ("net_admin CAP_KILL", "ALL", Some("CAP_KILL CAP_NET_ADMIN")),
        ("ALL", "all", Some("")),
        ("KILL", "ALL KILL TYPO", Some("")),
        ("TYPO", "", None),
    ] {
        let required = v1::Capability {
            add_capabilities: strings(add),
            drop_capabilities: strings(drop),
            ..Default::default()
        };
        let security =
            v1::LinuxContainerSecurityContext { capabilities: Some(required), ..Default::default() };
        let planned = capabilities::plan(&security, &host()).ok().map(|sets| Vec::from_iter(sets.bounding));
        assert_eq!(planned, expected.map(strings), "{add} without {drop}");
    }
}

#[test]
fn the_default_seccomp_profile_follows_the_capabilities() {
    for (capability, allows_mount) in [("CAP_KILL", false), ("CAP_SYS_ADMIN", true)] {
        let profile = seccomp::default_profile(&[capability.to_owned()].into());
        let allows = |name: &str| profile["syscalls"][0]["names"].as_array().unwrap().contains(&name.into());
        assert!(allows("read") && allows("writev") && !allows("keyctl") && !allows(""));
        assert_eq!([allows("mount"), allows("clone"), allows("clone3")], [allows_mount; 3]);
    }
}

#[test]
fn only_calls_that_are_newer_than_a_seccomp_profile_get_enosys() {
    let allowed = json!({"names": ["read", "socket", "statx"], "action": "SCMP_ACT_ALLOW"});
    let old = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [allowed]});
    let changed = seccomp::with_enosys_for_new_calls(old);
    assert_eq!([&changed["defaultErrnoRet"], &changed["syscalls"][0]], [&json!(38), &allowed]);
    let [_, denial] = &changed["syscalls"].as_array().unwrap()[..] else { panic!("{changed}") };
    assert_eq!([&denial["action"], &denial["errnoRet"]], [&json!("SCMP_ACT_ERRNO"), &json!(1)]);
    let is_denied = |name: &str| denial["names"].as_array().unwrap().contains(&name.into());
    assert_eq!(["write", "keyctl", "pkey_free"].map(is_denied), [true; 3]);
    assert_eq!(["read", "statx", "rseq", "clone3", "faccessat2"].map(is_denied), [false; 5]);
    assert_eq!(["socketcall", "ipc"].map(is_denied), [false; 2]);
    for kept in [changed.clone(), json!({"defaultAction": "SCMP_ACT_LOG"})] {
        assert_eq!(seccomp::with_enosys_for_new_calls(kept.clone()), kept);
    }
}

#[test]
fn a_mount_keeps_the_restrictions_of_its_source() {
    use nix::sys::statvfs::FsFlags;
    for (flags, expected) in [
        (FsFlags::ST_NOATIME, "rbind rprivate rw"),
        (FsFlags::ST_RDONLY | FsFlags::ST_NOEXEC, "rbind rprivate ro noexec"),
        (FsFlags::ST_NOSUID | FsFlags::ST_NODEV, "rbind rprivate rw nosuid nodev"),
    ] {
        let mut mount = Mount::private_bind("/v", "/host".into(), false);
        mount.keep_flags(flags);
        assert_eq!(mount.options, strings(expected));
    }
}

#[test]
fn apparmor_profiles_are_chosen() {
    let localhost =
        v1::SecurityProfile { profile_type: ProfileType::Localhost.into(), localhost_ref: "new".into() };
    for (profile, deprecated, privileged, has_apparmor, expected) in [
        (None, "", false, true, Some(Some("corten-default"))),
        (None, "", true, true, Some(None)),
        (None, "", false, false, Some(None)),
        (None, "unconfined", false, true, Some(None)),
        (None, "runtime/default", false, false, None),
        (None, "localhost/old", true, true, Some(Some("old"))),
        (None, "old", false, true, None),
        (Some(localhost), "localhost/old", false, true, Some(Some("new"))),
    ] {
        let security = v1::LinuxContainerSecurityContext {
            apparmor: profile,
            apparmor_profile: deprecated.into(),
            privileged,
            ..Default::default()
        };
        let chosen = apparmor::choose(&security, has_apparmor).ok();
        assert_eq!(chosen.as_ref().map(Option::as_deref), expected, "{security:?}");
    }
}

#[test]
fn users_come_from_the_context_and_the_image() {
    let passwd = "root:x:0:0::/:/bin/sh\n# note\nweb:x:1000:1001::/:/bin/sh\nbroken\n4294967296:x:0:0::/:\n";
    let groups = "wheel:x:10:root,web\nstaff:x:50:webmaster\n";
    for (image, uid, gid, is_strict, expected) in [
        ("", None, None, false, Some((0, 0, vec![0, 7, 10]))),
        ("web", None, None, false, Some((1000, 1001, vec![7, 10, 1001]))),
        ("web", None, None, true, Some((1000, 1001, vec![7, 1001]))),
        ("web:staff", None, None, false, Some((1000, 50, vec![7, 10, 50]))),
        ("web", Some(5), None, false, Some((5, 0, vec![0, 7]))),
        ("", Some(1000), Some(9), false, Some((1000, 9, vec![7, 9, 10]))),
        ("web", None, Some(9), false, None),
        ("missing", None, None, false, None),
        ("web:missing", None, None, false, None),
        ("4294967296", None, None, false, None),
        ("", Some(-1), None, false, None),
    ] {
        let security = v1::LinuxContainerSecurityContext {
            run_as_user: uid.map(|value| v1::Int64Value { value }),
            run_as_group: gid.map(|value| v1::Int64Value { value }),
            supplemental_groups: vec![7],
            supplemental_groups_policy: is_strict.into(),
            ..Default::default()
        };
        let user = user::resolve(&security, image, passwd, groups).ok();
        assert_eq!(user.map(|it| (it.uid, it.gid, it.additional_gids)), expected, "{image} {uid:?} {gid:?}");
    }
}

#[test]
fn cgroups_are_named_for_each_driver() {
    for (parent, systemd, oci_path, path) in [
        ("/kubepods/pod1/", false, "/kubepods/pod1/c", "/kubepods/pod1/c"),
        ("", false, "/corten/c", "/corten/c"),
        (
            "/k.slice/k-pod1.slice",
            true,
            "k-pod1.slice:cri-containerd:c",
            "/k.slice/k-pod1.slice/cri-containerd-c.scope",
        ),
        ("", true, "system.slice:cri-containerd:c", "/system.slice/cri-containerd-c.scope"),
    ] {
        assert_eq!(
            CgroupName::new(parent, "c", systemd),
            CgroupName { oci_path: oci_path.into(), path: path.into() }
        );
        assert!(cgroup::check_parent(parent, systemd).is_ok());
    }
    assert!(
        cgroup::check_parent("/kubepods", true).is_err() && cgroup::check_parent("/a/../b", false).is_err()
    );
}

#[test]
fn limits_are_translated_and_updated() {
    let old = v1::LinuxContainerResources {
        cpu_shares: 2,
        memory_limit_in_bytes: 100,
        memory_swap_limit_in_bytes: 100,
        hugepage_limits: vec![v1::HugepageLimit { page_size: "2MB".into(), limit: 0 }],
        ..Default::default()
    };
    let update = v1::LinuxContainerResources {
        memory_limit_in_bytes: 200,
        cpuset_cpus: "1".into(),
        ..Default::default()
    };
    let new = cgroup::merge(&old, update);
    let cpu = json!({"shares": 2, "cpus": "1"});
    assert_eq!(cgroup::resources(&new, &host()), json!({"cpu": cpu, "memory": {"limit": 200, "swap": 200}}));
    assert_eq!(
        cgroup::resources(&new, &Host { has_hugetlb: true, ..Host::default() }),
        json!({"cpu": cpu, "memory": {"limit": 200}, "hugepageLimits": [{"pageSize": "2MB", "limit": 0}]})
    );
}

#[test]
fn unified_values_reach_the_oci_runtime_and_outlast_an_update() {
    let with = |values: &[(&str, &str)]| v1::LinuxContainerResources {
        unified: values.iter().map(|(file, value)| ((*file).into(), (*value).into())).collect(),
        ..Default::default()
    };
    let new =
        cgroup::merge(&with(&[("memory.low", "1"), ("memory.high", "2")]), with(&[("memory.high", "max")]));
    assert_eq!(
        cgroup::resources(&new, &host()),
        json!({"unified": {"memory.high": "max", "memory.low": "1"}})
    );
}

#[test]
fn stop_signals_have_many_spellings() {
    for (image, expected) in [
        ("", Some(15)),
        ("quit", Some(3)),
        ("9", Some(9)),
        ("SIGRTMIN+3", Some(37)),
        ("RTMAX+1", None),
        ("0", None),
    ] {
        assert_eq!(signal::stop_signal(v1::Signal::RuntimeDefault, image).ok(), expected, "{image}");
    }
    for required in (1..).map_while(|value| v1::Signal::try_from(value).ok()) {
        let number = signal::stop_signal(required, "9").unwrap();
        assert_eq!(signal::stop_signal(signal::from_number(number), "9").unwrap(), number, "{required:?}");
    }
}

#[test]
fn cdi_devices_come_from_the_last_directory_that_has_them() {
    let root = tempfile::tempdir().unwrap();
    let dirs = ["etc", "run", "missing"].map(|name| root.path().join(name));
    let file = |value: &str, edits: &str| {
        format!(
            r#"{{"cdiVersion": "0.7.0", "kind": "a.io/b", "devices": [{{"name": "x", "containerEdits": {{"env": ["V={value}"]{edits}}}}}]}}"#
        )
    };
    let yaml = "\u{feff}---\r\ncdiVersion: 0.5.0\r\nkind: a.io/gpu # note\r\ncontainerEdits:\r\n  env: [COMMON=1]\r\ndevices:\r\n\
                - name: 0\r\n  containerEdits:\r\n    deviceNodes: [{path: /dev/gpu, hostPath: /dev/null}]\r\n    hooks: null\r\n\
                - name: all\r\n  containerEdits:\r\n    mounts: [{hostPath: /lib, containerPath: /gpu, options: [ro, bind]}]\r\n";
    dirs[..2].iter().for_each(|dir| fs::create_dir(dir).unwrap());
    fs::write(dirs[0].join("a.json"), file("static", "")).unwrap();
    fs::write(dirs[0].join("broken.json"), file("broken", r#", "typo": 1"#)).unwrap();
    fs::write(dirs[1].join("a.json"), file("dynamic", "")).unwrap();
    fs::write(dirs[1].join("gpu.yaml"), yaml).unwrap();
    let resolve = |names: &str| {
        let annotations = [("cdi.k8s.io/test".to_owned(), names.to_owned())].into();
        cdi::resolve(
            &v1::ContainerConfig { annotations, ..Default::default() },
            &dirs,
            &User { uid: 5, ..User::default() },
        )
    };
    let edits = resolve("a.io/b=x,a.io/gpu=0,a.io/gpu=all").unwrap();
    assert_eq!(edits.env, strings("V=dynamic COMMON=1"));
    assert_eq!(
        json!(edits.devices),
        json!([{"path": "/dev/gpu", "type": "c", "major": 1, "minor": 3, "fileMode": 0o666, "uid": 5, "gid": 0}])
    );
    assert_eq!(
        json!(edits.mounts),
        json!([{"destination": "/gpu", "type": "bind", "source": "/lib", "options": ["ro", "bind"]}])
    );

    let error = resolve("a.io/b=y").unwrap_err().to_string();
    assert!(error.contains("unresolvable CDI devices a.io/b=y") && error.contains("broken.json"), "{error}");
    fs::write(dirs[1].join("b.json"), file("twice", "")).unwrap();
    assert!(resolve("a.io/b=x").unwrap_err().to_string().contains("is in both"));
}
