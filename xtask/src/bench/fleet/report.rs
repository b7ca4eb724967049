//! The results of the runs, and their tables. Pure.

use serde::{Deserialize, Serialize};

use super::options::{Run, Side};

const COLUMNS: [&str; 16] = [
    "phase",
    "count",
    "wall s",
    "CPU s",
    "CPU ms each",
    "less idle",
    "PSS MiB",
    "disk MiB",
    "lease p99 ms",
    "lease max ms",
    "call p99 ms",
    "failed",
    "429",
    "NotReady",
    "generator CPU s",
    "its lag p99 ms",
];
const POD_PHASES: [&str; 3] = ["deploy", "roll", "delete"];

type LatencyOf = fn(&Observed) -> &Option<Latency>;

/// ClusterLoader2's, with their limits in milliseconds.
const OBJECTIVES: [(&str, LatencyOf, f64); 3] = [
    ("a call", |observed| &observed.call, 1000.0),
    ("a list", |observed| &observed.list, 30_000.0),
    ("a pod's start", |observed| &observed.pod_start, 5000.0),
];

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Latency {
    of: String,
    p99_millis: f64,
    max_millis: f64,
}

/// What the load generator has seen in a phase.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Observed {
    lease: Option<Latency>,
    /// With the time in which no server listened.
    whole_renewal: Option<Latency>,
    /// Without the wait for a handshake.
    connected_renewal: Option<Latency>,
    /// Of the kind of call with the worst p99.
    call: Option<Latency>,
    list: Option<Latency>,
    pod_start: Option<Latency>,
    lag: Option<Latency>,
    failures: usize,
    first_failure: Option<String>,
    throttled: usize,
    cut_watches: usize,
    unready_nodes: usize,
    evicted_pods: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Cost {
    /// The nodes, pods or lists of the phase.
    pub units: usize,
    /// The flood's lists that got 429.
    pub refused: Option<usize>,
    /// From the beginning of a restart until all watches were open.
    pub reconnect_seconds: Option<f64>,
    pub seconds: f64,
    /// With the wait for the work that follows, which the other figures include.
    pub metered_seconds: f64,
    pub cpu_seconds: f64,
    pub generator_cpu_seconds: f64,
    pub memory_mib: f64,
    pub disk_mib: f64,
}

impl Cost {
    /// In milliseconds, without what an idle cluster that uses these cores would have taken meanwhile.
    fn cpu_each(&self, idle_cores: f64) -> Option<f64> {
        let seconds = self.cpu_seconds - idle_cores * self.metered_seconds;
        (self.units > 0 && seconds > 0.0).then(|| seconds * 1e3 / self.units as f64)
    }
}

#[derive(Serialize, Deserialize)]
pub struct PhaseResult {
    pub name: String,
    /// The error says how far a phase has come that was not finished.
    pub cost: Result<Cost, String>,
    pub observed: Observed,
}

#[derive(Serialize, Deserialize)]
pub struct RunResult {
    pub run: Run,
    pub nodes_per_connection: usize,
    pub phases: Vec<PhaseResult>,
}

fn number(value: Option<f64>, decimals: usize) -> String {
    value.map_or("–".into(), |value| format!("{value:.decimals$}"))
}

fn p99(latency: &Option<Latency>) -> Option<f64> {
    latency.as_ref().map(|latency| latency.p99_millis)
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "NOT MET" }
}

/// Each cell is as wide as its column's title, so that rows line up although they are printed one by one.
fn row(cells: impl IntoIterator<Item = String>) -> String {
    let padded =
        cells.into_iter().zip(COLUMNS).map(|(cell, title)| format!("| {cell:>0$} ", title.len().max(7)));
    padded.chain(["|".to_owned()]).collect()
}

impl RunResult {
    pub fn is_finished(&self) -> bool {
        self.phases.iter().all(|phase| phase.cost.is_ok())
    }

    fn finished(&self, name: &str) -> Option<(&Cost, &Observed)> {
        let phase = self.phases.iter().find(|phase| phase.name == name)?;
        Some((phase.cost.as_ref().ok()?, &phase.observed))
    }

    pub fn idle_cores(&self) -> Option<f64> {
        self.finished("idle").map(|(cost, _)| cost.cpu_seconds / cost.metered_seconds)
    }

    pub fn heading(&self) -> String {
        let (titles, rule) = (row(COLUMNS.map(String::from)), row(COLUMNS.map(|_| "---:".into())));
        format!("\n{}, {} on each connection\n\n{titles}\n{rule}", self.run, self.nodes_per_connection)
    }

