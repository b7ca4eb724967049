//! Tests every key of k3s, the settings that exist for them, and that a file's errors come together.

use std::ffi::OsString;
use std::path::Path;

use anyhow::Result;
use process::world::World;
use settings::k3s_keys::{ALIASES, RULES, Rule};
use settings::options::{Feature, PodNetworkMode};
use settings::{K3sKey, Settings, k3s_key, k3s_value, stored};
use tempfile::TempDir;

use super::up_flags::Flags;
use crate::configs::{certificates, component_options};
use crate::encryption_file;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    Works,
    Accepted,
    Refused,
}
use Verdict::{Accepted, Refused, Works};

/// The flags of `k3s server` and `k3s agent`, also the hidden ones and those that only its manual still lists.
#[rustfmt::skip]
const KEYS: &[(&str, &str, Verdict)] = &[
    ("advertise-address", "192.0.2.1", Works),
    ("advertise-port", "443", Refused),
    ("agent-token", "a", Works),
    ("agent-token-file", "/a", Works),
    ("airgap-extra-registry", "a", Refused),
    ("alsologtostderr", "true", Accepted),
    ("apiserver-bind-address", "a", Refused),
    ("apiserver-lb-policy", "a", Refused),
    ("apiserver-port", "6444", Refused),
    ("bind-address", "0.0.0.0", Works),
    ("cluster-cidr", "10.42.0.0/16", Works),
    ("cluster-dns", "10.43.0.10", Works),
    ("cluster-domain", "k.test", Works),
    ("cluster-init", "true", Works),
    ("cluster-reset", "true", Refused),
    ("cluster-reset-restore-path", "/a", Refused),
    ("cluster-secret", "a", Refused),
    ("config", "/a", Works),
    ("container-runtime-endpoint", "unix:///run/a.sock", Works),
    ("data-dir", "/a", Works),
    ("datastore-cafile", "/a", Works),
    ("datastore-certfile", "/a", Works),
    ("datastore-endpoint", "https://etcd.test:2379", Works),
    ("datastore-keyfile", "/a", Works),
    ("debug", "true", Works),
    ("default-local-storage-path", "/a", Works),
    ("default-runtime", "nvidia", Works),
    ("disable", "coredns,servicelb,traefik,local-storage,metrics-server,runtimes,gateway-api-crd,ccm", Works),
    ("disable-agent", "true", Works),
    ("disable-apiserver", "true", Refused),
    ("disable-apiserver-lb", "true", Refused),
    ("disable-cloud-controller", "true", Accepted),
    ("disable-controller-manager", "true", Refused),
    ("disable-default-registry-endpoint", "true", Refused),
    ("disable-etcd", "true", Refused),
    ("disable-helm-controller", "true", Works),
    ("disable-kube-proxy", "true", Works),
    ("disable-network-policy", "true", Works),
    ("disable-scheduler", "true", Works),
    ("docker", "true", Refused),
    ("egress-selector-mode", "agent", Accepted),
    ("embedded-registry", "true", Refused),
    ("enable-pprof", "true", Refused),
    ("etcd-arg", "a=b", Refused),
    ("etcd-disable-snapshots", "true", Works),
    ("etcd-expose-metrics", "true", Works),
    ("etcd-s3", "true", Works),
    ("etcd-s3-access-key", "a", Works),
    ("etcd-s3-bucket", "a", Works),
    ("etcd-s3-bucket-lookup-type", "path", Works),
    ("etcd-s3-config-secret", "a", Refused),
    ("etcd-s3-endpoint", "a", Works),
    ("etcd-s3-endpoint-ca", "/a", Works),
    ("etcd-s3-folder", "a", Works),
    ("etcd-s3-insecure", "true", Works),
    ("etcd-s3-proxy", "a", Refused),
    ("etcd-s3-region", "a", Works),
    ("etcd-s3-retention", "5", Works),
    ("etcd-s3-secret-key", "a", Works),
    ("etcd-s3-session-token", "a", Works),
    ("etcd-s3-skip-ssl-verify", "true", Works),
    ("etcd-s3-timeout", "5m", Works),
    ("etcd-snapshot-compress", "true", Works),
    ("etcd-snapshot-dir", "/a", Works),
    ("etcd-snapshot-name", "a", Refused),
    ("etcd-snapshot-reconcile-interval", "10m", Accepted),
    ("etcd-snapshot-restrictions", "a", Refused),
    ("etcd-snapshot-retention", "5", Works),
    ("etcd-snapshot-schedule-cron", "0 */12 * * *", Works),
    ("flannel-backend", "host-gw", Works),
    ("flannel-cni-conf", "/a", Refused),
    ("flannel-conf", "/a", Refused),
    ("flannel-external-ip", "true", Accepted),
    ("flannel-iface", "eth0", Works),
    ("flannel-ipv6-masq", "true", Accepted),
    ("helm-controller-arg", "a=b", Refused),
    ("helm-job-image", "a", Works),
    ("https-listen-port", "6443", Works),
    ("image-credential-provider-bin-dir", "/a", Works),
    ("image-credential-provider-config", "/a", Works),
    ("image-service-endpoint", "a", Refused),
    ("kine-tls", "true", Accepted),
    ("kube-apiserver-arg", "a=b", Works),
    ("kube-cloud-controller-arg", "a=b", Refused),
    ("kube-cloud-controller-manager-arg", "a=b", Refused),
    ("kube-controller-arg", "a=b", Works),
    ("kube-controller-manager-arg", "a=b", Works),
    ("kube-proxy-arg", "a=b", Works),
    ("kube-scheduler-arg", "a=b", Works),
    ("kubelet-arg", "a=b", Works),
    ("lb-server-port", "6444", Accepted),
    ("log", "/a", Refused),
    ("no-deploy", "a", Refused),
    ("no-flannel", "true", Refused),
    ("node-external-dns", "a", Refused),
    ("node-external-ip", "192.0.2.1,2001:db8::1", Works),
    ("node-internal-dns", "a", Refused),
    ("node-ip", "192.0.2.1", Works),
    ("node-label", "a=b", Works),
    ("node-name", "a", Works),
    ("node-registration-restrictions", "all", Accepted),
    ("node-taint", "a=b:NoExecute", Works),
    ("nonroot-devices", "true", Refused),
    ("pause-image", "a", Works),
    ("prefer-bundled-bin", "true", Accepted),
    ("private-registry", "/a", Works),
    ("protect-kernel-defaults", "true", Works),
    ("resolv-conf", "/a", Works),
    ("rootless", "true", Refused),
    ("secrets-encryption", "true", Works),
    ("secrets-encryption-provider", "aescbc", Accepted),
    ("selinux", "true", Works),
    ("server", "https://192.0.2.1:6443", Works),
    ("service-cidr", "10.43.0.0/16", Works),
    ("service-node-port-range", "30000-32767", Works),
    ("servicelb-blocked-ports", "a", Refused),
    ("servicelb-namespace", "kube-system", Accepted),
    ("snapshotter", "native", Works),
    ("supervisor-metrics", "true", Works),
    ("supervisor-port", "9345", Refused),
    ("system-default-registry", "a", Accepted),
    ("tls-san", "a", Works),
    ("tls-san-security", "true", Accepted),
    ("token", "a", Works),
    ("token-file", "/a", Works),
    ("v", "2", Works),
    ("vmodule", "a", Refused),
    ("vpn-auth", "a", Refused),
    ("vpn-auth-file", "/a", Refused),
    ("with-node-id", "true", Refused),
    ("write-kubeconfig", "/a", Works),
    ("write-kubeconfig-group", "a", Works),
    ("write-kubeconfig-mode", "0644", Works),
    ("write-kubeconfig-name", "a", Refused),
];

