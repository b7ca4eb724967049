//! The `plugins` section of a profile: which plugins are enabled at each extension point.

use serde::Deserialize;

use crate::framework::Point;

/// A profile's plugin settings. The default plugins apply wherever it sets nothing.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Plugins {
    pub pre_enqueue: PluginSet,
    pub queue_sort: PluginSet,
    pub pre_filter: PluginSet,
    pub filter: PluginSet,
    pub post_filter: PluginSet,
    pub pre_score: PluginSet,
    pub score: PluginSet,
    pub reserve: PluginSet,
    pub permit: PluginSet,
    pub pre_bind: PluginSet,
    pub bind: PluginSet,
    pub post_bind: PluginSet,
    /// Applies to every extension point that a plugin implements.
    pub multi_point: PluginSet,
    /// For topology-aware pod groups, which are not supported. Any plugin named here is reported as not existing.
    pub placement_generate: PluginSet,
    pub placement_score: PluginSet,
    /// For a gang that does not fit.
    pub pod_group_post_filter: PluginSet,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PluginSet {
    enabled: Option<Vec<Plugin>>,
    disabled: Option<Vec<Plugin>>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plugin {
    pub name: String,
    /// The score weight, which defaults to 1.
    #[serde(default)]
    pub weight: Option<i32>,
}

impl PluginSet {
    pub fn enabled(&self) -> &[Plugin] {
        self.enabled.as_deref().unwrap_or_default()
    }

    /// Whether a default or `multiPoint` plugin is disabled here.
    pub fn disables(&self, name: &str) -> bool {
        self.disabled.iter().flatten().any(|plugin| plugin.name == name || plugin.name == "*")
    }

    /// Applies these changes to the default plugins (upstream's `mergePluginSet`). A default plugin that is
    /// named again keeps its position and gets the new weight. Others are appended.
    pub(super) fn merged_into(&self, defaults: Vec<Plugin>) -> Vec<Plugin> {
        let mut rest: Vec<Option<&Plugin>> = self.enabled().iter().map(Some).collect();
        let mut all: Vec<Plugin> = Vec::new();
        for plugin in defaults.into_iter().filter(|plugin| !self.disables(&plugin.name)) {
            // Take the last entry with this name. Any others remain, and are later reported as duplicates.
            let again = rest.iter_mut().rev().find(|other| other.is_some_and(|it| it.name == plugin.name));
            all.push(again.and_then(Option::take).cloned().unwrap_or(plugin));
        }
        all.extend(rest.into_iter().flatten().cloned());
        all
    }
}

impl Plugins {
    /// Each extension point's field name and settings, in the order of [`Point`].
    fn points(&self) -> [(&'static str, &PluginSet); 12] {
        [
            ("preEnqueue", &self.pre_enqueue),
            ("queueSort", &self.queue_sort),
            ("preFilter", &self.pre_filter),
            ("filter", &self.filter),
            ("postFilter", &self.post_filter),
            ("preScore", &self.pre_score),
            ("score", &self.score),
            ("reserve", &self.reserve),
            ("permit", &self.permit),
            ("preBind", &self.pre_bind),
            ("bind", &self.bind),
            ("postBind", &self.post_bind),
        ]
    }

    pub(super) fn validated_points(&self) -> impl Iterator<Item = (&'static str, &PluginSet)> {
        self.points().into_iter().chain([("podGroupPostFilter", &self.pod_group_post_filter)])
    }

    pub fn at(&self, point: Point) -> &PluginSet {
        self.points()[point as usize].1
    }
}