    pub fn last_row(&self) -> String {
        let Some(PhaseResult { name, cost, observed }) = self.phases.last() else { return String::new() };
        let of_cost = |value: fn(&Cost) -> f64, decimals| number(cost.as_ref().ok().map(value), decimals);
        let each = |idle_cores: Option<f64>| {
            number(cost.as_ref().ok().zip(idle_cores).and_then(|(cost, idle)| cost.cpu_each(idle)), 3)
        };
        row([
            name.clone(),
            cost.as_ref().map_or("NOT FINISHED".into(), |cost| cost.units.to_string()),
            of_cost(|cost| cost.seconds, 1),
            of_cost(|cost| cost.cpu_seconds, 2),
            each(Some(0.0)),
            each(self.idle_cores().filter(|_| name != "idle")),
            of_cost(|cost| cost.memory_mib, 0),
            of_cost(|cost| cost.disk_mib, 0),
            number(p99(&observed.lease), 1),
            number(observed.lease.as_ref().map(|lease| lease.max_millis), 0),
            number(p99(&observed.call), 0),
            observed.failures.to_string(),
            observed.throttled.to_string(),
            observed.unready_nodes.to_string(),
            of_cost(|cost| cost.generator_cpu_seconds, 2),
            number(p99(&observed.lag), 1),
        ])
    }

    /// The worst phase counts. While a server is down, no objective applies.
    fn worst(&self, latency_of: LatencyOf) -> Option<(&str, &Latency)> {
        let phases = self.phases.iter().filter(|phase| phase.name != "restart");
        let all =
            phases.filter_map(|phase| Some((phase.name.as_str(), latency_of(&phase.observed).as_ref()?)));
        all.max_by(|(_, one), (_, other)| one.p99_millis.total_cmp(&other.p99_millis))
    }

    fn objectives(&self) -> &'static str {
        let verdicts = OBJECTIVES.map(|(_, of, limit)| self.worst(of).map(|(_, it)| it.p99_millis <= limit));
        match () {
            () if !self.is_finished() => "NOT MET: a phase was not finished",
            () if verdicts.contains(&Some(false)) => verdict(false),
            () if verdicts.contains(&None) => "not all measured",
            () => verdict(true),
        }
    }

    /// What the table has no column for, and the objectives.
    pub fn summary(&self) -> String {
        let mut lines = Vec::new();
        for PhaseResult { name, cost, observed } in &self.phases {
            let Observed { unready_nodes, evicted_pods, cut_watches, .. } = observed;
            let mut notes =
                Vec::from_iter(cost.as_ref().err().map(|progress| format!("not finished {progress}")));
            if let Ok(cost) = cost {
                notes.extend(cost.refused.map(|refused| format!("{refused} more of its lists got 429")));
                notes.extend(
                    cost.reconnect_seconds.map(|seconds| format!("all nodes were back after {seconds:.1} s")),
                );
                notes.extend(
                    observed.first_failure.as_ref().map(|failure| format!("first failure: {failure}")),
                );
            }
            if let ("restart", Some(whole), Some(connected)) =
                (name.as_str(), &observed.whole_renewal, &observed.connected_renewal)
            {
                notes.push(format!(
                    "with the outage, the slowest renewal took {:.1} s",
                    whole.max_millis / 1e3
                ));
                notes.push(format!(
                    "from the end of the handshake, the lease p99 is {:.0} ms",
                    connected.p99_millis
                ));
            }
            if name == "restart" || unready_nodes + evicted_pods + cut_watches > 0 {
                notes.push(format!(
                    "{cut_watches} watches were cut, {unready_nodes} nodes became NotReady, {evicted_pods} pods were evicted"
                ));
            }
            lines.extend(notes.iter().map(|note| format!("- {name}: {note}")));
        }
        for (name, latency_of, limit) in OBJECTIVES {
            let result = self.worst(latency_of).map_or(
                "not measured".into(),
                |(phase, Latency { of, p99_millis, .. })| {
                    // The latencies of what was never finished are missing.
                    let is_met = *p99_millis <= limit;
                    let verdict = if is_met && !self.is_finished() { "met so far" } else { verdict(is_met) };
                    format!("{verdict}, {p99_millis:.0} ms ({of}, in {phase})")
                },
            );
            lines.push(format!("- p99 of {name} ≤ {} s: {result}", limit / 1e3));
        }
        lines.join("\n")
    }

    fn cpu_each(&self, phase: &str, is_less_idle: bool) -> Option<f64> {
        self.finished(phase)?.0.cpu_each(if is_less_idle { self.idle_cores()? } else { 0.0 })
    }

    /// With all pods running, before the lists.
    fn memory_mib(&self) -> Option<f64> {
        Some(self.finished(if self.run.pods_per_node > 0 { "deploy" } else { "idle" })?.0.memory_mib)
    }
}