struct Machine(TempDir);

impl Machine {
    fn new() -> Machine {
        let machine = Machine(tempfile::tempdir().unwrap());
        std::fs::create_dir(machine.0.path().join("c.yaml.d")).unwrap();
        machine
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).unwrap();
    }

    fn parse(&self, file: &str, flags: &[&str]) -> Result<Flags> {
        self.write("c.yaml", file);
        let root = self.0.path().display();
        let own = [format!("--data-dir={root}"), format!("--config={root}/c.yaml")];
        Flags::parse(&Vec::from_iter(
            own.iter().map(String::as_str).chain(flags.iter().copied()).map(OsString::from),
        ))
    }

    /// Resolves and saves the settings.
    fn start(&self, file: &str, flags: &[&str]) -> Result<Settings> {
        let flags = self.parse(&format!("{file}\nnode-name: a"), flags)?;
        let directory = flags.which.directory()?;
        let settings = super::resolve(&directory, directory.settings()?.as_ref(), &flags)?;
        directory.save(&settings).map(|()| settings)
    }

    fn error(&self, file: &str, flags: &[&str]) -> String {
        let error = format!("{:#}", self.start(file, flags).unwrap_err());
        error.replace(&format!("{}/", self.0.path().display()), "")
    }
}

#[test]
fn every_key_of_k3s_works_or_is_accepted_or_is_refused_with_advice() {
    let machine = Machine::new();
    for &(key, value, expected) in KEYS {
        let advice = match (k3s_key(key), expected) {
            (K3sKey::Works, Works) | (K3sKey::AlwaysSo(_), Accepted) => "",
            (K3sKey::Refused(advice), Refused) => advice,
            (found, _) => panic!("{key}: {found:?}"),
        };
        // These two select the file.
        if ["config", "data-dir"].contains(&key) {
            continue;
        }
        let others = match key {
            "datastore-cafile" => "datastore-endpoint: https://e",
            "datastore-certfile" => "datastore-keyfile: /k",
            "datastore-keyfile" => "datastore-certfile: /c",
            _ => "",
        };
        let canonical = ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key, |(_, own)| *own);
        let as_key = machine.parse(&format!("{key}: '{value}'\n{others}"), &[]);
        for parsed in [as_key, machine.parse(others, &[&format!("--{key}={value}")])] {
            let found = match &parsed {
                Ok(flags) if flags.sources.settings.contains_key(canonical) => Works,
                Ok(flags) if flags.sources.without_effect.contains_key(key) => Accepted,
                Err(error) if expected == Refused && format!("{error:#}").contains(advice) => Refused,
                other => panic!("{key}: {other:?}"),
            };
            assert_eq!(found, expected, "{key}");
        }
    }
    let listed = |name: &str| KEYS.iter().any(|(key, ..)| *key == name);
    assert!(RULES.iter().all(|(name, _)| listed(name)) && ALIASES.iter().all(|(name, _)| listed(name)));
    assert_eq!(k3s_key("max-pods"), K3sKey::Unknown);
}

