//! The security context, as a process sees it.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use cri::v1::{self, NamespaceMode, security_profile::ProfileType};
use nix::mount::MsFlags;

use crate::fixture::{Fixture, Pod, bind, container, has_programs, security, with_crun, write_program};

#[tokio::test]
async fn the_security_context_confines_a_container() {
    let Some(node) = Fixture::new().await else { return };
    let mut config = node.pod_config("secure");
    config.linux.as_mut().unwrap().security_context.get_or_insert_default().privileged = true;
    let pod = node.pod(config).await;
    let profile = |kind: ProfileType, path: &str| {
        Some(v1::SecurityProfile { profile_type: kind.into(), localhost_ref: path.into() })
    };

    let script = "exec 2>&1; id -u; id -G; echo $HOME >/dev/stdout; grep -E '^(CapBnd|NoNewPrivs|Seccomp):' /proc/1/status; \
                  touch /tmp/x; wc -c </proc/version; unshare -U true";
    let mut strict = container("strict", script);
    let context = security(&mut strict);
    (context.run_as_username, context.supplemental_groups) = ("web".into(), vec![3000]);
    (context.readonly_rootfs, context.no_new_privs) = (true, true);
    context.masked_paths = vec!["/proc/version".into()];
    context.seccomp = profile(ProfileType::RuntimeDefault, "");
    let expected = [
        "1000",
        "1001 2000 3000",
        "/home/web",
        "CapBnd:\t00000000a80425fb",
        "NoNewPrivs:\t1",
        "Seccomp:\t2",
        "touch: /tmp/x: Read-only file system",
        "0",
        "unshare: unshare(0x10000000): Operation not permitted",
    ];
    assert_eq!(node.output(&pod, strict).await, expected);

    let path = node.path("seccomp.json");
    let rules = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["sethostname"], "action": "SCMP_ACT_ERRNO"}]}"#;
    fs::write(&path, rules).unwrap();
    let script =
        "exec 2>&1; hostname new; mount -t tmpfs none /tmp && echo mounted; grep -c 'sysfs rw' /proc/mounts";
    let mut admin = container("admin", script);
    security(&mut admin).seccomp = profile(ProfileType::Localhost, path.to_str().unwrap());
    security(&mut admin).apparmor = profile(ProfileType::Unconfined, "");
    security(&mut admin).capabilities =
        Some(v1::Capability { add_capabilities: vec!["SYS_ADMIN".into()], ..Default::default() });
    let mut privileged =
        v1::ContainerConfig { linux: admin.linux.clone(), ..container("privileged", script) };
    security(&mut privileged).privileged = true;
    assert_eq!(
        node.output(&pod, admin).await,
        ["hostname: sethostname: Operation not permitted", "mounted", "0"]
    );
    assert_eq!(node.output(&pod, privileged.clone()).await, ["mounted", "1"]);

    let plain = node.pod(node.pod_config("plain")).await;
    let error = node.create(&plain, privileged).await.unwrap_err().to_string();
    assert!(error.contains("no privileged container allowed"), "{error}");
    node.finish().await;
}