/// The table of the project's targets, with the rows that these runs can fill.
pub fn targets(results: &[RunResult]) -> String {
    let mut rows = vec!["| measure | result | target | |\n| --- | --- | --- | --- |".to_owned()];
    let mut add = |measure: String, values: (Option<f64>, Option<f64>), limit: f64| {
        let Some(ratio) = values.0.zip(values.1).map(|(one, other)| one / other) else { return };
        let show =
            |ratio: f64| if limit < 1.0 { format!("1/{:.1}", 1.0 / ratio) } else { format!("{ratio:.2} ×") };
        rows.push(format!(
            "| {measure} | {} | ≤ {} | {} |",
            show(ratio),
            show(limit),
            verdict(ratio <= limit)
        ));
    };
    for own in results.iter().filter(|own| own.run.side != Side::Upstream) {
        let find = |run: Run| results.iter().find(|other| other.run == run);
        let compare_cpu = |other: &RunResult, phase, is_less_idle| {
            let less = if is_less_idle { ", less idle" } else { "" };
            let mut measure = format!("CPU per pod in {phase}{less}: {} to {}", own.run, other.run);
            if let [one, another] = [own, other].map(|result| result.nodes_per_connection)
                && one != another
            {
                measure += &format!(" ({one} and {another} on a connection)");
            }
            (measure, (own.cpu_each(phase, is_less_idle), other.cpu_each(phase, is_less_idle)))
        };
        if let Some(smaller) = find(Run { nodes: own.run.nodes / 10, ..own.run }) {
            for (phase, is_less_idle) in
                POD_PHASES.into_iter().flat_map(|phase| [(phase, false), (phase, true)])
            {
                let (measure, values) = compare_cpu(smaller, phase, is_less_idle);
                add(measure, values, 1.3);
            }
        }
        if let Some(upstream) =
            find(Run { side: Side::Upstream, ..own.run }).filter(|_| own.run.servers() == 1)
        {
            for (measure, values) in POD_PHASES.map(|phase| compare_cpu(upstream, phase, false)) {
                add(measure, values, 1.0 / 25.0);
            }
            add(
                format!("memory: {} to {}", own.run, upstream.run),
                (own.memory_mib(), upstream.memory_mib()),
                1.0 / 12.0,
            );
        }
        let lease_p99 = |phase| p99(&own.finished(phase)?.1.lease);
        add(
            format!("lease p99 in delete to that in idle: {}", own.run),
            (lease_p99("delete"), lease_p99("idle")),
            3.0,
        );
    }
    rows.extend(
        results
            .iter()
            .map(|result| format!("| objectives: {} | | all | {} |", result.run, result.objectives())),
    );
    rows.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phase(name: &str, cpu_seconds: f64, millis: f64) -> PhaseResult {
        let latency = || Some(Latency { of: "it".into(), p99_millis: millis, max_millis: millis });
        let observed = Observed {
            lease: latency(),
            call: latency(),
            list: latency(),
            pod_start: latency(),
            ..Observed::default()
        };
        let cost = Cost {
            units: 1000,
            metered_seconds: 10.0,
            cpu_seconds,
            memory_mib: cpu_seconds,
            ..Cost::default()
        };
        PhaseResult { name: name.into(), cost: Ok(cost), observed }
    }

    fn result(run: &str, phases: Vec<PhaseResult>) -> RunResult {
        RunResult { run: Run::parse(run, 10).unwrap(), nodes_per_connection: 1, phases }
    }

    #[test]
    fn ratios_need_both_runs() {
        let run =
            |name, idle, deploy| result(name, vec![phase("idle", idle, 1.0), phase("deploy", deploy, 1.0)]);
        let results =
            [run("corten:10", 0.1, 2.1), run("corten:100", 1.0, 3.0), run("upstream:10", 1.0, 42.0)];
        let expected = "\
| measure | result | target | |
| --- | --- | --- | --- |
| CPU per pod in deploy: corten:10x10 to upstream:10x10 | 1/20.0 | ≤ 1/25.0 | NOT MET |
| memory: corten:10x10 to upstream:10x10 | 1/20.0 | ≤ 1/12.0 | met |
| CPU per pod in deploy: corten:100x10 to corten:10x10 | 1.43 × | ≤ 1.30 × | NOT MET |
| CPU per pod in deploy, less idle: corten:100x10 to corten:10x10 | 1.00 × | ≤ 1.30 × | met |
| objectives: corten:10x10 | | all | met |
| objectives: corten:100x10 | | all | met |
| objectives: upstream:10x10 | | all | met |
";
        assert_eq!(targets(&results), expected);
    }

    #[test]
    fn an_unfinished_phase_has_no_cost_and_meets_nothing() {
        let unfinished = PhaseResult { cost: Err("after 300s".into()), ..phase("delete", 1.0, 1.0) };
        let result = result("corten:10", vec![phase("idle", 1.0, 1.0), unfinished]);
        assert!(result.last_row().replace(' ', "").starts_with("|delete|NOTFINISHED|–|–|–|–|"));
        assert!(result.summary().starts_with("- delete: not finished after 300s"));
        assert!(
            targets(&[result]).ends_with(
                "--- |\n| objectives: corten:10x10 | | all | NOT MET: a phase was not finished |\n"
            )
        );
    }

    #[test]
    fn the_worst_phase_but_the_restart_decides_an_objective() {
        let mut result = result("corten:10", vec![phase("idle", 1.0, 5.0), phase("restart", 1.0, 9000.0)]);
        assert_eq!(result.objectives(), "met");
        result.phases.push(phase("delete", 1.0, 1500.0));
        assert_eq!(result.objectives(), "NOT MET");
        assert!(result.summary().contains("p99 of a call ≤ 1 s: NOT MET, 1500 ms (it, in delete)"));
    }
}