#[test]
fn the_manual_has_the_table_of_the_code() {
    let mut tables = "## Keys with another name\n\n| in k3s | also known as |\n| --- | --- |\n".to_owned();
    tables.extend(ALIASES.iter().map(|(alias, own)| format!("| `{alias}` | `{own}` |\n")));
    let (mut accepted, mut refused) = (String::new(), String::new());
    for (name, rule) in RULES {
        match rule {
            Rule::Always(reason) | Rule::AlwaysSwitch(reason) => {
                accepted += &format!("| `{name}` | {reason} |\n")
            }
            Rule::AlwaysOn { reason, advice } => {
                accepted += &format!("| `{name}: true` | {reason} |\n");
                refused += &format!("| `{name}: false` | {advice} |\n");
            }
            Rule::Refused(advice) | Rule::RefusedSwitch(advice) | Rule::RefusedUnless(_, advice) => {
                refused += &format!("| `{name}` | {advice} |\n");
            }
        }
    }
    tables += &format!(
        "\n## Keys that are accepted without effect\n\n| key | why |\n| --- | --- |\n{accepted}\
         \n## Keys that are refused\n\n| key | what to do |\n| --- | --- |\n{refused}"
    );
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/compatibility/k3s.md");
    let page = std::fs::read_to_string(&file).unwrap();
    let expected = format!("{}{tables}", page.split("## Keys with another name").next().unwrap());
    if std::env::var_os("CORTEN_UPDATE_DOCS").is_some() {
        return std::fs::write(file, expected).unwrap();
    }
    assert!(page == expected, "k3s.md is out of date: run this test with CORTEN_UPDATE_DOCS=1");
}

#[test]
fn all_errors_of_a_file_and_its_drop_ins_come_together() {
    let machine = Machine::new();
    machine.write("c.yaml.d/1.yaml", "tls-san+: [https://b]\nmax-pods+: 1\nnode-label:\n  a: b");
    machine.write("c.yaml.d/2.yaml", "a: [1");
    let file = "docker: true\ntls-sans: a\nv: many\ntls-san: [a, 'c d']\nnode-taint: [a]\nnode-taint: b\n\
                kubelet-arg: [no-such=1, port=1]\ndatastore-endpoint: postgres://u:hunter2@db/k3s\n\
                vpn-auth: joinKey=hunter2\nflannel-backend: vxlan\npod-network: none";
    let error = machine.error(file, &["--rootless"]);
    for expected in [
        "the configuration has 15 errors:",
        "--rootless is not supported",
        "c.yaml:1: docker is not supported: install cri-dockerd",
        "c.yaml:2: unknown key \"tls-sans\"; the nearest known key is tls-san",
        "c.yaml:3: invalid value 'many'",
        "--tls-san \"c d\"",
        "--node-taint \"a\"",
        "c.yaml:6: node-taint is already set in line 5",
        "has no flag \"no-such\"",
        "port cannot be set for kubelet",
        "c.yaml:8: datastore-endpoint is not supported: only etcd",
        "c.yaml:9: vpn-auth is not supported",
        "c.yaml:11: pod-network is already set in line 10, as flannel-backend",
        "--tls-san \"https://b\"",
        "1.yaml:2: max-pods takes one value",
        "1.yaml:3: node-label: expected a value",
        "2.yaml: yaml: line",
    ] {
        assert!(error.contains(expected), "{expected} is not in {error}");
    }
    assert!(!error.contains("hunter2"), "{error}");

    let error =
        Machine::new().error("cluster-dns: 192.0.2.1\nnode-external-ip: 127.0.0.1\ntls-san: a/b", &[]);
    assert!(error.starts_with("the configuration has 3 errors:"), "{error}");
}