#[tokio::test]
async fn root_in_a_user_namespace_is_not_the_hosts() {
    let Some(node) = Fixture::new().await else { return };
    let ids = vec![v1::IdMapping { host_id: 200_000, container_id: 0, length: 65536 }];
    let users = v1::UserNamespace { mode: NamespaceMode::Pod.into(), uids: ids.clone(), gids: ids.clone() };
    let volume = node.path("volume");
    for network in [NamespaceMode::Pod, NamespaceMode::Node] {
        let name = network.as_str_name().to_lowercase();
        let options = v1::NamespaceOption {
            userns_options: Some(users.clone()),
            network: network.into(),
            ..Default::default()
        };
        let mut config = node.pod_config(&name);
        let linux = config.linux.as_mut().unwrap();
        linux.security_context.get_or_insert_default().namespace_options = Some(options.clone());
        linux.sysctls = [("kernel.msgmax".into(), "4321".into())].into();
        let chmod = |mode| fs::set_permissions(node.dir.path(), fs::Permissions::from_mode(mode)).unwrap();
        chmod(0o700);
        let error = node.client.run_pod_sandbox(config.clone(), "").await.unwrap_err().to_string();
        assert!(error.contains("chmod o+x"), "{error}");
        chmod(0o711);
        let pod = node.pod(config).await;

        let script = format!(
            "exec 2>&1; echo $(cat /proc/self/uid_map); stat -c %u /bin/busybox /volume /etc/hosts /dev/shm >/dev/stdout; \
             cat /proc/sys/kernel/msgmax; touch /new /volume/{name}; exec sleep 600"
        );
        let mut config = container(&name, &script);
        security(&mut config).namespace_options = Some(options);
        config.mounts = vec![v1::Mount {
            uid_mappings: ids.clone(),
            gid_mappings: ids.clone(),
            ..bind(&volume, "/volume")
        }];
        let id = node.start(&pod, config).await;
        let file =
            crate::fixture::eventually("it has written", async || fs::metadata(volume.join(&name)).ok())
                .await;
        assert_eq!(file.uid(), 0);
        assert_eq!(node.exec(&id, "id -u; ls /new").await, "0\n/new\n");
        node.client.remove_pod_sandbox(&pod.id).await.unwrap();
        let log = crate::fixture::texts(&node.path(&format!("logs/{name}.log")));
        assert_eq!(log, ["0 200000 65536", "0", "0", "0", "0", "4321"]);
        assert!(volume.join(&name).exists(), "removing a container must not touch its volumes");
    }
    node.finish().await;
}

#[test]
fn no_process_can_change_the_nodes_null_device() {
    if !has_programs(&["crun"]) {
        return;
    }
    with_crun(async |node| {
        let config = node.pod_config("web");
        let id = node.client.run_pod_sandbox(config.clone(), "crun").await.unwrap();
        let pod = Pod { id, config };
        for user in ["root", "web"] {
            let mut config = container(user, "exec sleep 600");
            security(&mut config).run_as_username = user.into();
            let id = node.start(&pod, config).await;
            let seen = node.exec(&id, "stat -Lc '%u %t:%T' /dev/stdin; wc -c; chmod 666 /dev/stdin").await;
            assert_eq!(seen, "0 1:3\n0\nchmod: /dev/stdin: Read-only file system\n");
        }
        node.finish().await;
    });
}

#[test]
fn a_volume_keeps_the_flags_of_its_disk_but_a_config_maps_script_runs() {
    if !has_programs(&["crun"]) {
        return;
    }
    with_crun(async |node| {
        let config = node.pod_config("web");
        let id = node.client.run_pod_sandbox(config.clone(), "crun").await.unwrap();
        let (pod, disk) = (Pod { id, config }, node.path("disk"));
        fs::create_dir(&disk).unwrap();
        linux::mount::mount("tmpfs", &disk, "tmpfs", MsFlags::MS_NOEXEC, "").unwrap();
        for (name, source, readonly, expected) in [
            ("host-path", "shared", true, "denied"),
            ("claim", "pods/web/volumes/kubernetes.io~csi/data", false, "denied"),
            ("empty-dir", "pods/web/volumes/kubernetes.io~empty-dir/scratch", false, "ran"),
            ("config-map", "pods/web/scripts", true, "ran"),
        ] {
            let source = disk.join(source);
            fs::create_dir_all(&source).unwrap();
            write_program(&source.join("script"), "echo ran");
            let mut config = container(name, "/volume/script 2>/dev/null || echo denied");
            config.mounts = vec![v1::Mount { readonly, ..bind(&source, "/volume") }];
            assert_eq!(node.output(&pod, config).await, [expected], "{name}");
        }
        linux::mount::unmount_lazily(&disk).unwrap();
        node.finish().await;
    });
}
