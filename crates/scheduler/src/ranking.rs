//! The per-template cache of node results, which makes a pod like an earlier one cheap to schedule.
//!
//! It holds the results of the single-node plugins ([`Reach::Node`]) for the nodes that were evaluated so far.
//! A node is evaluated again only after it has changed.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::framework::{
    CycleState, Normalization, Plugin, PluginTimer, Point, PreFilter, Profile, Reach, Rejection, Verdict,
    Verdicts, status_of, success_or_skip,
};
use crate::grades::{self, Column, Grades};
use crate::node::{NodeId, NodeInfo};
use crate::pod::{PodInfo, Template};
use crate::topology::NodeLists;
use crate::walk::Search;
use crate::window::{Cursor, Window};

pub(crate) struct Ranking {
    /// Keeps the template alive, because its address is the cache key and must not be reused.
    _template: Arc<Template>,
    pub(crate) state: Arc<CycleState>,
    /// The single-node filter plugins that did not skip this template.
    timer: Arc<PluginTimer>,
    filters: Vec<Arc<dyn Plugin>>,
    scorers: Vec<Scorer>,
    /// The number of the last decision that it served.
    pub(crate) used: u64,
    /// The position in the cluster's change log that it is up to date with.
    position: u64,
    /// A diagnosis shares them.
    pub(crate) verdicts: Arc<Verdicts>,
    /// The number of nodes that were evaluated.
    seen: usize,
    grades: Grades,
    /// A buffer for the scores of the node being evaluated.
    row: Vec<i64>,
    /// The evaluated nodes that fit.
    pub(crate) fitting: Window,
    search: Search,
}

struct Scorer {
    plugin: Arc<dyn Plugin>,
    /// 1 if its scores are relative to the highest, because the column then applies the weight.
    weight: i64,
    /// Where its scores go in a row of [`Grades`].
    column: usize,
}

/// The result of running PreFilter for the single-node plugins.
pub(crate) enum RankingStart {
    Ranking(Box<Ranking>),
    /// Only some nodes are candidates. The cycle continues with this state.
    Only(CycleState, CandidateNodes),
}

/// The candidate nodes that PreFilter has left, and the plugins that narrowed them.
pub(crate) struct CandidateNodes {
    pub nodes: Vec<NodeId>,
    pub plugins: Vec<&'static str>,
}

impl CandidateNodes {
    pub fn narrow(&mut self, other: CandidateNodes) {
        self.nodes.retain(|id| other.nodes.contains(id));
        self.plugins.extend(other.plugins);
    }
}

impl Ranking {
    pub(crate) fn begin(
        pod: &PodInfo,
        cluster: &mut Cluster,
        profile: &Profile,
        start: usize,
    ) -> Result<RankingStart, Rejection> {
        let mut state = CycleState::default();
        if let Some(only) = pre_filter(Reach::Node, &mut state, pod, cluster, profile)? {
            return Ok(RankingStart::Only(state, only));
        }
        let alone = profile
            .slots(Point::Filter)
            .filter(|(slot, enabled)| enabled.plugin.reach() == Reach::Node && !state.skips(*slot));
        let filters: Vec<_> = alone.map(|(_, enabled)| enabled.plugin.clone()).collect();
        let possible = filters.iter().filter_map(|plugin| plugin.possible_nodes(pod, cluster));
        let search = Search::new(possible.min_by_key(NodeLists::len), cluster.slots(), start);
        let (mut columns, mut scorers) = (Vec::new(), Vec::new());
        for (slot, enabled) in profile.slots(Point::Score).filter(|(_, enabled)| enabled.scores_nodes_alone())
        {
            let pre_score = || enabled.plugin.pre_score(&mut state, pod, &[], cluster);
            if !profile.timer.time((&*enabled.plugin, Point::PreScore), success_or_skip, pre_score) {
                state.skip_score(slot);
                continue;
            }
            let (plugin, weight) = (enabled.plugin.clone(), enabled.weight);
            scorers.push(match plugin.normalization() {
                Normalization::Highest { reverse } => {
                    columns.push(Column { weight, reverse });
                    Scorer { plugin, weight: 1, column: columns.len() }
                }
                _ => Scorer { plugin, weight, column: 0 },
            });
        }
        Ok(RankingStart::Ranking(Box::new(Ranking {
            _template: pod.template.clone(),
            state: Arc::new(state),
            timer: profile.timer.clone(),
            filters,
            scorers,
            used: 0,
            position: cluster.changes().position(),
            verdicts: Arc::new(Verdicts::new(cluster.slots())),
            seen: 0,
            row: vec![0; columns.len() + 1],
            grades: Grades::new(columns),
            fitting: Window::default(),
            search,
        })))
    }

