//! Instantiates a profile's plugins and orders them at each extension point.

use super::{Plugin, Plugins, Profile};
use crate::framework::{self, EnabledPlugin, Handle, Point};
use crate::plugins::{DEFAULT, POD_GROUP_POST_FILTERS, builder};

/// Why a profile's plugins cannot be instantiated. The messages are upstream's.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    #[error("{point}Plugin {name:?} does not exist")]
    Missing { point: String, name: String },
    #[error("plugin {name:?} does not extend {point}Plugin plugin")]
    Foreign { point: String, name: String },
    #[error("plugin {name:?} already registered as \"{point:?}Plugin\"")]
    Twice { point: Point, name: String },
    #[error("initializing plugin {name:?}")]
    Arguments { name: String, source: serde_json::Error },
    #[error(
        "only one queue sort plugin required for profile with scheduler name {profile:?}, but got {count}"
    )]
    QueueSort { profile: String, count: usize },
    #[error("at least one bind plugin is needed for profile with scheduler name {profile:?}")]
    Bind { profile: String },
}

/// The requested plugins, each instantiated once.
struct PluginInstances<'a> {
    profile: &'a Profile,
    handle: &'a Handle,
    plugins: Vec<EnabledPlugin>,
}

impl PluginInstances<'_> {
    fn find(&mut self, point: &str, name: &str) -> Result<usize, ProfileError> {
        if let Some(at) = self.plugins.iter().position(|enabled| enabled.plugin.name() == name) {
            return Ok(at);
        }
        let missing = || ProfileError::Missing { point: point.to_owned(), name: name.to_owned() };
        let build = builder(name).ok_or_else(missing)?;
        let plugin = build(self.handle, &self.profile.args(name))
            .map_err(|source| ProfileError::Arguments { name: name.to_owned(), source })?;
        self.plugins.push(EnabledPlugin { plugin, weight: 1 });
        Ok(self.plugins.len() - 1)
    }

    fn takes_part(&self, at: usize, point: Point) -> bool {
        self.plugins[at].plugin.points().contains(&point)
    }
}

/// The plugin part of upstream's `NewFramework`.
pub(crate) fn arrange(profile: &Profile, handle: &Handle) -> Result<framework::Profile, ProfileError> {
    let plugins = profile.plugins.clone().unwrap_or_default();
    let defaults = DEFAULT
        .iter()
        .map(|(name, weight, _)| Plugin { name: (*name).to_owned(), weight: i32::try_from(*weight).ok() });
    let everywhere = plugins.multi_point.merged_into(defaults.collect());
    let mut made = PluginInstances { profile, handle, plugins: Vec::new() };
    check_pod_group_points(&plugins)?;
    let here = Point::ALL.map(|point| here(point, &plugins, &mut made));
    let everywhere_at: Result<Vec<usize>, ProfileError> =
        everywhere.iter().map(|plugin| made.find("PreFilter", &plugin.name)).collect();
    let everywhere_at = everywhere_at?;
    let mut points = Vec::new();
    for (point, here) in Point::ALL.into_iter().zip(here) {
        points.push(expand(point, here?, &everywhere_at, &plugins, &made)?);
    }
    for named in everywhere.iter().chain(plugins.score.enabled()) {
        let weight = named.weight.filter(|weight| *weight != 0).unwrap_or(1);
        let known = made.plugins.iter_mut().find(|enabled| enabled.plugin.name() == named.name);
        known.into_iter().for_each(|enabled| enabled.weight = weight.into());
    }
    let name = || profile.name().to_owned();
    let count = |point: Point| points[point as usize].len();
    if count(Point::QueueSort) != 1 {
        return Err(ProfileError::QueueSort { profile: name(), count: count(Point::QueueSort) });
    }
    if count(Point::Bind) == 0 {
        return Err(ProfileError::Bind { profile: name() });
    }
    let mut arranged = framework::Profile::arranged(profile.name(), made.plugins, points);
    let percentage = profile.percentage_of_nodes_to_score.and_then(|percentage| percentage.try_into().ok());
    arranged.percentage_of_nodes_to_score = percentage.unwrap_or(0);
    let set = &plugins.pod_group_post_filter;
    let lists = |list: &[Plugin], name: &str| list.iter().any(|plugin| plugin.name == name);
    let runs = |name: &&str| lists(set.enabled(), name) || lists(&everywhere, name) && !set.disables(name);
    arranged.pod_group_post_filters = POD_GROUP_POST_FILTERS.into_iter().filter(runs).collect();
    Ok(arranged)
}

/// Checks the extension points for pod groups. No plugin generates or scores placements.
fn check_pod_group_points(plugins: &Plugins) -> Result<(), ProfileError> {
    for (point, set) in
        [("PlacementGenerate", &plugins.placement_generate), ("PlacementScore", &plugins.placement_score)]
    {
        if let Some(plugin) = set.enabled().first() {
            return Err(ProfileError::Missing { point: point.to_owned(), name: plugin.name.clone() });
        }
    }
    let mut names = plugins.pod_group_post_filter.enabled().iter().map(|plugin| plugin.name.clone());
    let Some(name) = names.find(|name| !POD_GROUP_POST_FILTERS.contains(&name.as_str())) else {
        return Ok(());
    };
    let point = "PodGroupPostFilter".to_owned();
    Err(match builder(&name) {
        Some(_) => ProfileError::Foreign { point, name },
        None => ProfileError::Missing { point, name },
    })
}

/// The plugins that are enabled explicitly at an extension point.
fn here(point: Point, plugins: &Plugins, made: &mut PluginInstances<'_>) -> Result<Vec<usize>, ProfileError> {
    let mut all = Vec::new();
    for plugin in plugins.at(point).enabled() {
        let (at, name) = (made.find(&format!("{point:?}"), &plugin.name)?, plugin.name.clone());
        if !made.takes_part(at, point) {
            return Err(ProfileError::Foreign { point: format!("{point:?}"), name });
        }
        if all.contains(&at) {
            return Err(ProfileError::Twice { point, name });
        }
        all.push(at);
    }
    Ok(all)
}

/// Merges in the `multiPoint` plugins (upstream's `expandMultiPointPlugins`). Plugins that are in both lists
/// come first, in the extension point's order. The remaining `multiPoint` plugins follow, and then the rest
/// of the point's own.
fn expand(
    point: Point,
    here: Vec<usize>,
    everywhere: &[usize],
    plugins: &Plugins,
    made: &PluginInstances<'_>,
) -> Result<Vec<usize>, ProfileError> {
    let name = |at: usize| made.plugins[at].plugin.name();
    let takes_part = |at: &usize| made.takes_part(*at, point) && !plugins.at(point).disables(name(*at));
    let (again, others): (Vec<usize>, Vec<usize>) =
        everywhere.iter().copied().filter(takes_part).partition(|at| here.contains(at));
    if let Some((_, at)) = others.iter().enumerate().find(|(index, at)| others[..*index].contains(*at)) {
        return Err(ProfileError::Twice { point, name: name(*at).to_owned() });
    }
    let (first, last): (Vec<usize>, Vec<usize>) = here.into_iter().partition(|at| again.contains(at));
    Ok([first, others, last].concat())
}
