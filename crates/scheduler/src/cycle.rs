//! The scheduling cycle for one pod: filters the nodes, scores them and picks the best (upstream's
//! `schedulePod`). Pure.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use crate::cluster::Cluster;
use crate::framework::{
    Code, CycleState, Diagnosis, EnabledPlugin, Normalization, Plugin, Point, Profile, Reach, Rejection,
    scaled,
};
use crate::node::NodeId;
use crate::pod::PodInfo;
use crate::ranking::{CandidateNodes, Ranking, RankingStart, Walk, pre_filter};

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

/// The number of feasible nodes at which the search stops (upstream's `numFeasibleNodesToFind`). With
/// `percentage` 0, it falls from 50 % to 5 % as the cluster grows.
pub fn num_feasible_nodes_to_find(nodes: usize, percentage: usize) -> usize {
    if nodes < MIN_FEASIBLE_NODES {
        return nodes;
    }
    let percentage =
        if percentage == 0 { 50usize.saturating_sub(nodes / 125).max(5) } else { percentage.min(100) };
    (nodes * percentage / 100).max(MIN_FEASIBLE_NODES)
}

/// Schedules the pods of one profile. It caches results per pod template, so a pod like an earlier one is
/// cheap.
#[derive(Default)]
pub struct Decider {
    /// Keyed by template address. Each ranking keeps its template alive.
    rankings: BTreeMap<usize, Box<Ranking>>,
    /// The number of decisions so far.
    decisions: u64,
    /// Where the search begins, so that large clusters are not always filled from the same end.
    start: usize,
}

/// The maximum number of cached templates. With more templates in rotation, so many nodes change between two
/// uses that catching up costs as much as starting over.
const MAX_RANKINGS: usize = 256;

