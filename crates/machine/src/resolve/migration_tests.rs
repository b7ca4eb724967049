//! Starts from the settings that each release has saved. The samples in `tests/golden/releases` have the keys that
//! the release's code writes, in its order.

use std::path::Path;

use anyhow::Result;
use settings::data_dir::node_conf::JoinedNode;
use settings::options::{ContainerRuntime, Feature, PodNetworkMode};
use settings::{Directory, Replication, Role, Settings, saved_settings, stored};
use tempfile::TempDir;

use super::joining::Joining;
use super::up_flags::Flags;
use super::{resolve, save_if_changed};

const LATER_FEATURES: [Feature; 3] = [Feature::Manifests, Feature::Ingress, Feature::LoadBalancer];

fn sample(name: &str) -> (TempDir, Directory) {
    let temporary = tempfile::tempdir().unwrap();
    let directory = Directory::new(temporary.path()).unwrap();
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/releases");
    std::fs::copy(samples.join(name).join("cluster.json"), directory.settings_path()).unwrap();
    directory.create().unwrap();
    (temporary, directory)
}

fn flags(directory: &Directory, line: &str) -> Result<Flags> {
    let line = format!("--data-dir {} {line}", directory.root.display());
    Flags::parse(&Vec::from_iter(line.split_whitespace().map(Into::into)))
}

/// Resolves and saves as `corten up` does, without its test of the port.
fn start(directory: &Directory, line: &str) -> Result<Settings> {
    let kept = directory.settings()?;
    let settings = resolve(directory, kept.as_ref(), &flags(directory, line)?)?;
    save_if_changed(directory, kept.as_ref(), &settings)?;
    Ok(settings)
}

fn later_features(settings: &Settings) -> [bool; 3] {
    LATER_FEATURES.map(|feature| settings.is_enabled(feature))
}

#[test]
fn a_machine_of_each_release_runs_what_it_ran() {
    use ContainerRuntime::{Builtin, Containerd};
    use PodNetworkMode::{Auto, Routes, Wireguard};
    for (name, format, expected) in [
        ("0.1.0-server", 1, (Role::Server, Some(Containerd), Routes, [false; 3])),
        ("0.1.0-worker", 1, (Role::Worker, Some(Containerd), Routes, [false; 3])),
        ("0.1.0-external-runtime", 1, (Role::Server, None, Routes, [false; 3])),
        ("0.2.0-server", 1, (Role::Server, Some(Builtin), Auto, [true; 3])),
        ("0.2.0-worker", 1, (Role::Worker, Some(Builtin), Wireguard, [true; 3])),
        ("0.2.0-one-of-several", 2, (Role::Server, Some(Builtin), Auto, [true; 3])),
        ("0.2.0-witness", 2, (Role::Witness, None, Auto, [true; 3])),
        ("0.2.0-upgraded-from-0.1.0", 1, (Role::Server, Some(Containerd), Routes, [false, true, false])),
    ] {
        let (_temporary, directory) = sample(name);
        let text = || std::fs::read_to_string(directory.settings_path()).unwrap();
        let summary = |it: &Settings| (it.role(), it.own_runtime(), it.pod_network(), later_features(it));
        let (original, loaded) = (text(), directory.settings().unwrap().unwrap());
        assert_eq!(summary(&loaded), expected, "{name}");
        assert_eq!(text(), original, "{name}: reading must not write");

        for _ in 0..2 {
            let started = start(&directory, "").unwrap();
            assert_eq!(summary(&started), expected, "{name}");
            assert_eq!((started.ranges, &started.node_name), (loaded.ranges, &loaded.node_name), "{name}");
            assert_eq!((&started.server, &started.replication), (&loaded.server, &loaded.replication));
        }
        // Both releases refuse this format, and so cannot misread the file.
        assert!(text().contains("\"format\": 3"), "{name}");
        for key in ["createdWith", "defaultPodNetwork", "initialRuntime"] {
            assert!(!text().contains(key), "{name}: {key}");
        }
        let copy = directory.state().join(format!("cluster.format-{format}.json"));
        assert_eq!(std::fs::read_to_string(copy).unwrap(), original, "{name}");
    }
}

#[test]
fn the_migration_is_saved_as_ordinary_settings_even_if_nothing_else_changes() {
    let (_temporary, directory) = sample("0.1.0-server");
    let loaded = directory.settings().unwrap().unwrap();
    save_if_changed(&directory, Some(&loaded), &loaded).unwrap();
    assert!(directory.settings_in_earlier_format().is_none());
    let saved = directory.settings().unwrap().unwrap();
    let values = ["disable", "runtime", "pod-network"]
        .map(|key| saved_settings::values(&saved, key).unwrap().join(","));
    assert_eq!(values, ["manifests,ingress,load-balancer", "containerd", "routes"]);
}