    /// Re-evaluates the nodes that have changed since the last call. Returns false if the ranking must be
    /// dropped instead, or if starting over is cheaper, given that `limit` feasible nodes are enough.
    pub(crate) fn catch_up(&mut self, limit: usize, pod: &PodInfo, cluster: &Cluster) -> bool {
        let changes = cluster.changes();
        let Some(changed) = changes.since(self.position) else { return false };
        // Empty grades are not removed, so they accumulate.
        let crowded = self.grades.len() > (2 * self.seen + 1_000).min(grades::MAX_GRADES - 1);
        // Scores may be different also for nodes that have not changed.
        let outdated = self.scorers.iter().any(|scorer| scorer.plugin.is_outdated(&self.state, pod, cluster));
        let behind = (changes.position() - self.position) as usize;
        if crowded || outdated || self.is_cheaper_anew(behind, limit, cluster) {
            return false;
        }
        for id in changed {
            if self.search.may_miss(id) || self.verdicts.get(id) != Verdict::Unseen {
                self.look(id, pod, cluster);
            }
        }
        self.position = changes.position();
        true
    }

    /// Compares the estimated numbers of evaluations.
    fn is_cheaper_anew(&self, behind: usize, limit: usize, cluster: &Cluster) -> bool {
        /// Skipping this many changes of unseen nodes costs about as much as one evaluation.
        const SKIPS: usize = 32;
        let seen = if self.search.is_narrowed() { behind } else { behind * self.seen / cluster.slots() };
        seen + behind / SKIPS > limit.max(self.seen * limit / self.fitting.len().max(limit))
    }

    /// Evaluates new nodes until `limit` fit, and always at least a few.
    pub(crate) fn grow(&mut self, limit: usize, pod: &PodInfo, cluster: &Cluster) {
        /// Many pods of one template eventually cover all nodes, while a single pod evaluates only a few.
        const MIN_NEW_NODES: usize = 32;
        let least = self.seen + MIN_NEW_NODES;
        while (self.fitting.len() < limit || self.seen < least) && self.look_further(pod, cluster) {}
    }

    /// Evaluates all remaining nodes, including those that cannot fit, to have the reason for each.
    pub(crate) fn complete(&mut self, pod: &PodInfo, cluster: &Cluster) {
        if self.search.is_narrowed() {
            self.search = Search::new(None, cluster.slots(), 0);
        }
        while self.look_further(pod, cluster) {}
    }

    /// The next node of one pass over all that the single-node plugins accept. New nodes are evaluated as needed.
    pub(crate) fn next_fitting(
        &mut self,
        cursor: &mut Cursor,
        pod: &PodInfo,
        cluster: &Cluster,
    ) -> Option<NodeId> {
        loop {
            if let Some(id) = self.fitting.next(cursor) {
                return Some(id);
            }
            if !self.look_further(pod, cluster) && !cursor.wrap() {
                return None;
            }
        }
    }

