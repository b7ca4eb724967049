//! k3s's Traefik: whether the built-in Ingress can take its place, and what that needs. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ingress::controller::AVAILABLE_ALIASES;
use tree::Value;

use super::add_ons::applied_from;
use crate::config::Config;
use crate::objects::{Objects, annotation, fields, full_name, items, label, name, remove_field, text};
use crate::report::Report;

const GROUPS: [&str; 3] = ["traefik.io", "traefik.containo.us", "hub.traefik.io"];
const RELEASES: [&str; 2] = ["traefik", "traefik-crd"];
const CRDS: &str = "apiextensions.k8s.io/customresourcedefinitions/";

/// Whether Helm has installed it for one of these releases in `kube-system`.
fn is_installed_by(object: &Value, releases: &[&str]) -> bool {
    releases.contains(&annotation(object, "meta.helm.sh/release-name"))
        && annotation(object, "meta.helm.sh/release-namespace") == "kube-system"
}

/// Whether it is one of these HelmCharts, or what k3s has created to run Helm for one.
pub fn is_of_chart(key: &str, object: &Value, charts: &[&str]) -> bool {
    let chart = key.strip_prefix("helm.cattle.io/helmcharts/kube-system/");
    charts.contains(&chart.unwrap_or_else(|| applied_from(object, "Kind=HelmChart")))
}

pub fn reason_to_stay(objects: &Objects) -> Option<String> {
    for prefix in GROUPS.map(|group| format!("{group}/")) {
        // The chart brings a route to its dashboard.
        if let Some(object) = objects.below(&prefix).find(|object| !is_installed_by(object, &RELEASES)) {
            return Some(format!("the {} {} needs it", text(&object["kind"]), full_name(object)));
        }
    }
    let is_traefiks = |gateway: &&Value| {
        let class = format!(
            "gateway.networking.k8s.io/gatewayclasses/{}",
            text(&gateway["spec"]["gatewayClassName"])
        );
        text(&objects.get(&class)["spec"]["controllerName"]).starts_with("traefik.io/")
    };
    if let Some(gateway) = objects.below("gateway.networking.k8s.io/gateways/").find(is_traefiks) {
        return Some(format!("the Gateway {} needs it", full_name(gateway)));
    }
    let is_configured = !objects.get("helm.cattle.io/helmchartconfigs/kube-system/traefik").is_null();
    is_configured.then(|| "it has a HelmChartConfig".to_owned())
}

/// Its release of CRDs also has those of Gateway API, which stay.
pub fn is_part(key: &str, object: &Value) -> bool {
    let is_record = key.starts_with("secrets/kube-system/sh.helm.release.v1.")
        && RELEASES.contains(&label(object, "name"));
    match key.starts_with(CRDS) {
        true => is_installed_by(object, &RELEASES) && GROUPS.contains(&text(&object["spec"]["group"])),
        false => is_record || is_of_chart(key, object, &RELEASES) || is_installed_by(object, &["traefik"]),
    }
}

fn is_served(ingress: &Value, has_other_default: bool) -> bool {
    let class = ingress["metadata"]["annotations"]["kubernetes.io/ingress.class"].as_str();
    class
        .or(ingress["spec"]["ingressClassName"].as_str())
        .map_or(!has_other_default, |class| class == "traefik")
}

/// Makes the built-in Ingress serve what Traefik has served.
pub fn hand_over(objects: &mut Objects, config: &mut Config, report: &mut Report) {
    objects.edit("namespaces/kube-system", |namespace| {
        if name(namespace) == "kube-system" {
            namespace["metadata"]["annotations"][AVAILABLE_ALIASES] = "traefik".into();
        }
    });
    let is_default =
        |class: &Value| annotation(class, "ingressclass.kubernetes.io/is-default-class") == "true";
    let has_other_default = objects.below("ingressclasses/").any(is_default);
    let (mut namespaces, mut with_tls, mut annotated) =
        (BTreeMap::<_, BTreeSet<_>>::new(), Vec::new(), Vec::new());
    objects.edit("ingress/", |ingress| {
        if !is_served(ingress, has_other_default) {
            return;
        }
        // An Ingress with another controller's status is left to that.
        remove_field(ingress, "/status/loadBalancer", "ingress");
        for host in items(&ingress["spec"]["rules"]).filter_map(|rule| rule["host"].as_str()) {
            namespaces
                .entry(host.to_owned())
                .or_default()
                .insert(text(&ingress["metadata"]["namespace"]).to_owned());
        }
        with_tls.extend(items(&ingress["spec"]["tls"]).next().map(|_| full_name(ingress)));
        let is_ignored = |key: &str| {
            let own = key.strip_prefix("traefik.ingress.kubernetes.io/").map(str::to_lowercase);
            own.is_some_and(|own| !["router.entrypoints", "router.tls"].contains(&own.as_str()))
        };
        let has_ignored = fields(&ingress["metadata"]["annotations"]).any(|(key, _)| is_ignored(key));
        annotated.extend(has_ignored.then(|| full_name(ingress)));
    });
    for (host, _) in namespaces.into_iter().filter(|(_, namespaces)| namespaces.len() > 1) {
        config.add("ingress-shared-hosts", host);
    }
    report.differs_for("HTTP is redirected to HTTPS for the TLS hosts of these Ingresses", with_tls);
    report.differs_for(
        "these Ingresses have annotations of Traefik that are not supported; see their events",
        annotated,
    );
}
