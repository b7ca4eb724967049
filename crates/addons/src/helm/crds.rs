//! Creates the CRDs of HelmChart and HelmChartConfig, or replaces those of k3s.

use std::time::Duration;

use apimachinery::clock::Backoff;
use apimachinery::codec::yaml;
use client::{Client, Dynamic, Gvr};
use tree::Value;

use super::{apply, found};

/// Raise it with each change of `crds.yaml`. During an upgrade, an older server then leaves the newer CRDs, whose
/// fields it would prune.
const REVISION: u32 = 1;
const REVISION_ANNOTATION: &str = "corten.dev/crd-revision";
const NAMES: [&str; 2] = ["helmcharts.helm.cattle.io", "helmchartconfigs.helm.cattle.io"];

fn crds(client: &Client) -> Dynamic {
    client.dynamic(&Gvr::new("apiextensions.k8s.io", "v1", "customresourcedefinitions"))
}

fn definition(index: usize) -> Value {
    let all = yaml::parse_file(include_str!("crds.yaml"), 0).expect("a test reads crds.yaml");
    let mut definition = all[index].clone();
    definition["metadata"]["annotations"][REVISION_ANNOTATION] = REVISION.to_string().into();
    definition
}

/// Returns once both kinds are served.
pub async fn establish(client: &Client) {
    let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(30));
    loop {
        match try_establish(client).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => tracing::warn!("creating the CRDs of HelmChart: {}", error.chain()),
        }
        tokio::time::sleep(backoff.next_without_jitter()).await;
    }
}

async fn try_establish(client: &Client) -> client::Result<bool> {
    let mut are_established = true;
    for (index, name) in NAMES.into_iter().enumerate() {
        let mut crd = found(crds(client).get("", name).await)?.unwrap_or_default();
        let revision = crd["metadata"]["annotations"][REVISION_ANNOTATION].as_str().unwrap_or_default();
        if revision.parse().unwrap_or(0) < REVISION {
            crd = crds(client).patch("", name, &apply(definition(index)), "").await?;
        }
        let mut conditions = crd["status"]["conditions"].as_array().into_iter().flatten();
        are_established &= conditions.any(|it| it["type"] == "Established" && it["status"] == "True");
    }
    Ok(are_established)
}

/// Whether the CRD of HelmChart is being deleted, and all HelmCharts with it.
pub async fn is_being_deleted(client: &Client) -> client::Result<bool> {
    Ok(crds(client).get_metadata("", NAMES[0]).await?.metadata.deletion_timestamp.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definitions_have_their_names_and_share_their_fields() {
        let [chart, config] = [0, 1].map(definition);
        assert_eq!([&chart, &config].map(|crd| crd["metadata"]["name"].as_str().unwrap()), NAMES);
        let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
        for (name, field) in config.pointer(path).unwrap().as_object().unwrap() {
            assert_eq!(chart.pointer(path).unwrap()[name.as_str()], *field, "{name}");
        }
    }
}