#[test]
fn the_errors_of_the_ingress_of_s3_and_of_a_join_come_together() {
    let file = "vip: 127.0.0.1\nload-balancer-pool: a\ningress-http-port: 443\ningress-trusted-proxies: [a, b]\n\
                ingress-shared-hosts: [a/b, c/d]\nacme-email: a\nacme-server: a\netcd-s3: true\n\
                etcd-s3-bucket: a/b\netcd-s3-region: a/b\netcd-s3-endpoint: a/b\netcd-s3-folder: ..\n\
                etcd-s3-access-key: a\netcd-s3-secret-key: a\netcd-s3-timeout: 0s\netcd-s3-endpoint-ca: none";
    // The second one keeps the settings from being put together.
    for (more, count) in [("", 15), ("cluster-dns: 192.0.2.1", 16)] {
        let error = Machine::new().error(&format!("{file}\n{more}"), &[]);
        assert!(error.starts_with(&format!("the configuration has {count} errors:")), "{error}");
    }

    let flags =
        Machine::new().parse("server: a\ncluster-init: true\ntls-san: b\nnode-taint: [a]", &[]).unwrap();
    let error = super::join_options::must_join(&flags.which.directory().unwrap(), &flags).unwrap_err();
    assert!(error.to_string().starts_with("the configuration has 4 errors:"), "{error}");
}

#[test]
fn a_template_may_write_the_default_of_every_key() {
    let machine = Machine::new();
    let file = "docker: false\nselinux: False\nrootless: ''\nadvertise-port: 0\netcd-arg: []\nlog: ''\nnode-ip: ''\n\
                bind-address: ''\nflannel-iface: ''\ncluster-domain: ''\ndatastore-endpoint: ''\n\
                container-runtime-endpoint: ''\ntls-san-security: true\nsecrets-encryption: 0";
    let settings = machine.start(file, &["--with-node-id=false", "--disable-cloud-controller"]).unwrap();
    assert_eq!(
        (settings.cluster_domain.as_str(), &settings.container_runtime_endpoint),
        ("cluster.local", &None)
    );
    assert!(!settings.address_given && settings.etcd.is_none());
    assert!(matches!(k3s_value("tls-san-security", "false"), K3sKey::Refused(_)));
    let flags = machine.parse("", &["--disable-cloud-controller", "--debug"]).unwrap();
    assert!(!flags.sources.command_line().concat().contains("cloud") && flags.start.verbosity() == 2);
}

#[test]
fn a_list_may_have_an_item_for_each_ip_family() {
    let machine = Machine::new();
    machine.write("c.yaml.d/1.yaml", "node-ip+: 2001:db8::1");
    let flags =
        machine.parse("node-ip: 192.0.2.1\nservice-cidr: [10.43.0.0/16, 'fd00:43::/112']", &[]).unwrap();
    assert_eq!(flags.node_ip.unwrap().to_string(), "192.0.2.1,2001:db8::1");
    assert_eq!(flags.service_cluster_ip_range.unwrap().to_string(), "10.43.0.0/16,fd00:43::/112");
}

#[test]
fn switches_add_to_the_list_of_disabled_features_and_follow_their_file() {
    let machine = Machine::new();
    let on = |file: &str, flags: &[&str]| {
        let settings = machine.start(file, flags).unwrap();
        let directory = settings::Directory::new(machine.0.path()).unwrap();
        let has_snapshots = crate::snapshots::Snapshots::new(&directory, &settings).unwrap().is_some();
        (
            [Feature::Ingress, Feature::KubeProxy, Feature::NetworkPolicy].map(|it| settings.is_enabled(it)),
            has_snapshots,
        )
    };
    let file = "disable: traefik\ndisable-network-policy: true\netcd-disable-snapshots: true";
    assert_eq!(on(file, &["--disable-kube-proxy"]), ([false; 3], false));
    assert_eq!(on("", &[]), ([true, false, true], true));
    assert!(machine.error("", &["--enable=kube-proxy"]).contains("--disable-kube-proxy=false"));
    assert_eq!(on("", &["--disable-kube-proxy=false"]), ([true; 3], true));
    let settings =
        machine.start("flannel-backend: wireguard-native\nflannel-external-ip: true", &[]).unwrap();
    assert_eq!(settings.pod_network(), PodNetworkMode::Wireguard);
}

