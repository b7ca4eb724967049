//! What the cluster's nodes run, and the output of `upgrade plan`.

use std::fmt::Write as _;

use anyhow::{Context, Result};
use api::core::v1::{Node, Pod};
use apimachinery::version::UPSTREAM;
use client::{Client, ListParams};
use serde_json::json;

use crate::config::Cluster;
use crate::manifests::COMPONENTS;
use crate::objects::SYSTEM;

pub const KUBELET: &str = "kubelet";
pub const API_SERVER: &str = "kube-apiserver";

#[derive(Default)]
pub struct Survey {
    pub instances: Vec<Instance>,
    /// The names of the control planes whose Node is not Ready.
    pub unready: Vec<String>,
}

/// A static pod or a kubelet.
pub struct Instance {
    pub component: String,
    pub node: String,
    /// The tag of a static pod's image.
    pub version: String,
}

pub fn tag(image: &str) -> &str {
    image.split('@').next().and_then(|name| name.rsplit_once(':')).map_or("", |(_, tag)| tag)
}

impl Survey {
    pub async fn read(client: &Client) -> Result<Survey> {
        let mut survey = Survey::default();
        let pods = client.list::<Pod>(SYSTEM, &ListParams::labels("tier=control-plane")).await;
        let instance = |pod: Pod| {
            let (component, spec) = (pod.metadata.labels?.remove("component")?, pod.spec?);
            let version = tag(spec.containers.first()?.image.as_deref()?).to_owned();
            COMPONENTS.contains(&component.as_str()).then_some(Instance {
                component,
                node: spec.node_name?,
                version,
            })
        };
        survey
            .instances
            .extend(pods.context("listing the static pods")?.items.into_iter().filter_map(instance));
        for node in client.list::<Node>("", &ListParams::default()).await.context("listing the nodes")?.items
        {
            let (name, status) = (node.metadata.name.unwrap_or_default(), node.status.unwrap_or_default());
            let is_ready =
                status.conditions.iter().flatten().any(|it| it.type_ == "Ready" && it.status == "True");
            if !is_ready && survey.instances.iter().any(|instance| instance.node == name) {
                survey.unready.push(name.clone());
            }
            let version = status.node_info.map(|info| info.kubelet_version).unwrap_or_default();
            survey.instances.push(Instance { component: KUBELET.to_owned(), node: name, version });
        }
        Ok(survey)
    }

    pub fn of<'a>(&'a self, component: &'a str) -> impl Iterator<Item = &'a Instance> {
        self.instances.iter().filter(move |instance| instance.component == component)
    }

    pub fn has_only_api_servers_of(&self, cluster: &Cluster) -> bool {
        self.of(API_SERVER).all(|instance| instance.version == tag(&cluster.image(API_SERVER)))
    }

    /// `format` is `text`, `json` or `yaml`. The last two have upstream's fields.
    pub fn report(&self, cluster: &Cluster, format: &str) -> Result<String> {
        let target = |instance: &Instance| match instance.component.as_str() {
            KUBELET => UPSTREAM.to_owned(),
            component => tag(&cluster.image(component)).to_owned(),
        };
        let version = &cluster.kubernetes_version;
        if format != "text" {
            let component = |it: &Instance| json!({"name": it.component, "nodeName": it.node, "currentVersion": it.version, "newVersion": target(it)});
            let upgrade = json!({"description": version, "components": Vec::from_iter(self.instances.iter().map(component))});
            let plan = json!({"apiVersion": "output.kubeadm.k8s.io/v1alpha3", "kind": "UpgradePlan", "availableUpgrades": [upgrade]});
            return if format == "json" { Ok(format!("{plan:#}\n")) } else { crate::yaml::to_string(&plan) };
        }
        let mut rows = vec![["COMPONENT", "NODE", "CURRENT", "TARGET"].map(str::to_owned)];
        rows.extend(
            self.instances
                .iter()
                .map(|it| [it.component.clone(), it.node.clone(), it.version.clone(), target(it)]),
        );
        let [a, b, c] =
            [0, 1, 2].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or_default());
        let mut text = String::new();
        for [component, node, current, target] in rows {
            writeln!(text, "{component:a$}   {node:b$}   {current:c$}   {target}")?;
        }
        if self.instances.iter().all(|it| it.component == KUBELET || it.version == target(it)) {
            writeln!(text, "\nThe control planes are up to date. `kubeadm upgrade node` upgrades a worker.")?;
        } else {
            writeln!(text, "\nTo upgrade, run `kubeadm upgrade apply {version}` on one control plane.")?;
            writeln!(text, "Then run `kubeadm upgrade node` on the others, and on each worker.")?;
        }
        Ok(text)
    }
}
