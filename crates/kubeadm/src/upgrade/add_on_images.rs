//! Migrates the add-ons of a cluster that release 0.2 has created. Their images name a version, and no upgrade replaces
//! an image with such a name.

use anyhow::{Context, Result};
use api::apps::v1::{DaemonSet, Deployment};
use api::core::v1::PodTemplateSpec;
use client::{Client, Patch};
use oci::components::{DNS, LOCAL_REPOSITORY, add_on};

use crate::objects::SYSTEM;

const PROXY: &str = "kube-proxy";
pub const VERSIONED_TAG: &str = "v1.36.2";

/// Gives each the image that stands for the node's program. Any other image is the user's choice, and stays.
pub async fn migrate(admin: &Client) -> Result<()> {
    let proxy = match admin.get::<DaemonSet>(SYSTEM, PROXY).await {
        Err(error) if error.is_not_found() => None,
        found => Some(found.context("reading the DaemonSet kube-proxy")?.spec),
    };
    if proxy.is_some_and(|spec| has_versioned_image(&spec.template, PROXY)) {
        println!("[addons] Changing the image of {PROXY} to {}", add_on(PROXY));
        let patched = admin.patch::<DaemonSet>(SYSTEM, PROXY, &image_patch(PROXY)).await;
        patched.context("updating the DaemonSet kube-proxy")?;
    }
    let dns = match admin.get::<Deployment>(SYSTEM, DNS).await {
        Err(error) if error.is_not_found() => None,
        found => Some(found.context("reading the Deployment cluster-dns")?.spec),
    };
    if dns.is_some_and(|spec| has_versioned_image(&spec.template, DNS)) {
        println!("[addons] Changing the image of {DNS} to {}", add_on(DNS));
        let patched = admin.patch::<Deployment>(SYSTEM, DNS, &image_patch(DNS)).await;
        patched.context("updating the Deployment cluster-dns")?;
    }
    Ok(())
}

fn has_versioned_image(template: &PodTemplateSpec, name: &str) -> bool {
    let image = format!("{LOCAL_REPOSITORY}/{name}:{VERSIONED_TAG}");
    let mut containers = template.spec.iter().flat_map(|spec| &spec.containers);
    containers.any(|container| container.name == name && container.image.as_ref() == Some(&image))
}

fn image_patch(name: &str) -> Patch {
    let container = tree::json!({"name": name, "image": add_on(name)});
    Patch::Strategic(tree::json!({"spec": {"template": {"spec": {"containers": [container]}}}}))
}

#[cfg(test)]
mod tests {
    use api::core::v1::{Container, PodSpec};

    use super::*;

    #[test]
    fn only_the_images_of_release_0_2_are_migrated() {
        for (name, image, expected) in [
            (PROXY, "corten.local/kube-proxy:v1.36.2", true),
            (DNS, "corten.local/cluster-dns:v1.36.2", true),
            (PROXY, "corten.local/kube-proxy:node", false),
            (PROXY, "registry.k8s.io/kube-proxy:v1.36.2", false),
            (DNS, "corten.local/cluster-dns:mine", false),
        ] {
            let container = Container { name: name.into(), image: Some(image.into()), ..Default::default() };
            let spec = PodSpec { containers: vec![container], ..Default::default() };
            let template = PodTemplateSpec { spec: Some(spec), ..Default::default() };
            assert_eq!(has_versioned_image(&template, name), expected, "{image}");
        }
    }
}
