//! The scheduling cycle for one pod: filters the nodes, scores them and picks the best (upstream's
//! `schedulePod`). Pure.

#[cfg(test)]
mod growth_tests;
#[cfg(test)]
mod large_cluster_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use crate::cluster::Cluster;
use crate::framework::{
    Code, CycleState, Diagnosis, EnabledPlugin, Normalization, Plugin, PluginTimer, Point, Profile, Reach,
    Rejection, Verdict, scaled, success_or_skip,
};
use crate::node::NodeId;
use crate::pod::PodInfo;
use crate::ranking::{CandidateNodes, Ranking, RankingStart, pre_filter};
use crate::walk::Walk;

/// The node chosen for a pod.
pub struct Decision {
    pub node: NodeId,
    pub state: CycleState,
}

/// Why no node was chosen.
pub enum Failure {
    /// No node fits.
    Unfit(Box<Diagnosis>, CycleState),
    /// A plugin returned an error.
    Error(Rejection),
}

/// The log target of the nodes' scores, which upstream logs at `-v 10`.
const SCORES: &str = "scheduler::scores";

fn logs_scores() -> bool {
    tracing::enabled!(target: SCORES, tracing::Level::DEBUG)
}

/// In clusters with fewer nodes than this, all nodes are evaluated.
const MIN_FEASIBLE_NODES: usize = 100;

/// By default, a larger cluster has no more nodes scored than one of this size. Upstream's sample keeps
/// growing, to 5,000 of 100,000 nodes.
pub(crate) const MAX_SAMPLED_CLUSTER: usize = 1_000;

/// The number of feasible nodes at which the search stops (upstream's `numFeasibleNodesToFind`). With
/// `percentage` 0, it falls from 50 % to 5 % as the cluster grows, and is at most 420.
pub fn num_feasible_nodes_to_find(nodes: usize, percentage: usize) -> usize {
    if nodes < MIN_FEASIBLE_NODES {
        return nodes;
    }
    let adaptive = |nodes: usize| nodes * 50usize.saturating_sub(nodes / 125).max(5) / 100;
    let share = match percentage {
        0 => adaptive(nodes).min(adaptive(MAX_SAMPLED_CLUSTER)),
        _ => nodes * percentage.min(100) / 100,
    };
    share.max(MIN_FEASIBLE_NODES)
}

/// Schedules the pods of one profile. It caches results per pod template, so a pod like an earlier one is
/// cheap.
#[derive(Default)]
pub struct Decider {
    /// Keyed by template address. Each ranking keeps its template alive.
    rankings: BTreeMap<usize, Box<Ranking>>,
    /// The number of decisions so far.
    decisions: u64,
    /// Where the next template's search begins, so that large clusters are not always filled from the same end.
    start: usize,
}

/// The maximum number of cached templates. With more templates in rotation, so many nodes change between two
/// uses that catching up costs as much as starting over.
const MAX_RANKINGS: usize = 256;

/// The nodes that fit a pod. The search stops once [`num_feasible_nodes_to_find`] are found.
pub struct FeasibleNodes {
    pub state: CycleState,
    /// The evaluated nodes that do not fit. It is complete only from [`Decider::feasible`].
    pub refused: Box<Diagnosis>,
    nodes: Vec<NodeId>,
    /// Their cached scores from the single-node plugins.
    known: Option<Vec<i64>>,
}

/// The result of filtering.
enum FilterOutcome {
    /// The best node is already known, because no cluster-wide plugin scores this pod.
    Best(Decision),
    Feasible(FeasibleNodes),
}

impl Decider {
    /// Finds the best node for the pod; `tie` picks among equally good ones.
    pub fn schedule(
        &mut self,
        pod: &PodInfo,
        cluster: &mut Cluster,
        profile: &Profile,
        tie: u64,
    ) -> Result<Decision, Failure> {
        match self.find(pod, cluster, profile, (!logs_scores()).then_some(tie))? {
            FilterOutcome::Best(decision) => Ok(decision),
            FilterOutcome::Feasible(feasible) => Ok(feasible.choose(&[], pod, cluster, profile, tie)),
        }
    }