/// The nodes that fit a pod. The search stops once [`num_feasible_nodes_to_find`] are found.
pub struct FeasibleNodes {
    pub state: CycleState,
    /// The evaluated nodes that do not fit.
    pub refused: Diagnosis,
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
        if rankings.get(&template).is_some_and(|known| known.is_outdated(pod, cluster)) {
            rankings.remove(&template);
        }
        let ranking = match rankings.entry(template) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => match Ranking::begin(pod, cluster, profile, *start)
                .map_err(|rejection| refused_at_all(rejection, cluster))?
            {
                RankingStart::Ranking(ranking) => {
                    // The next template starts with the nodes that this one will not evaluate.
                    let limit =
                        num_feasible_nodes_to_find(cluster.len(), profile.percentage_of_nodes_to_score);
                    *start = Walk::new(cluster.slots(), *start).node(limit).index();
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
        find_with(ranking, start, pod, cluster, profile, tie)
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
    start: &mut usize,
    pod: &PodInfo,
    cluster: &mut Cluster,
    profile: &Profile,
    tie: Option<u64>,
) -> Result<FilterOutcome, Failure> {
    let limit = num_feasible_nodes_to_find(cluster.len(), profile.percentage_of_nodes_to_score);
    ranking.catch_up(limit, pod, cluster);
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

    let walk = Walk::new(cluster.slots(), *start);
    let (mut nodes, mut refused) = (Vec::with_capacity(limit), Diagnosis::new(cluster.len()));
    for step in 0..cluster.slots() {
        let id = walk.node(step);
        let Some(verdict) = ranking.verdict(id, pod, cluster) else { continue };
        let node = cluster.node(id);
        let within = || match judged {
            true => profile.filter_within(Reach::Cluster, &state, pod, node, cluster),
            false => Ok(()),
        };
        // Check with the nominated pods first, so that the reported reason takes them into account.
        let beside = profile.fits_beside_nominated(&state, pod, node, cluster);
        match (beside, verdict) {
            (Ok(()), Err(rejection)) => refused.add(id, rejection),
            (beside, _) => match beside.and_then(|()| within()) {
                Ok(()) => nodes.push(id),
                Err(rejection) if rejection.code == Code::Error => return Err(filter_failed(rejection)),
                Err(rejection) => refused.add(id, &rejection),
            },
        }
        if nodes.len() >= limit {
            *start = (*start + step) % cluster.slots();
            break;
        }
    }
    if nodes.is_empty() {
        return Err(Failure::Unfit(Box::new(refused), state));
    }
    let known = Some(ranking.totals(&nodes));
    Ok(FilterOutcome::Feasible(FeasibleNodes { state, refused, nodes, known }))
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
    Ok(FilterOutcome::Feasible(FeasibleNodes { state, refused, nodes, known: None }))
}

impl FeasibleNodes {
    fn only(node: NodeId, state: CycleState, cluster: &Cluster) -> FeasibleNodes {
        FeasibleNodes { state, refused: Diagnosis::new(cluster.len()), nodes: vec![node], known: None }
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
                add_scores(&mut totals, enabled, &mut state, &nodes, pod, cluster);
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
    state: &mut CycleState,
    nodes: &[NodeId],
    pod: &PodInfo,
    cluster: &mut Cluster,
) {
    if let Some(scores) = scores(&**plugin, state, nodes, pod, cluster) {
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
    state: &mut CycleState,
    nodes: &[NodeId],
    pod: &PodInfo,
    cluster: &mut Cluster,
) -> Option<Vec<i64>> {
    if !plugin.pre_score(state, pod, nodes, cluster) {
        return None;
    }
    let mut scores: Vec<i64> =
        nodes.iter().map(|id| plugin.score(state, pod, cluster.node(*id), cluster)).collect();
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

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::plugins::default_plugins;
    use crate::trial::{Trial, handle};

    fn node(name: &str, spec: Value, labels: Value) -> Value {
        json!({
            "metadata": {"name": name, "labels": labels}, "spec": spec,
            "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "3"},
                       "images": [{"names": ["app:1"], "sizeBytes": 500_000_000}]},
        })
    }

    fn pod(name: &str, spec: &Value) -> Value {
        let mut whole = json!({"containers": [{"name": "c", "image": "x"}]});
        whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        json!({"metadata": {"name": name, "namespace": "default"}, "spec": whole})
    }

    fn cluster(nodes: &[Value], placed: &[(&str, Value)]) -> Trial {
        let mut trial = Trial::new(default_plugins(&handle()).unwrap());
        for node in nodes {
            trial.set_node(node);
        }
        for (index, (node, spec)) in placed.iter().enumerate() {
            trial.place(pod(&format!("placed{index}"), spec), node);
        }
        trial
    }

    fn check(trial: &mut Trial, spec: Value, expect: &str) {
        let pod = trial.pod(pod("p", &spec));
        let got = trial.schedule(&pod, 0).unwrap_or_else(|why| why.into());
        assert_eq!(&*got, expect, "{spec}");
    }

    fn asks(cpu: &str) -> Value {
        json!({"containers": [{"name": "c", "image": "x", "resources": {"requests": {"cpu": cpu}}}]})
    }

    #[test]
    fn no_nodes() {
        check(&mut cluster(&[], &[]), json!({}), "no nodes available to schedule pods");
    }

    #[test]
    fn room() {
        let nodes = [node("a", json!({}), json!({})), node("b", json!({}), json!({}))];
        let mut one = cluster(&nodes, &[("a", asks("1500m"))]);
        check(&mut one, asks("1"), "b");
        check(&mut one, asks("3"), "0/2 nodes are available: 2 Insufficient cpu.");
        let mut full =
            cluster(&nodes, &[("a", asks("1500m")), ("b", json!({})), ("b", json!({})), ("b", json!({}))]);
        check(&mut full, asks("1"), "0/2 nodes are available: 1 Insufficient cpu, 1 Too many pods.");
        check(
            &mut one,
            json!({"containers": [{"name": "c", "resources": {"requests": {"example.com/gpu": "1"}}}]}),
            "0/2 nodes are available: 2 Insufficient example.com/gpu.",
        );
    }

    #[test]
    fn nodes_that_refuse() {
        let taint = json!({"taints": [{"key": "dedicated", "value": "x", "effect": "NoSchedule"}]});
        let nodes =
            [node("a", taint, json!({})), node("b", json!({"unschedulable": true}), json!({"disk": "ssd"}))];
        let trial = &mut cluster(&nodes, &[]);
        check(
            trial,
            json!({}),
            "0/2 nodes are available: 1 node(s) had untolerated taint(s), 1 node(s) were unschedulable.",
        );
        check(trial, json!({"tolerations": [{"key": "dedicated", "operator": "Exists"}]}), "a");
        check(trial, json!({"tolerations": [{"operator": "Exists"}], "nodeSelector": {"disk": "ssd"}}), "b");
        check(
            trial,
            json!({"tolerations": [{"operator": "Exists"}], "nodeSelector": {"disk": "hdd"}}),
            "0/2 nodes are available: 2 node(s) didn't match Pod's node affinity/selector.",
        );
        let named = |names: Value| {
            json!({"tolerations": [{"key": "dedicated", "operator": "Exists"}], "affinity": {"nodeAffinity":
            {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchFields":
                [{"key": "metadata.name", "operator": "In", "values": names}]}]}}}})
        };
        check(trial, named(json!(["a"])), "a");
        check(
            trial,
            named(json!(["b"])),
            "0/2 nodes are available: 1 node(s) didn't satisfy plugin(s) [NodeAffinity], \
             1 node(s) were unschedulable.",
        );
    }