    /// Evaluates one new node. Returns false if the search has none left.
    fn look_further(&mut self, pod: &PodInfo, cluster: &Cluster) -> bool {
        let new = self.search.find(|id| self.verdicts.get(*id) == Verdict::Unseen);
        new.inspect(|id| self.look(*id, pod, cluster)).is_some()
    }

    fn look(&mut self, id: NodeId, pod: &PodInfo, cluster: &Cluster) {
        let verdict = self.judge(cluster.node(id), pod, cluster);
        let before = Arc::make_mut(&mut self.verdicts).replace(id, verdict);
        self.seen += usize::from(before == Verdict::Unseen);
        if let Verdict::Fits(grade) = before {
            self.grades.remove(grade);
        }
        match (before, verdict) {
            (Verdict::Fits(_), Verdict::Fits(_)) => {}
            (Verdict::Fits(_), _) => self.fitting.remove(id),
            (_, Verdict::Fits(_)) => self.fitting.insert(id),
            _ => {}
        }
    }

    fn judge(&mut self, node: &NodeInfo, pod: &PodInfo, cluster: &Cluster) -> Verdict {
        if !node.exists() {
            return Verdict::Absent;
        }
        let verdict = self.filters.iter().try_for_each(|plugin| {
            self.timer.time((&**plugin, Point::Filter), status_of, || {
                plugin.filter(&self.state, pod, node, cluster)
            })
        });
        if let Err(rejection) = verdict {
            return Arc::make_mut(&mut self.verdicts).refusal(&rejection);
        }
        self.row.fill(0);
        for Scorer { plugin, weight, column } in &self.scorers {
            let score = || plugin.score(&self.state, pod, node, cluster);
            self.row[*column] += weight * self.timer.time((&**plugin, Point::Score), |_| "Success", score);
        }
        Verdict::Fits(self.grades.add(&self.row))
    }

    /// The cached feasible nodes, best first. Among equal nodes, `tie` picks the starting point.
    pub(crate) fn best(&mut self, tie: u64) -> impl Iterator<Item = NodeId> {
        let verdicts = &self.verdicts;
        self.grades.best().flat_map(move |grades| verdicts.with_grades(grades, tie))
    }

    /// The single-node plugins' total scores, normalized over these nodes, which must all fit.
    pub(crate) fn totals(&self, nodes: &[NodeId]) -> Vec<i64> {
        let grade = |id: &NodeId| match self.verdicts.get(*id) {
            Verdict::Fits(grade) => grade,
            _ => 0,
        };
        let grades: Vec<u16> = nodes.iter().map(grade).collect();
        self.grades.totals(grades.iter().copied())
    }
}

/// Runs PreFilter for the plugins of one reach. Returns the remaining nodes, if they were narrowed.
pub(crate) fn pre_filter(
    reach: Reach,
    state: &mut CycleState,
    pod: &PodInfo,
    cluster: &mut Cluster,
    profile: &Profile,
) -> Result<Option<CandidateNodes>, Rejection> {
    cluster.forget_unused_keys();
    let mut left: Option<CandidateNodes> = None;
    for (slot, enabled) in
        profile.slots(Point::PreFilter).filter(|(_, enabled)| enabled.plugin.reach() == reach)
    {
        let label =
            |status: &_| if matches!(status, Ok(PreFilter::Skip)) { "Skip" } else { status_of(status) };
        let call = || enabled.plugin.pre_filter(state, pod, cluster);
        let status = profile.timer.time((&*enabled.plugin, Point::PreFilter), label, call);
        let name = enabled.plugin.name();
        match status.map_err(|rejection| rejection.during(&format!("PreFilter plugin {name:?}")))? {
            PreFilter::All => {}
            PreFilter::Skip => state.skip(slot),
            PreFilter::Only(nodes) => {
                let only = CandidateNodes { nodes, plugins: vec![name] };
                match &mut left {
                    Some(left) => left.narrow(only),
                    None => left = Some(only),
                }
            }
        }
    }
    Ok(left)
}
