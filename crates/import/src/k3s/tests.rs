//! The edits of objects and settings, on a cluster with k3s's add-ons.

use std::path::Path;

use super::add_ons::Editor;
use super::local_path::Places;
use super::settings;
use crate::config::Config;
use crate::objects::{Objects, annotation};
use crate::report::Report;
use crate::volumes::{Volume, path_of};

const CLUSTER: &str = "
namespaces/kube-system: {metadata: {name: kube-system}}
deployments/kube-system/coredns: {metadata: {uid: dns, annotations: {ADDON coredns}}}
pods/kube-system/coredns-1: {metadata: {ownerReferences: [{uid: dns}]}}
apiregistration.k8s.io/apiservices/v1beta1.metrics.k8s.io: {metadata: {annotations: {ADDON metrics-apiservice}}}
clusterrolebindings/system:k3s-controller: {metadata: {annotations: {ADDON rolebindings}}}
runtimeclasses/nvidia: {metadata: {annotations: {ADDON runtimes}}}
configmaps/default/mine: {metadata: {annotations: {ADDON mine}}}
k3s.cattle.io/addons/kube-system/mine: {}
secrets/kube-system/a.node-password.k3s: {}
minions/a:
  metadata: {name: a, finalizers: [wrangler.cattle.io/node, mine], annotations: {k3s.io/hostname: a, mine: a}}
storageclasses/local-path: {provisioner: rancher.io/local-path, metadata: {annotations: {ADDON local-storage}}}
persistentvolumes/pvc-1:
  metadata: {name: pvc-1, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}
  spec:
    hostPath: {path: /old/pvc-1_a_b}
    nodeAffinity: {required: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [a]}]}]}}
helm.cattle.io/helmcharts/kube-system/traefik: {}
secrets/kube-system/sh.helm.release.v1.traefik.v1: {metadata: {labels: {name: traefik}}}
ingressclasses/traefik: {metadata: {annotations: {RELEASE traefik}}}
traefik.io/ingressroutes/kube-system/traefik-dashboard: {metadata: {annotations: {RELEASE traefik}}}
apiextensions.k8s.io/customresourcedefinitions/a.traefik.io: {metadata: {annotations: {RELEASE traefik-crd}}, spec: {group: traefik.io}}
apiextensions.k8s.io/customresourcedefinitions/gateways: {metadata: {annotations: {RELEASE traefik-crd}}}
ingress/a/web: {metadata: {namespace: a}, spec: {ingressClassName: traefik, rules: [{host: h}]}, status: {loadBalancer: {ingress: [{}]}}}
ingress/b/web: {metadata: {namespace: b}, spec: {rules: [{host: h}]}}
ingress/c/web: {spec: {ingressClassName: nginx}, status: {loadBalancer: {ingress: [{}]}}}
daemonsets/kube-system/svclb-web: {metadata: {labels: {svccontroller.k3s.cattle.io/svcname: web}}}
services/specs/a/web: {metadata: {finalizers: [service.kubernetes.io/load-balancer-cleanup]}, status: {loadBalancer: {ingress: [{}]}}}
";