#[test]
fn the_mirror_files_of_0_1_0_are_removed_once_and_a_users_file_stays() {
    let generated =
        "server = \"https://a.test\"\n\n[host.\"http://m\"]\n  capabilities = [\"pull\", \"resolve\"]\n";
    for line in ["", "--reset registry-mirror"] {
        let (_temporary, directory) = sample("0.1.0-server");
        let mut document: serde_json::Value =
            serde_json::from_slice(&std::fs::read(directory.settings_path()).unwrap()).unwrap();
        document["registryMirrors"] = serde_json::json!(["a.test=http://m", "b.test=http://m"]);
        std::fs::write(directory.settings_path(), document.to_string()).unwrap();
        let write = |registry: &str, text: &str| {
            let folder = directory.containerd().join("certs.d").join(registry);
            std::fs::create_dir_all(&folder).unwrap();
            std::fs::write(folder.join("hosts.toml"), text).unwrap();
            folder
        };
        let (own, edited) = (write("a.test", generated), write("b.test", "# mine"));
        start(&directory, line).unwrap();
        assert!(!own.exists() && edited.join("hosts.toml").exists(), "{line}");

        // From now on, only the user writes such a file.
        write("a.test", generated);
        start(&directory, "--registry-mirror c.test=http://m").unwrap();
        assert!(own.join("hosts.toml").exists(), "{line}");
    }
}

#[test]
fn the_dns_records_of_a_worker_of_0_2_0_are_removed() {
    let (_temporary, directory) = sample("0.2.0-worker");
    let records = directory.root.join("dns.json");
    std::fs::write(&records, "{}").unwrap();
    start(&directory, "").unwrap();
    assert!(!records.exists());
}

#[test]
fn every_setting_survives_the_migration_and_a_save() {
    let present = include_bytes!("../../tests/golden/cluster-all.json");
    let earlier = include_bytes!("../../tests/golden/cluster-all-format-2.json");
    let saved = |bytes: &[u8]| serde_json::to_value(stored::encode(&stored::parse(bytes).unwrap())).unwrap();
    let [mut document, old_document] =
        [&present[..], earlier].map(|bytes| serde_json::from_slice::<serde_json::Value>(bytes).unwrap());
    assert_eq!(saved(present), document);
    // Settings that were added later stay unset or off.
    let migrated = saved(earlier);
    document["scaleReservations"] = false.into();
    document.as_object_mut().unwrap().retain(|key, _| old_document.get(key).or(migrated.get(key)).is_some());
    assert_eq!(migrated, document);
}

#[test]
fn only_enable_turns_on_what_the_migration_has_disabled() {
    let (_temporary, directory) = sample("0.1.0-server");
    let file = directory.root.join("config.yaml");
    let config = format!("--config {}", file.display());
    for (text, line, expected) in [
        ("disable: [metrics]", config.as_str(), [false; 3]),
        ("disable: []", "", [false; 3]),
        ("disable: [dns]", "", [false; 3]),
        ("", "", [false; 3]),
        ("", "--disable dns", [false; 3]),
        ("", "--reset disable", [false; 3]),
        ("enable: [ingress]\ndisable: [metrics]", "", [false, true, false]),
        ("disable: [metrics]", "", [false; 3]),
        ("disable: [metrics]", "--enable manifests,load-balancer", [true, false, true]),
        ("disable: [metrics]", "", [true, false, true]),
        ("", "--disable manifests", [false, false, true]),
        ("", "--disable dns", [false, false, true]),
    ] {
        std::fs::write(&file, text).unwrap();
        assert_eq!(later_features(&start(&directory, line).unwrap()), expected, "{text:?} {line}");
    }
}

#[test]
fn only_a_new_node_reserves_memory_without_being_asked() {
    let reserves = |directory: &Directory, line: &str| {
        let settings = start(directory, line).unwrap();
        let config = crate::configs::kubelet::config(directory, &settings, "unix:///none").unwrap();
        let upstream = kubelet::config::Eviction::default().hard;
        let signal = kubelet::config::Signal::Memory;
        assert!(!config.reserved.is_empty() || config.eviction.hard[&signal] == upstream[&signal], "{line}");
        config.reserved.contains_key("memory")
    };
    let (_temporary, existing) = sample("0.2.0-server");
    let lines =
        ["", "", "--scale-reservations", "", "--scale-reservations=false", "", "--reset scale-reservations"];
    assert_eq!(lines.map(|line| reserves(&existing, line)), [false, false, true, true, false, false, true]);

    // 0.3.0 has migrated such a node to the present format without the key.
    let mut document: serde_json::Value =
        serde_json::from_slice(&std::fs::read(existing.settings_path()).unwrap()).unwrap();
    assert_eq!(document.as_object_mut().unwrap().remove("scaleReservations"), Some(true.into()));
    std::fs::write(existing.settings_path(), document.to_string()).unwrap();
    assert_eq!(["", "--max-pods 9", ""].map(|line| reserves(&existing, line)), [false; 3]);

    let temporary = tempfile::tempdir().unwrap();
    let new = Directory::new(temporary.path()).unwrap();
    new.create().unwrap();
    assert_eq!(["--node-name a --node-ip 192.0.2.3", ""].map(|line| reserves(&new, line)), [true, true]);
}

