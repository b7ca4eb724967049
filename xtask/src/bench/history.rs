//! The CPU time per write of a whole cluster, with and without the history of objects.

use anyhow::Result;

use super::testbed::Testbed;
use super::{Report, number};
use crate::run::step;

/// Runs with and without alternate, so that both see the same drift of the machine. The medians are compared.
const ROUNDS: usize = 5;

/// The load generator's workload, its result's name, and the report's.
const MEASURES: [(&str, &str, &str); 6] = [
    ("writes", "create", "CPU time with history on, relative to off: ConfigMap (256 B) create"),
    ("writes", "put", "the same, PUT"),
    ("writes", "patch", "the same, merge patch"),
    ("writes", "delete", "the same, DELETE"),
    ("apply", "json", "the same, server-side apply of a 10 KiB Deployment"),
    ("apply", "flat", "the same, server-side apply of a 10 KiB ConfigMap"),
];

pub fn measure(bed: &mut Testbed, report: &mut Report) -> Result<()> {
    let (mut off, mut on) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        off.push(step("history off", || run(bed, "0"))?);
        on.push(step("history on", || run(bed, "24h"))?);
    }
    for (index, (_, _, measure)) in MEASURES.into_iter().enumerate() {
        let [off, on] = [&off, &on].map(|runs| {
            let mut micros: Vec<f64> = runs.iter().map(|run| run[index]).collect();
            micros.sort_by(f64::total_cmp);
            micros[micros.len() / 2]
        });
        report.add(measure, format!("{:.3} × ({on:.1} µs against {off:.1} µs)", on / off), "–");
    }
    // The cluster remembers its settings.
    bed.renew_with(&["--reset=history-retention,kube-controller-manager-arg"])?;
    bed.down()
}

/// The microseconds per write of each measure, in a new cluster. No controller reacts to the Deployments, so that
/// only the writes are measured.
fn run(bed: &Testbed, retention: &str) -> Result<Vec<f64>> {
    let controllers = "--kube-controller-manager-arg=controllers=*,-deployment";
    bed.renew_with(&["--history-retention", retention, controllers])?;
    let pid = bed.cluster_pid()?.to_string();
    let writes = bed.load(&["writes", "--pid", &pid, "--clients", "16"])?;
    let apply = bed.load(&["apply", "--pid", &pid, "--clients", "16", "--operations", "5000"])?;
    let micros = |(workload, name, _): &(&str, &str, &str)| {
        let result = if *workload == "writes" { &writes } else { &apply };
        number(&result[*name], "serverMicrosPerOperation")
    };
    MEASURES.iter().map(micros).collect()
}