fn edit(more: &str, disabled: &[&str], skipped: &[&'static str]) -> (Objects, Config) {
    let (objects, config, report) = edit_and_report(more, disabled, skipped);
    assert_eq!(report.obstacles, [""; 0]);
    (objects, config)
}

fn edit_and_report(more: &str, disabled: &[&str], skipped: &[&'static str]) -> (Objects, Config, Report) {
    let owner = "objectset.rio.cattle.io/owner";
    let yaml = format!("{CLUSTER}{more}")
        .replace(
            "ADDON",
            &format!(
                "{owner}-gvk: 'k3s.cattle.io/v1, Kind=Addon', {owner}-namespace: kube-system, {owner}-name:"
            ),
        )
        .replace(
            "CHART",
            &format!(
                "{owner}-gvk: 'helm.cattle.io/v1, Kind=HelmChart', {owner}-namespace: kube-system, {owner}-name:"
            ),
        )
        .replace("RELEASE", "meta.helm.sh/release-namespace: kube-system, meta.helm.sh/release-name:");
    let (mut objects, mut config) = (Objects::of_yaml(&yaml), Config::default());
    disabled.iter().for_each(|name| config.add("disable", *name));
    let (mut report, skipped) = (Report::default(), skipped.iter().copied().collect());
    let places = Places {
        is_doomed: &|path| path.starts_with("/old"),
        parent_for: &|_| "/new".into(),
        of_all_nodes: Some("/disk"),
    };
    Editor { objects: &mut objects, config: &mut config, report: &mut report, skipped }.run(&places);
    (objects, config, report)
}

#[test]
fn the_newest_helm_image_of_k3s_stays_in_use() {
    let image_with = |tags: &[&str]| {
        let job = |tag: &&str| {
            format!(
                "jobs/a/{tag}: {{metadata: {{name: helm-install-a}}, \
                 spec: {{template: {{spec: {{containers: [{{image: 'own.test/rancher/klipper-helm:{tag}'}}]}}}}}}}}\n"
            )
        };
        edit(&String::from_iter(tags.iter().map(job)), &[], &[]).1.get("helm-job-image").map(str::to_owned)
    };
    let newest = image_with(&["v0.9.8-build1", "v0.10.0-build2", "v0.8.4-build3"]);
    assert_eq!(newest.as_deref(), Some("own.test/rancher/klipper-helm:v0.10.0-build2"));
    assert_eq!(image_with(&["v0.8.4-build3"]), None);
}

#[test]
fn the_add_ons_give_way_and_the_users_objects_stay() {
    let (objects, config) = edit("", &[], &[]);
    let expected = "apiextensions.k8s.io/customresourcedefinitions/gateways configmaps/default/mine ingress/a/web \
        ingress/b/web ingress/c/web minions/a namespaces/kube-system persistentvolumes/pvc-1 runtimeclasses/nvidia \
        services/specs/a/web storageclasses/local-path";
    assert_eq!(objects.keys().join(" "), expected);
    assert_eq!(config.render("k3s").lines().skip(1).collect::<String>(), "ingress-shared-hosts: \"h\"");
    let node = tree::json!({"name": "a", "finalizers": ["mine"], "annotations": {"mine": "a"}});
    assert_eq!(objects.get("minions/a")["metadata"], node);
    let has_status = |key: &str| !objects.get(key)["status"]["loadBalancer"]["ingress"].is_null();
    assert_eq!(
        ["ingress/a/web", "ingress/c/web", "services/specs/a/web"].map(has_status),
        [false, true, false]
    );
    assert!(objects.get("services/specs/a/web")["metadata"]["finalizers"][0].is_null());
    assert_eq!(
        annotation(objects.get("namespaces/kube-system"), ingress::controller::AVAILABLE_ALIASES),
        "traefik"
    );

    let volume = objects.get("persistentvolumes/pvc-1");
    assert!(volume["spec"]["local"]["path"] == "/new/pvc-1" && volume["spec"]["hostPath"].is_null());
    let found = Volume::of(volume, "a", |_| "/new".into()).unwrap();
    assert_eq!(found.from.to_str(), Some("/old/pvc-1_a_b"));
    assert!(Volume::of(volume, "b", |_| "/new".into()).is_none());
}

#[test]
fn an_add_on_that_the_user_depends_on_stays_and_the_built_in_one_is_disabled() {
    let gateway = "gateway.networking.k8s.io/gateways/a/b: {spec: {gatewayClassName: t}}\n\
        gateway.networking.k8s.io/gatewayclasses/t: {spec: {controllerName: traefik.io/gateway-controller}}";
    let custom = "configmaps/kube-system/coredns-custom: {apiVersion: v1, kind: ConfigMap, metadata: {}, data: {a.override: 'rewrite name a b'}}";
    let (chart, dns) = ("helm.cattle.io/helmcharts/kube-system/traefik", "pods/kube-system/coredns-1");
    for (more, disabled, skipped, feature, stays) in [
        ("traefik.io/middlewares/a/b: {}", &[][..], &[][..], "traefik", chart),
        ("helm.cattle.io/helmchartconfigs/kube-system/traefik: {}", &[], &[], "traefik", chart),
        (gateway, &[], &[], "traefik", chart),
        ("", &["traefik"], &[], "traefik", "ingressclasses/traefik"),
        (custom, &[], &[], "coredns", dns),
        ("", &[], &["coredns"], "coredns", dns),
        ("", &["servicelb"], &[], "servicelb", "daemonsets/kube-system/svclb-web"),
    ] {
        let (objects, config) = edit(more, disabled, skipped);
        assert_eq!(Vec::from_iter(config.values("disable")), [feature], "{more}");
        assert!(objects.keys().contains(&stays), "{more}");
    }
    let (objects, _) = edit("", &["local-storage"], &[]);
    assert_eq!(objects.get("storageclasses/local-path")["provisioner"], "rancher.io/local-path");
}

#[test]
fn every_refused_key_is_reported_and_only_harmless_ones_are_left_out_unasked() {
    let sorted = |is_server: bool| {
        let (mut config, mut report) = (Config::default(), Report::default());
        let pairs = "docker=true embedded-registry=true rootless=false vpn-auth=secret log=/a typo=1 data-dir=/a disable=mine \
            disable=traefik node-label=a";
        pairs
            .split(' ')
            .filter_map(|pair| pair.split_once('='))
            .for_each(|(key, value)| config.add(key, value));
        settings::sort_out(&mut config, is_server, &["embedded-registry".to_owned()], &mut report);
        assert!(!format!("{report:?}").contains("secret"));
        let kept = Vec::from_iter(
            config.items.iter().filter(|item| !item.is_left_out).map(|item| item.value.as_str()),
        );
        let refused = Vec::from_iter(report.obstacles.iter().filter_map(|text| text.split(' ').next()));
        (kept.join(" "), refused.join(" "))
    };
    assert_eq!(sorted(true), ("false traefik a".to_owned(), "docker vpn-auth".to_owned()));
    assert_eq!(sorted(false).0, "false a");
}

fn volume(name: &str, path: &str, node: &str, provisioner: &str, phase: &str) -> String {
    let term =
        format!("{{matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]}}");
    let affinity = if node.is_empty() {
        "null".into()
    } else {
        format!("{{required: {{nodeSelectorTerms: [{term}]}}}}")
    };
    format!(
        "persistentvolumes/{name}: {{metadata: {{name: {name}, annotations: {{pv.kubernetes.io/provisioned-by: \
         '{provisioner}'}}}}, spec: {{hostPath: {{path: {path}}}, nodeAffinity: {affinity}}}, status: {{phase: {phase}}}}}\n"
    )
}

#[test]
fn no_volume_stays_in_the_directory_of_k3s_and_shared_directories_stay_shared() {
    const RANCHER: &str = "rancher.io/local-path";
    // Each with its new path, and whether the node `a` copies it.
    let table = [
        ("by-hand", "/old/lost", "", "", "Bound", "/new/by-hand", true),
        ("of-another", "/old/x", "a", "example.com/other", "Bound", "/new/of-another", true),
        ("inside", "/old/pvc-1_a_b/sub", "", "", "Bound", "/new/pvc-1/sub", false),
        ("earlier", "/old/ns/claim", "a", RANCHER, "Released", "/new/present", false),
        ("present", "/old/ns/claim", "a", RANCHER, "Bound", "/new/present", true),
        ("on-b", "/old/ns/claim", "b", RANCHER, "Bound", "/new/on-b", false),
        ("around", "/old", "", "", "Bound", "/old", false),
        ("elsewhere", "/srv/a", "a", "", "Bound", "/srv/a", false),
    ];
    let more = table.map(|(name, path, node, by, phase, ..)| volume(name, path, node, by, phase)).concat();
    let (objects, _) = edit(&more, &[], &[]);
    for (name, .., path, is_copied) in table {
        let found = objects.get(&format!("persistentvolumes/{name}"));
        let copy = Volume::of(found, "a", |_| "/new".into()).map(|volume| volume.path());
        assert_eq!((path_of(found), copy), (Path::new(path), is_copied.then(|| path.into())), "{name}");
    }
    // Nothing deletes it with its claim, and it is copied wherever it exists.
    let by_hand = objects.get("persistentvolumes/by-hand");
    assert!(by_hand["metadata"]["finalizers"].is_null() && by_hand["spec"]["local"].is_null());
    let on_b = Volume::of(by_hand, "b", |_| "/other".into()).unwrap();
    assert!(!on_b.is_bound && on_b.parent == Path::new("/new"));

    let (objects, _) = edit("", &["local-storage"], &[]);
    let kept = objects.get("persistentvolumes/pvc-1");
    assert!(kept["spec"]["hostPath"]["path"] == "/new/pvc-1" && kept["metadata"]["finalizers"].is_null());

    let shared = format!("minions/b: {{}}\n{}", volume("nfs", "/old/nfs", "", RANCHER, "Bound"));
    assert!(edit_and_report(&shared, &[], &[]).2.obstacles.concat().contains("share the volume nfs"));
}

#[test]
fn no_new_volume_is_created_in_the_directory_of_k3s() {
    let class = |name: &str, path: &str| {
        format!(
            "storageclasses/{name}: {{provisioner: rancher.io/local-path, parameters: {{nodePath: {path}}}}}\n"
        )
    };
    for (nodes, default) in [("", None), ("minions/b: {}", Some("/disk"))] {
        let (objects, _) = edit(&[&class("a", "/old/a"), &class("b", "/ssd"), nodes].concat(), &[], &[]);
        let paths = objects.below("storageclasses/").map(|class| class["parameters"]["nodePath"].as_str());
        assert_eq!(Vec::from_iter(paths), [default, Some("/ssd"), default]);
    }
    let config = r#"configmaps/kube-system/local-path-config:
        {metadata: {name: local-path-config, annotations: {ADDON local-storage}},
         data: {config.json: '{"nodePathMap": [{"paths": ["/ssd", "/old/storage"]}]}'}}"#;
    edit(config, &[], &[]);
    let report = edit_and_report(config, &[], &["local-storage"]).2;
    assert!(report.obstacles.concat().contains("creates volumes in /old/storage"));
}

#[test]
fn a_chart_that_stays_keeps_what_shows_that_k3s_has_applied_it() {
    let keys = |chart: &str| {
        [
            "jobs/kube-system/helm-install",
            "secrets/kube-system/chart-values",
            "configmaps/kube-system/chart-content",
        ]
        .map(|prefix| format!("{prefix}-{chart}"))
    };
    let of_chart = |chart: &str| {
        keys(chart).map(|key| format!("{key}: {{metadata: {{annotations: {{CHART {chart}}}}}}}\n")).concat()
    };
    let charts = ["mine", "traefik", "traefik-crd"];
    for (more, expected) in [("", [3, 0, 0]), ("traefik.io/middlewares/a/b: {}", [3, 3, 3])] {
        let (objects, _) = edit(&(charts.map(of_chart).concat() + more), &[], &[]);
        let kept = |chart: &str| keys(chart).iter().filter(|key| !objects.get(key).is_null()).count();
        assert_eq!(charts.map(kept), expected);
    }
}

#[test]
fn the_server_admits_the_tokens_that_k3s_has_admitted_and_no_earlier_ones() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    for (setting, in_file, has_service, expected) in [
        (("token", "rotated"), "", true, "token=new"),
        (("token-file", path), "K10a::server:rotated\n", true, "token=new"),
        (("token-file", path), "K10a::server:new\n", true, "token-file=FILE"),
        (("agent-token", "changed"), "", true, "agent-token=changed token=new"),
        (("token", "new"), "", false, "agent-token=first token=new"),
    ] {
        std::fs::write(path, in_file).unwrap();
        let mut config = Config::default();
        config.set(setting.0, setting.1);
        settings::add_tokens(&mut config, [Some("new".into()), Some("first".into())], has_service);
        let found = Vec::from_iter(config.items.iter().map(|item| format!("{}={}", item.key, item.value)));
        assert_eq!(found.join(" ").replace(path, "FILE"), expected);
    }
}

#[test]
fn the_pod_network_keeps_its_encapsulation() {
    for (given, expected) in [("", "vxlan"), ("host-gw", "host-gw")] {
        let mut config = Config::default();
        config.set("flannel-backend", given);
        settings::add_network_defaults(&mut config, "10.43.0.1");
        assert_eq!(config.get("flannel-backend"), Some(expected));
    }
}

#[test]
fn the_cluster_itself_is_not_reached_through_the_proxy() {
    let mut config = Config::default();
    config.set("server", "https://first.test:6443");
    let proxies = |pairs: &[(&str, &str)]| {
        let variables = pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let all = settings::proxies(&variables, &config, &[[192, 0, 2, 1].into()]);
        Vec::from_iter(all.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
    };
    assert_eq!(proxies(&[("NO_PROXY", "a")]), "");
    assert_eq!(
        proxies(&[
            ("CONTAINERD_HTTP_PROXY", "c"),
            ("CONTAINERD_HTTPS_PROXY", "c"),
            ("https_proxy", "p"),
            ("no_proxy", "a")
        ]),
        "HTTPS_PROXY=p HTTP_PROXY=c NO_PROXY=a,.svc,.cluster.local,10.42.0.0/16,10.43.0.0/16,first.test,192.0.2.1"
    );
}