#[test]
fn a_migrated_node_can_change_its_runtime() {
    let (_temporary, directory) = sample("0.1.0-server");
    let runtime = |line: &str| start(&directory, line).map(|settings| settings.own_runtime());
    assert_eq!(runtime("--runtime builtin").unwrap(), Some(ContainerRuntime::Builtin));
    assert_eq!(runtime("").unwrap(), Some(ContainerRuntime::Builtin));
    let external = "--container-runtime-endpoint unix:///run/crio/crio.sock";
    assert!(
        runtime(&format!("{external} --runtime builtin")).unwrap_err().to_string().contains("own runtime")
    );
    assert_eq!(runtime(external).unwrap(), None);
    assert_eq!(runtime("").unwrap(), None);
}

#[test]
fn a_worker_keeps_the_mode_of_its_cluster() {
    let (_temporary, directory) = sample("0.1.0-worker");
    assert_eq!(start(&directory, "--reset pod-network").unwrap().pod_network(), PodNetworkMode::Routes);
    let error = start(&directory, "--pod-network routes").unwrap_err().to_string();
    assert!(error.contains("control plane settings there"), "{error}");

    // As 0.1.0 writes it into node.conf.
    let invited = r#"{"name": "w", "address": "192.0.2.2", "clusterDomain": "cluster.local",
        "ranges": {"pods": "10.244.0.0/16", "services": "10.96.0.0/16"}}"#;
    assert_eq!(serde_json::from_str::<JoinedNode>(invited).unwrap().pod_network, PodNetworkMode::Routes);
}

#[test]
fn a_worker_changes_its_ip_without_joining_again() {
    let (_temporary, directory) = sample("0.2.0-worker");
    start(&directory, "--node-ip 203.0.113.77").unwrap();
    assert_eq!(start(&directory, "").unwrap().advertise_address.to_string(), "203.0.113.77");
}

#[test]
fn a_worker_refuses_the_settings_of_servers() {
    let (_temporary, directory) = sample("0.2.0-worker");
    let file = directory.root.join("config.yaml");
    let config = format!("--config {}", file.display());
    for (key, value) in [
        ("tls-san", "a"),
        ("anonymous-auth", "false"),
        ("secure-port", "7443"),
        ("snapshot-retention", "3"),
        ("etcd-servers", "http://127.0.0.1:2379"),
        ("etcd-s3-bucket", "b"),
    ] {
        std::fs::write(&file, format!("{key}: {value}")).unwrap();
        for line in [&config, &format!("--{key} {value}")] {
            let error = start(&directory, line).unwrap_err().to_string();
            assert!(error.contains(&format!("give --{key} and the other control plane")), "{error}");
        }
    }
    std::fs::write(&file, "max-pods: 3\ndisable: [dns]\neviction-hard: memory.available<1Mi").unwrap();
    assert_eq!(start(&directory, &format!("{config} --detach -v 2")).unwrap().node.max_pods, Some(3));
}

#[test]
fn a_server_that_joins_a_migrated_cluster_runs_what_the_others_run() {
    let (_temporary, first) = sample("0.2.0-upgraded-from-0.1.0");
    let temporary = tempfile::tempdir().unwrap();
    let directory = Directory::new(temporary.path()).unwrap();
    let peers = Vec::from(["https://192.0.2.1:2380", "https://192.0.2.3:2380"].map(str::to_owned));
    for (witness, role) in [(false, Role::Server), (true, Role::Witness)] {
        let joining = Joining::Member {
            cluster: Box::new(first.settings().unwrap().unwrap()),
            replication: Replication { peers: peers.clone(), witness },
        };
        let own = flags(&directory, "--node-name b --node-ip 192.0.2.3 --disable dns").unwrap();
        let joined = resolve(&directory, None, &Flags { joining: Some(joining), ..own }).unwrap();
        assert_eq!((joined.role(), joined.pod_network()), (role, PodNetworkMode::Routes));
        assert_eq!(later_features(&joined), [false, true, false]);
        assert_eq!(joined.replication.unwrap().peers, peers[..1]);
    }
}
