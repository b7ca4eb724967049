//! The edits of objects and settings, on a cluster with k3s's add-ons.

use super::add_ons::Editor;
use super::settings;
use crate::config::Config;
use crate::objects::{Objects, annotation};
use crate::report::Report;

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
    let owner = "objectset.rio.cattle.io/owner";
    let yaml = format!("{CLUSTER}{more}")
        .replace(
            "ADDON",
            &format!(
                "{owner}-gvk: 'k3s.cattle.io/v1, Kind=Addon', {owner}-namespace: kube-system, {owner}-name:"
            ),
        )
        .replace("RELEASE", "meta.helm.sh/release-namespace: kube-system, meta.helm.sh/release-name:");
    let (mut objects, mut config) = (Objects::of_yaml(&yaml), Config::default());
    disabled.iter().for_each(|name| config.add("disable", *name));
    let (report, skipped) = (&mut Report::default(), skipped.iter().copied().collect());
    Editor { objects: &mut objects, config: &mut config, report, skipped }
        .run(|name, _| format!("/new/{name}"));
    (objects, config)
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
    let found = crate::volumes::Volume::of(volume, "a", |_| "/new".into()).unwrap();
    assert_eq!(found.from.to_str(), Some("/old/pvc-1_a_b"));
    assert!(crate::volumes::Volume::of(volume, "b", |_| "/new".into()).is_none());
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
        let pairs = "docker=true selinux=true rootless=false vpn-auth=secret log=/a typo=1 data-dir=/a disable=mine \
            disable=traefik node-label=a";
        pairs
            .split(' ')
            .filter_map(|pair| pair.split_once('='))
            .for_each(|(key, value)| config.add(key, value));
        settings::sort_out(&mut config, is_server, &["selinux".to_owned()], &mut report);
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
