//! Decides which Ingresses are ours, by their class and by the writer of their status.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::networking::v1::{IngressLoadBalancerIngress, IngressPortStatus};
use client::{Client, Kind as _, Object as _, Store};

use super::{AGENT, CLASS_NAME, CONTROLLER, Config, Mode, classes};
use crate::translate::{Ingress, IngressClass, Warning};

/// From before `ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// If another controller writes its status, it is served and the status is left alone.
    Ours {
        has_foreign_status: bool,
    },
    /// It is not ours, but still has the status that we wrote.
    Former,
    /// No controller is known for it.
    MissingClass,
    Foreign,
}

fn class_name(ingress: &Ingress) -> Option<&str> {
    let annotation = ingress.metadata.annotations.as_ref().and_then(|all| all.get(CLASS_ANNOTATION));
    annotation.or(ingress.spec.ingress_class_name.as_ref()).map(String::as_str)
}

fn addresses(ingress: &Ingress) -> &[IngressLoadBalancerIngress] {
    ingress.status.load_balancer.as_ref().and_then(|status| status.ingress.as_deref()).unwrap_or_default()
}

/// Whether the status has these addresses and no other.
pub fn has_only(ingress: &Ingress, own: &[IpAddr]) -> bool {
    addresses(ingress)
        .iter()
        .map(|entry| entry.ip.clone())
        .eq(own.iter().map(|address| Some(address.to_string())))
}

/// The reasons for which requests fail, for the status. Events have the details, but outlast their cause.
pub fn port_errors(warnings: &BTreeSet<Warning>, port: u16) -> Vec<IngressPortStatus> {
    let reasons = ordered::btree_set(warnings.iter().filter(|it| it.fails_requests()).map(|it| it.reason));
    let status = |reason| IngressPortStatus {
        error: Some(format!("corten.dev/{reason}")),
        port: port.into(),
        protocol: "TCP".to_owned(),
    };
    reasons.into_iter().map(status).collect()
}

/// Whether each address in the status has these errors and no other.
pub fn has_errors(ingress: &Ingress, errors: &[IngressPortStatus]) -> bool {
    addresses(ingress).iter().all(|entry| entry.ports.as_deref().unwrap_or_default() == errors)
}

pub fn entry(address: IpAddr, errors: &[IngressPortStatus]) -> IngressLoadBalancerIngress {
    let ports = (!errors.is_empty()).then(|| errors.to_vec());
    IngressLoadBalancerIngress { hostname: None, ip: Some(address.to_string()), ports }
}

pub fn is_empty_or(ingress: &Ingress, own: &[IpAddr]) -> bool {
    has_only(ingress, &[]) || has_only(ingress, own)
}

pub async fn find(
    client: &Client,
    ingress: &Ingress,
    classes: &Store<IngressClass>,
    config: &Config,
) -> client::Result<Ownership> {
    let (name, has_status) = (class_name(ingress), !addresses(ingress).is_empty());
    let class = match name {
        Some(name) => classes.get("", name),
        // Another default has precedence over ours.
        None => classes
            .list()
            .into_iter()
            .filter(|it| classes::is_default(it))
            .min_by_key(|it| classes::is_ours(it)),
    };
    let is_alias =
        name.filter(|_| class.is_none()).map_or(Some(false), |name| classes::is_alias(name, classes));
    // Some controllers serve a class that has no object, so an alias yields to their status.
    let is_named = name.is_some() && is_alias != Some(true);
    let is_ours = match &class {
        None if is_alias == Some(true) => true,
        Some(class) => classes::is_ours(class),
        // Our class does not exist yet, or is switched off. Only a class that exists can be the default.
        None => name == Some(CLASS_NAME) || (name.is_none() && config.mode != Mode::Enabled),
    };
    let has_our_addresses = has_only(ingress, &config.node_addresses.borrow().public);
    let is_certain = is_named && is_ours && config.mode == Mode::Enabled && has_our_addresses;
    // Behind a LoadBalancer Service, another controller has the same address as we do.
    let may_be_ours = is_ours || has_our_addresses || has_only(ingress, &config.addresses);
    let has_our_status =
        has_status && (is_certain || (may_be_ours && is_status_ours(client, ingress).await?));
    let has_foreign_status = has_status && !has_our_status;
    Ok(if is_ours && (is_named || !has_foreign_status) {
        Ownership::Ours { has_foreign_status }
    } else if has_our_status {
        Ownership::Former
    } else if class.is_none()
        && is_alias.is_some()
        && !has_status
        && (name.is_some() || classes.get("", CLASS_NAME).is_some())
    {
        Ownership::MissingClass
    } else {
        Ownership::Foreign
    })
}

/// Informers do not cache managed fields.
async fn is_status_ours(client: &Client, ingress: &Ingress) -> client::Result<bool> {
    let object = client.dynamic(&Ingress::gvr()).get(ingress.namespace(), ingress.name()).await?;
    let mut managers = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let has_addresses =
        |entry: &tree::Value| !entry["fieldsV1"]["f:status"]["f:loadBalancer"]["f:ingress"].is_null();
    Ok(managers.any(|entry| entry["manager"] == AGENT && has_addresses(entry)))
}

pub fn missing_class(ingress: &Ingress) -> Warning {
    let remedy = format!("for the built-in controller, set ingressClassName to {CLASS_NAME}");
    let message = match class_name(ingress) {
        Some(name) => format!(
            "the IngressClass {name:?} does not exist; {remedy}, or create that class with the controller {CONTROLLER}"
        ),
        None => format!("it has no class, and no IngressClass is the default; {remedy}"),
    };
    Warning::new("NoIngressClass", message)
}