    #[test]
    fn host_ports() {
        let port = |address: &str| {
            json!({"containers": [{"name": "c", "ports":
            [{"containerPort": 80, "hostPort": 80, "hostIP": address, "protocol": "TCP"}]}]})
        };
        let trial = &mut cluster(&[node("a", json!({}), json!({}))], &[("a", port("127.0.0.1"))]);
        check(trial, port("127.0.0.2"), "a");
        check(
            trial,
            port(""),
            "0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports.",
        );
    }

    #[test]
    fn best_nodes() {
        let prefer = json!({"taints": [{"key": "k", "effect": "PreferNoSchedule"}]});
        let nodes = [node("a", prefer, json!({})), node("b", json!({}), json!({}))];
        check(&mut cluster(&nodes, &[]), json!({}), "b");
        let nodes = [node("a", json!({}), json!({})), node("b", json!({}), json!({"zone": "b"}))];
        check(
            &mut cluster(&nodes, &[]),
            json!({"affinity": {"nodeAffinity":
            {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {"matchExpressions":
                [{"key": "zone", "operator": "Exists"}]}}]}}}),
            "b",
        );
        check(&mut cluster(&nodes, &[("a", asks("1"))]), asks("100m"), "b");
    }

    #[test]
    fn the_nominated_node_comes_first_among_named_ones() {
        let nodes = [node("a", json!({}), json!({})), node("b", json!({}), json!({}))];
        let mut trial = cluster(&nodes, &[("a", asks("1"))]);
        let term = |name: &str| json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]});
        let required = json!({"nodeSelectorTerms": [term("a"), term("b")]});
        let spec = json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}});
        let mut object = pod("p", &spec);
        check(&mut trial, spec, "b");
        object["status"] = json!({"nominatedNodeName": "a"});
        let waiting = trial.pod(object);
        assert_eq!(trial.schedule(&waiting, 0).as_deref(), Ok("a"));
    }

    /// The node that had the image first is as good as those that have it now, and emptier.
    #[test]
    fn an_image_is_worth_more_everywhere_when_more_nodes_have_it() {
        let with = |name: &str| node(name, json!({}), json!({}));
        let without = |name: &str| {
            let mut node = with(name);
            node["status"]["images"] = json!([]);
            node
        };
        let nodes = [with("a"), without("b"), without("c")];
        let mut trial = cluster(&nodes, &[("b", json!({})), ("c", json!({}))]);
        let spec = json!({"containers": [{"name": "c", "image": "app:1"}]});
        check(&mut trial, spec.clone(), "a");
        trial.set_node(&with("b"));
        trial.set_node(&with("c"));
        check(&mut trial, spec, "a");
    }

    #[test]
    fn enough_nodes() {
        for (nodes, percentage, expect) in [
            (50, 0, 50),
            (100, 0, 100),
            (1000, 0, 420),
            (5000, 0, 500),
            (6000, 0, 300),
            (1000, 30, 300),
            (200, 30, 100),
        ] {
            assert_eq!(num_feasible_nodes_to_find(nodes, percentage), expect, "{nodes} {percentage}");
        }
    }

    #[test]
    fn pods_that_all_differ_come_to_all_of_a_large_cluster() {
        let nodes: Vec<Value> = (0..200).map(|at| node(&format!("n{at}"), json!({}), json!({}))).collect();
        let mut trial = cluster(&nodes, &[]);
        for number in 0..200 {
            let pod = trial.pod(pod(&format!("p{number}"), &asks(&format!("{}m", 100 + number))));
            let found = trial.schedule(&pod, 0).unwrap();
            trial.cluster.place(pod, &found, true);
        }
        let used = trial.cluster.nodes().filter(|node| !node.pods.is_empty()).count();
        assert!(used > 150, "{used}");
    }

    #[test]
    fn scores_are_logged_and_add_up() {
        let taints = json!({"taints": [{"key": "k", "effect": "PreferNoSchedule"}]});
        let mut trial = cluster(&[node("a", taints, json!({})), node("b", json!({}), json!({}))], &[]);
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().with_env_filter("scheduler::scores=debug").with_ansi(false);
        let _log = tracing::subscriber::set_default(log.with_writer(file.reopen().unwrap()).finish());
        check(&mut trial, json!({}), "b");
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains(r#"pod=default/p plugin="TaintToleration" node="b" score=300"#), "{text}");
        let sum = |message: &str| -> i64 {
            let lines = text.lines().filter(|line| line.contains(message) && line.contains(r#"node="b""#));
            lines.map(|line| line.rsplit('=').next().unwrap().parse::<i64>().unwrap()).sum()
        };
        assert_eq!(sum("Plugin scored node"), sum("final score"), "{text}");
    }

    /// The caches must not change a decision: a cached and a fresh decider find the same best score, whatever
    /// happens in between.
    #[test]
    fn remembering_changes_nothing() {
        let mut random = 1u64;
        let mut next = |below: u64| {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (random >> 33) % below
        };
        let mut trial = cluster(&[], &[]);
        let mut placed = Vec::new();
        for step in 0..600 {
            match next(8) {
                0 | 1 => {
                    let (name, cpu) = (format!("n{}", next(30)), 1 + next(8));
                    let effect = ["PreferNoSchedule", "NoSchedule"][next(2) as usize];
                    let taints =
                        if next(3) == 0 { json!([{"key": "k", "effect": effect}]) } else { json!([]) };
                    let mut node =
                        node(&name, json!({ "taints": taints }), json!({"zone": next(3).to_string()}));
                    node["status"]["allocatable"]["cpu"] = cpu.to_string().into();
                    trial.set_node(&node);
                }
                2 => trial.cluster.remove_node(&format!("n{}", next(30))),
                3 if !placed.is_empty() => {
                    let gone = placed.swap_remove(next(placed.len() as u64) as usize);
                    trial.cluster.remove_pod(gone);
                }
                _ => {
                    let mut spec = asks(["100m", "300m", "1"][next(3) as usize]);
                    if next(3) == 0 {
                        spec["affinity"] = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution":
                            [{"weight": 5, "preference": {"matchExpressions":
                                [{"key": "zone", "operator": "In", "values": ["1"]}]}}]}});
                    }
                    let pod = trial.pod(pod(&format!("p{step}"), &spec));
                    let found = trial.schedule(&pod, next(1000));
                    let remembering = std::mem::take(&mut trial.decider);
                    let anew = trial.schedule(&pod, 0);
                    trial.decider = remembering;
                    match (found, anew) {
                        (Ok(found), Ok(anew)) => {
                            assert_eq!(
                                total(&mut trial, &pod, &found),
                                total(&mut trial, &pod, &anew),
                                "step {step}"
                            );
                            let node = trial.cluster.find(&found).unwrap().id;
                            trial.cluster.assume(pod.clone(), node);
                            placed.push(pod.uid);
                        }
                        (found, anew) => assert_eq!(found, anew, "step {step}"),
                    }
                }
            }
        }
        assert!(placed.len() > 20);
    }

    /// The weighted score of a node among all that fit.
    fn total(trial: &mut Trial, pod: &PodInfo, node: &str) -> i64 {
        let fits: Vec<Arc<str>> = trial
            .cluster
            .nodes()
            .filter(|node| trial.profile.filter(&CycleState::default(), pod, node, &trial.cluster).is_ok())
            .map(|node| node.name.clone())
            .collect();
        let names: Vec<&str> = fits.iter().map(|name| &**name).collect();
        let at = names.iter().position(|name| *name == node).unwrap();
        let scores = trial.scores(pod, &names);
        let weight = |name: &str| {
            trial.profile.slots(Point::Score).find(|(_, it)| it.plugin.name() == name).unwrap().1.weight
        };
        scores.iter().map(|(name, scores)| scores[at] * weight(name)).sum()
    }
}