    /// The first half of [`Decider::schedule`], for when extenders run between Filter and Score.
    /// [`FeasibleNodes::choose`] is the second half.
    pub fn feasible(
        &mut self,
        pod: &PodInfo,
        cluster: &mut Cluster,
        profile: &Profile,
    ) -> Result<FeasibleNodes, Failure> {
        match self.find(pod, cluster, profile, None)? {
            FilterOutcome::Best(Decision { node, state }) => Ok(FeasibleNodes::only(node, state, cluster)),
            FilterOutcome::Feasible(feasible) => Ok(feasible),
        }
    }

    /// With `tie`, the best node may come directly from the cache.
    fn find(
        &mut self,
        pod: &PodInfo,
        cluster: &mut Cluster,
        profile: &Profile,
        tie: Option<u64>,
    ) -> Result<FilterOutcome, Failure> {
        if cluster.is_empty() {
            return Err(Failure::Unfit(Box::default(), CycleState::default()));
        }
        self.decisions += 1;
        self.forget_oldest();
        let Decider { rankings, start, decisions } = self;
        let template = Arc::as_ptr(&pod.template).addr();
        let limit = num_feasible_nodes_to_find(cluster.len(), profile.percentage_of_nodes_to_score);
        if rankings.get_mut(&template).is_some_and(|known| !known.catch_up(limit, pod, cluster)) {
            rankings.remove(&template);
        }
        let ranking = match rankings.entry(template) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => match Ranking::begin(pod, cluster, profile, *start)
                .map_err(|rejection| refused_at_all(rejection, cluster))?
            {
                RankingStart::Ranking(ranking) => {
                    // The next template starts with the nodes that this one will not evaluate.
                    *start = Walk::new(cluster.slots(), *start).at(limit);
                    place.insert(ranking)
                }
                RankingStart::Only(mut state, mut only) => {
                    if let Some(left) = pre_filter(Reach::Cluster, &mut state, pod, cluster, profile)
                        .map_err(|rejection| refused_at_all(rejection, cluster))?
                    {
                        only.narrow(left);
                    }
                    return among(state, &only, pod, cluster, profile);
                }
            },
        };
        ranking.used = *decisions;
        find_with(ranking, limit, pod, cluster, profile, tie)
    }

    /// Evicts the least recently used ranking if there are too many.
    fn forget_oldest(&mut self) {
        if self.rankings.len() > MAX_RANKINGS {
            let oldest = self.rankings.iter().min_by_key(|(_, ranking)| ranking.used).map(|(at, _)| *at);
            oldest.and_then(|at| self.rankings.remove(&at));
        }
    }
}

/// Filters the nodes, using the cached results for the pod's template.
fn find_with(
    ranking: &mut Ranking,
    limit: usize,
    pod: &PodInfo,
    cluster: &mut Cluster,
    profile: &Profile,
    tie: Option<u64>,
) -> Result<FilterOutcome, Failure> {
    let mut state = CycleState::of_template(ranking.state.clone());
    let only = pre_filter(Reach::Cluster, &mut state, pod, cluster, profile)
        .map_err(|rejection| refused_at_all(rejection, cluster))?;
    if let Some(only) = only {
        return among(state, &only, pod, cluster, profile);
    }
    if let Some(node) = nominated(&state, pod, cluster, profile) {
        return Ok(FilterOutcome::Feasible(FeasibleNodes::only(node, state, cluster)));
    }
    let judges = |(slot, enabled): (usize, &EnabledPlugin)| {
        enabled.plugin.reach() == Reach::Cluster && !state.skips(slot)
    };
    let judged = profile.slots(Point::Filter).any(judges);
    let mut ranked = false;
    for (slot, enabled) in profile.slots(Point::Score).filter(|(_, enabled)| !enabled.scores_nodes_alone()) {
        if enabled.plugin.interested(pod, cluster) {
            ranked = true;
        } else {
            state.skip_score(slot);
        }
    }
    if let Some(tie) = tie.filter(|_| !judged && !ranked) {
        ranking.grow(limit, pod, cluster);
        let free =
            |id: &NodeId| profile.fits_beside_nominated(&state, pod, cluster.node(*id), cluster).is_ok();
        if let Some(node) = ranking.best(tie).find(free) {
            return Ok(FilterOutcome::Best(Decision { node, state }));
        }
    }

    let (mut nodes, mut refused) = (Vec::with_capacity(limit), Diagnosis::new(cluster.len()));
    let mut cursor = ranking.fitting.cursor();
    while nodes.len() < limit
        && let Some(id) = ranking.next_fitting(&mut cursor, pod, cluster)
    {
        let node = cluster.node(id);
        let within = || match judged {
            true => profile.filter_within(Reach::Cluster, &state, pod, node, cluster),
            false => Ok(()),
        };
        // Check with the nominated pods first, so that the reported reason takes them into account.
        match profile.fits_beside_nominated(&state, pod, node, cluster).and_then(|()| within()) {
            Ok(()) => nodes.push(id),
            Err(rejection) if rejection.code == Code::Error => return Err(filter_failed(rejection)),
            Err(rejection) => refused.add(id, &rejection),
        }
    }
    // Without `tie`, extenders may still reject all of these nodes. The next attempt then needs other ones.
    match tie {
        Some(_) => ranking.fitting.advance(),
        None => ranking.fitting.advance_to(cursor),
    }
    if nodes.is_empty() || tie.is_none() {
        if nodes.len() < limit {
            ranking.complete(pod, cluster);
        }
        refused = with_cached(refused, ranking, &state, pod, cluster, profile)?;
    }
    if nodes.is_empty() {
        return Err(Failure::Unfit(Box::new(refused), state));
    }
    let known = Some(ranking.totals(&nodes));
    Ok(FilterOutcome::Feasible(FeasibleNodes { state, refused: Box::new(refused), nodes, known }))
}

