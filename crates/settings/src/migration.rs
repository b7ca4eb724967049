//! Migrates saved settings to the present format. No other code knows which release has created a cluster.
//!
//! In formats 1 and 2, of which the second marked one of several servers, the defaults depended on that release.
//! Format 3 has their values as ordinary settings. Every reader converts the settings in memory, with
//! [`to_format_3`]. The first save runs `data_dir/migration.rs`, and then writes format 3.

use serde::Deserialize;
use serde_json::Value;

use super::Settings;
use super::options::{ContainerRuntime, Feature, PodNetworkMode};

/// These came with 0.2.0, and stayed off in a cluster whose `createdWith` lacked them.
const LATER_FEATURES: [Feature; 3] = [Feature::Manifests, Feature::Ingress, Feature::LoadBalancer];

/// The keys that format 3 no longer has. 0.1.0 wrote none of them.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ReleaseDefaults {
    created_with: Vec<Feature>,
    default_pod_network: Option<PodNetworkMode>,
    initial_runtime: Option<ContainerRuntime>,
}

pub fn to_format_3(document: &Value) -> serde_json::Result<Settings> {
    let (mut settings, defaults) =
        (Settings::deserialize(document)?, ReleaseDefaults::deserialize(document)?);

    let is_off = |feature: &Feature| !defaults.created_with.contains(feature);
    settings.disabled_until_enabled = LATER_FEATURES.into_iter().filter(is_off).collect();
    settings.disable_unless_enabled();

    let pod_network = defaults.default_pod_network.unwrap_or(PodNetworkMode::Routes);
    if pod_network != PodNetworkMode::Auto {
        settings.control_plane.pod_network.get_or_insert(pod_network);
    }

    if settings.needs_own_runtime() {
        settings.node.runtime.get_or_insert(defaults.initial_runtime.unwrap_or(ContainerRuntime::Containerd));
    }
    Ok(settings)
}

/// Sets what saved settings of any format may lack, and whose default for a new node would change this one.
pub fn with_later_settings(mut settings: Settings) -> Settings {
    // The node keeps its Allocatable, which its pods may need.
    settings.node.scale_reservations.get_or_insert(false);
    settings
}
