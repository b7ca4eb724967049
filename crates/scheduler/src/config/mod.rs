//! The scheduler's configuration: `KubeSchedulerConfiguration` without leader election and client settings.

mod args;
mod arrange;
mod extender;
mod plugins;
#[cfg(test)]
mod tests;

use std::time::Duration;

use api::feature_gates::Gates;
use apimachinery::field::{Error, ErrorList, Path};
use serde::Deserialize;
use tree::{Value, json};

pub use arrange::ProfileError;
pub(crate) use extender::duration;
pub use extender::{Extender, ExtenderManagedResource, ExtenderTlsConfig};
pub use plugins::{Plugin, PluginSet, Plugins};

pub(crate) use arrange::arrange;

/// Defaults are upstream's.
#[derive(Clone, Debug)]
pub struct Config {
    /// One profile per scheduler name. An empty list means one default profile.
    pub profiles: Vec<Profile>,
    pub extenders: Vec<Extender>,
    /// The default for profiles that do not set it. 0 adapts to the size of the cluster.
    pub percentage_of_nodes_to_score: i32,
    pub pod_initial_backoff: Duration,
    pub pod_max_backoff: Duration,
    pub gates: Gates,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            profiles: Vec::new(),
            extenders: Vec::new(),
            percentage_of_nodes_to_score: 0,
            pod_initial_backoff: Duration::from_secs(1),
            pod_max_backoff: Duration::from_secs(10),
            gates: Gates::default(),
        }
    }
}

/// The scheduling configuration for pods with one scheduler name.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Profile {
    /// May be left out when there is only one profile.
    pub scheduler_name: Option<String>,
    pub percentage_of_nodes_to_score: Option<i32>,
    pub plugins: Option<Plugins>,
    pub plugin_config: Option<Vec<PluginConfig>>,
}

/// The arguments of a plugin.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginConfig {
    pub name: String,
    #[serde(default)]
    pub args: Value,
}

/// Plugins of earlier versions that can no longer be enabled.
const REMOVED: [&str; 4] = ["AzureDiskLimits", "CinderLimits", "EBSLimits", "GCEPDLimits"];

/// The plugin that ignores resources managed by extenders.
const FIT: &str = "NodeResourcesFit";

const VERSION: &str = "kubescheduler.config.k8s.io/v1";

impl Profile {
    pub fn name(&self) -> &str {
        self.scheduler_name.as_deref().unwrap_or_default()
    }

    pub(crate) fn args(&self, plugin: &str) -> Value {
        let known = self.plugin_config.iter().flatten().find(|config| config.name == plugin);
        known.map(|config| args::stripped(&config.args)).unwrap_or_default()
    }

    fn validate(&self, gates: &Gates, path: &Path<'_>, errors: &mut ErrorList) {
        if self.name().is_empty() {
            errors.push(Error::required(&path.child("schedulerName"), ""));
        }
        if let Some(percentage) = self.percentage_of_nodes_to_score {
            validate_percentage(percentage, &path.child("percentageOfNodesToScore"), errors);
        }
        let removed = |name: &str, path: &Path<'_>, errors: &mut ErrorList| {
            if REMOVED.contains(&name) {
                let why = format!(
                    "was invalid in version {VERSION:?} (KubeSchedulerConfiguration is version {VERSION:?})"
                );
                errors.push(Error::invalid(path, name, why));
            }
            REMOVED.contains(&name)
        };
        let plugins = path.child("plugins");
        for (point, set) in self.plugins.iter().flat_map(Plugins::validated_points) {
            let enabled = plugins.child(point);
            let enabled = enabled.child("enabled");
            for (index, plugin) in set.enabled().iter().enumerate() {
                removed(&plugin.name, &enabled.index(index), errors);
            }
        }
        let configs = self.plugin_config.as_deref().unwrap_or_default();
        let plugin_config = path.child("pluginConfig");
        for (index, config) in configs.iter().enumerate() {
            let path = plugin_config.index(index);
            if configs[..index].iter().any(|earlier| earlier.name == config.name) {
                errors.push(Error::duplicate(&path, config.name.as_str()));
            }
            if !removed(&config.name, &path, errors) {
                args::validate(&config.name, &config.args, gates, &path.child("args"), errors);
            }
        }
    }
}

fn validate_percentage(percentage: i32, path: &Path<'_>, errors: &mut ErrorList) {
    if !(0..=100).contains(&percentage) {
        errors.push(Error::invalid(path, percentage, "not in valid range [0-100]"));
    }
}

impl Config {
    /// The profiles with defaults and extender settings filled in.
    pub(crate) fn completed(&self) -> Vec<Profile> {
        let mut profiles = self.profiles.clone();
        if profiles.is_empty() {
            profiles.push(Profile::default());
        }
        if let [only] = profiles.as_mut_slice() {
            only.scheduler_name.get_or_insert_with(|| "default-scheduler".to_owned());
        }
        // The scheduler skips the extender-managed resources that are marked `ignoredByScheduler`.
        let managed = self.extenders.iter().flat_map(|extender| &extender.managed_resources);
        let ignored: Vec<&str> = managed
            .filter(|resource| resource.ignored_by_scheduler)
            .map(|resource| &*resource.name)
            .collect();
        for profile in &mut profiles {
            profile.percentage_of_nodes_to_score.get_or_insert(self.percentage_of_nodes_to_score);
            if !ignored.is_empty() {
                let mut args = profile.args(FIT);
                if !args.is_object() {
                    args = json!({});
                }
                args["ignoredResources"] = json!(ignored);
                let configs = profile.plugin_config.get_or_insert_default();
                configs.retain(|config| config.name != FIT);
                configs.push(PluginConfig { name: FIT.to_owned(), args });
            }
        }
        profiles
    }

    /// Validates the configuration as upstream does.
    pub fn validate(&self) -> ErrorList {
        let mut errors = ErrorList::new();
        let profiles = self.completed();
        let path = Path::new("profiles");
        let sorting =
            |profile: &Profile| profile.plugins.as_ref().map(|it| it.queue_sort.clone()).unwrap_or_default();
        for (index, profile) in profiles.iter().enumerate() {
            let path = path.index(index);
            profile.validate(&self.gates, &path, &mut errors);
            let name = profile.name();
            if let Some(earlier) = profiles[..index].iter().position(|earlier| earlier.name() == name) {
                let earlier = Path::new("profiles").index(earlier).child("schedulerName").text();
                errors.push(Error::duplicate(&path.child("schedulerName"), earlier));
            }
            // All profiles share one queue.
            if sorting(profile) != sorting(&profiles[0]) {
                let path = path.child("plugins.queueSort");
                errors.push(Error::invalid(&path, name, "must be the same for all profiles"));
            }
        }
        let percentage = self.percentage_of_nodes_to_score;
        validate_percentage(percentage, &Path::new("percentageOfNodesToScore"), &mut errors);
        if self.pod_initial_backoff.is_zero() {
            errors.push(Error::invalid(&Path::new("podInitialBackoffSeconds"), 0, "must be greater than 0"));
        }
        if self.pod_max_backoff < self.pod_initial_backoff {
            let why = "must be greater than or equal to PodInitialBackoffSeconds";
            errors.push(Error::invalid(
                &Path::new("podMaxBackoffSeconds"),
                self.pod_max_backoff.as_secs(),
                why,
            ));
        }
        extender::validate(&self.extenders, &Path::new("extenders"), &mut errors);
        errors
    }
}