/// Adds the nodes that the single-node plugins reject. Nominated pods can change their reason.
fn with_cached(
    refused: Diagnosis,
    ranking: &Ranking,
    state: &CycleState,
    pod: &PodInfo,
    cluster: &Cluster,
    profile: &Profile,
) -> Result<Diagnosis, Failure> {
    let mut refused = refused.with_cached(ranking.verdicts.clone());
    let nominated = cluster.nominated().nodes().filter_map(|name| cluster.find(name));
    for node in nominated.filter(|node| matches!(ranking.verdicts.get(node.id), Verdict::Refused(_))) {
        match profile.fits_beside_nominated(state, pod, node, cluster) {
            Ok(()) => {}
            Err(rejection) if rejection.code == Code::Error => return Err(filter_failed(rejection)),
            Err(rejection) => refused.add(node.id, &rejection),
        }
    }
    Ok(refused)
}

/// The pod's nominated node, if it fits. It takes precedence over all others.
fn nominated(state: &CycleState, pod: &PodInfo, cluster: &Cluster, profile: &Profile) -> Option<NodeId> {
    let node = cluster.find(&pod.nominated_node_name)?;
    profile.filter_with_nominated(state, pod, node, cluster).is_ok().then_some(node.id)
}

fn filter_failed(rejection: Rejection) -> Failure {
    let plugin = rejection.plugin;
    Failure::Error(rejection.during(&format!("{plugin:?} filter plugin")))
}

/// The failure when a PreFilter plugin rejects the pod for all nodes.
fn refused_at_all(rejection: Rejection, cluster: &Cluster) -> Failure {
    if rejection.code == Code::Error {
        return Failure::Error(rejection);
    }
    let mut diagnosis = Diagnosis::new(cluster.len());
    diagnosis.pre_filter = Some(rejection);
    Failure::Unfit(Box::new(diagnosis), CycleState::default())
}

/// Filters only the nodes that PreFilter has selected.
fn among(
    state: CycleState,
    only: &CandidateNodes,
    pod: &PodInfo,
    cluster: &Cluster,
    profile: &Profile,
) -> Result<FilterOutcome, Failure> {
    if let Some(node) = nominated(&state, pod, cluster, profile) {
        return Ok(FilterOutcome::Feasible(FeasibleNodes::only(node, state, cluster)));
    }
    let mut refused = Diagnosis::new(cluster.len());
    refused.narrowed.extend(&only.plugins);
    let mut nodes = Vec::new();
    for id in only.nodes.iter().copied().filter(|id| cluster.node(*id).exists()) {
        match profile.filter_with_nominated(&state, pod, cluster.node(id), cluster) {
            Ok(()) => nodes.push(id),
            Err(rejection) if rejection.code == Code::Error => return Err(filter_failed(rejection)),
            Err(rejection) => refused.add(id, &rejection),
        }
    }
    if nodes.is_empty() {
        return Err(Failure::Unfit(Box::new(refused), state));
    }
    Ok(FilterOutcome::Feasible(FeasibleNodes { state, refused: Box::new(refused), nodes, known: None }))
}