#[test]
fn the_address_of_the_dns_is_chosen_once() {
    let machine = Machine::new();
    assert!(machine.error("cluster-dns: 10.43.0.1", &[]).contains("give a free address of the Service CIDR"));
    assert!(
        machine
            .error("cluster-dns: 10.43.0.10\nservice-cidr: 10.9.0.0/16", &[])
            .contains("such as 10.9.0.10")
    );
    let ranges = machine.start("cluster-dns: 10.43.0.53", &[]).unwrap().ranges;
    assert_eq!(format!("{} {}", ranges.services, ranges.dns_address()), "10.43.0.0/16 10.43.0.53");
    assert_eq!(machine.start("", &[]).unwrap().ranges, ranges);
    assert!(machine.error("cluster-dns: 10.43.0.10", &[]).contains("is 10.43.0.53 in this cluster"));
}

#[test]
fn the_advertised_address_is_not_the_node_ip() {
    let file = "node-ip: 192.0.2.1\nnode-external-ip: 192.0.2.2\nadvertise-address: 192.0.2.3";
    let settings = Machine::new().start(file, &[]).unwrap();
    let advertised =
        component_options::api_server(&settings, apimachinery::version::Release::BINARY).advertise_address;
    assert_eq!(format!("{} {advertised}", settings.node_ips()), "192.0.2.1 192.0.2.3");
    assert_eq!(settings.public_endpoint().ip(), advertised);
    assert!(certificates::spec(&settings).unwrap().api_server_addresses.contains(&advertised));
}

#[test]
fn what_cannot_work_is_refused() {
    for (file, expected) in [
        ("bind-address: 127.0.0.1", "pods could not reach the API server"),
        ("bind-address: 192.0.2.77", "this machine does not have that address"),
        ("bind-address: 192.0.2.77\nnode-ip: 192.0.2.1", "give both the same address"),
        ("flannel-iface: no-such0", "has no such interface"),
        ("advertise-address: 0.0.0.0", "give the address at which pods"),
        ("advertise-address: 2001:db8::1", "of the same IP family"),
        ("flannel-external-ip: true", "set --flannel-backend wireguard-native"),
        ("disable-agent: true\negress-selector-mode: pod", "cannot reach pods"),
        ("secrets-encryption: true\ndatastore-endpoint: https://e", "cannot share a new key"),
    ] {
        let error = Machine::new().error(file, &[]);
        assert!(error.contains(expected), "{file}: {error}");
    }
    let error = Machine::new().error("", &["--datastore-endpoint=mysql://u:hunter2@tcp(db)/k3s"]);
    assert!(error.contains("only etcd") && !error.contains("hunter2"), "{error}");
}

#[test]
fn a_file_of_the_users_must_keep_the_generated_key() {
    let (machine, entropy) = (Machine::new(), World::real().entropy);
    let [generated, other] = [(); 2].map(|()| encryption_file::generate(&*entropy));
    machine.start("secrets-encryption: true", &[]).unwrap();
    std::fs::create_dir_all(machine.0.path().join("pki")).unwrap();
    machine.write("pki/encryption.yaml", &generated);
    machine.write("own.yaml", &other);
    let file = "encryption-provider-config: own.yaml";
    assert!(machine.error(file, &[]).contains("add the secretbox provider of pki/encryption.yaml"));
    machine.write("own.yaml", &generated);
    machine.start(file, &[]).unwrap();
}

#[test]
fn the_golden_sample_is_saved_as_it_is_read() {
    let mut sample = serde_json::from_slice(include_bytes!("../../tests/golden/cluster-k3s.json")).unwrap();
    let settings = stored::decode(&sample).unwrap();
    assert!(settings.is_agentless() && settings.own_runtime().is_none());
    assert_eq!(format!("{:?}", settings.listen_addresses()), "[192.0.2.1:7443, 127.0.0.1:7443]");
    // The migration adds this.
    sample["scaleReservations"] = false.into();
    assert_eq!(serde_json::to_value(stored::encode(&settings)).unwrap(), sample);
}