impl FeasibleNodes {
    fn only(node: NodeId, state: CycleState, cluster: &Cluster) -> FeasibleNodes {
        FeasibleNodes {
            state,
            refused: Box::new(Diagnosis::new(cluster.len())),
            nodes: vec![node],
            known: None,
        }
    }

    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Keeps only the nodes that `keep` accepts.
    pub fn retain(&mut self, keep: impl FnMut(&NodeId) -> bool) {
        self.nodes.retain(keep);
        self.known = None;
    }

    /// Scores the nodes and picks a best one. `more` is added to the scores, in the order of [`FeasibleNodes::nodes`].
    pub fn choose(
        self,
        more: &[i64],
        pod: &PodInfo,
        cluster: &mut Cluster,
        profile: &Profile,
        tie: u64,
    ) -> Decision {
        let FeasibleNodes { mut state, nodes, known, .. } = self;
        if let [node] = nodes.as_slice() {
            return Decision { node: *node, state };
        }
        // The cache has only the sums of the scores.
        let known = known.filter(|_| !logs_scores());
        let all = known.is_none();
        let mut totals = known.unwrap_or_else(|| vec![0; nodes.len()]);
        totals.iter_mut().zip(more).for_each(|(total, more)| *total += more);
        for (slot, enabled) in profile.slots(Point::Score) {
            if (all || !enabled.scores_nodes_alone()) && !state.skips_score(slot) {
                add_scores(&mut totals, enabled, &profile.timer, &mut state, &nodes, pod, cluster);
            }
        }
        if logs_scores() {
            for (id, score) in nodes.iter().zip(&totals) {
                let node = &*cluster.node(*id).name;
                tracing::debug!(target: SCORES, pod = %pod.key(), node, score, "Calculated node's final score for pod");
            }
        }
        let most = totals.iter().copied().max().unwrap_or(0);
        let winners = || nodes.iter().zip(&totals).filter(|(_, total)| **total == most).map(|(id, _)| *id);
        let count = winners().count().max(1) as u64;
        Decision { node: winners().nth((tie % count) as usize).unwrap_or_default(), state }
    }
}

/// Adds the weighted scores of a plugin.
fn add_scores(
    totals: &mut [i64],
    EnabledPlugin { plugin, weight }: &EnabledPlugin,
    timer: &PluginTimer,
    state: &mut CycleState,
    nodes: &[NodeId],
    pod: &PodInfo,
    cluster: &mut Cluster,
) {
    if let Some(scores) = scores(&**plugin, timer, state, nodes, pod, cluster) {
        if logs_scores() {
            for (id, score) in nodes.iter().zip(&scores) {
                let (plugin, node, score) = (plugin.name(), &*cluster.node(*id).name, weight * score);
                tracing::debug!(target: SCORES, pod = %pod.key(), plugin, node, score, "Plugin scored node for pod");
            }
        }
        totals.iter_mut().zip(scores).for_each(|(total, score)| *total += weight * score);
    }
}

/// A plugin's normalized scores for these nodes. `None` if it skips scoring.
pub(crate) fn scores(
    plugin: &dyn Plugin,
    timer: &PluginTimer,
    state: &mut CycleState,
    nodes: &[NodeId],
    pod: &PodInfo,
    cluster: &mut Cluster,
) -> Option<Vec<i64>> {
    if !timer
        .time((plugin, Point::PreScore), success_or_skip, || plugin.pre_score(state, pod, nodes, cluster))
    {
        return None;
    }
    let score = |id: &NodeId| {
        timer.time(
            (plugin, Point::Score),
            |_| "Success",
            || plugin.score(state, pod, cluster.node(*id), cluster),
        )
    };
    let mut scores: Vec<i64> = nodes.iter().map(score).collect();
    match plugin.normalization() {
        Normalization::None => {}
        Normalization::Highest { reverse } => {
            let highest = scores.iter().copied().max().unwrap_or(0);
            scores.iter_mut().for_each(|score| *score = scaled(*score, highest, reverse));
        }
        Normalization::Own => plugin.normalize(state, pod, nodes, &mut scores),
    }
    Some(scores)
}
