//! What the control plane uses. In a run's PID namespace, that is every process but xtask and the load generator.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::bench::nodes::isolation::pss_mib;
use crate::bench::testbed::{TICKS, cpu_seconds};
use crate::run::command;

pub struct Meter {
    generator: u32,
    data_directories: Vec<String>,
}

/// Totals since the start. They include processes that have exited, so they span a restart.
pub struct Reading {
    pub cpu_seconds: f64,
    pub generator_cpu_seconds: f64,
}

impl Meter {
    pub fn new(generator: u32, data_directories: Vec<String>) -> Meter {
        Meter { generator, data_directories }
    }

    /// With xtask and PID 1, which inherit the totals of the processes that they reap.
    fn processes(&self) -> Result<impl Iterator<Item = (u32, PathBuf)>> {
        let entries = std::fs::read_dir("/proc").context("listing /proc")?.flatten();
        let all = entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())));
        Ok(all.filter(|(pid, _)| *pid != self.generator))
    }

    pub fn read(&self) -> Result<Reading> {
        // A process may have exited since the listing.
        let stats =
            self.processes()?.filter_map(|(_, process)| std::fs::read_to_string(process.join("stat")).ok());
        let ticks: f64 = stats.map(|stat| ticks_with_children(&stat)).sum();
        Ok(Reading {
            cpu_seconds: ticks / TICKS - cpu_seconds(std::process::id())?,
            generator_cpu_seconds: cpu_seconds(self.generator)?,
        })
    }

    /// PSS.
    pub fn memory_mib(&self) -> Result<f64> {
        let others = self.processes()?.filter(|(pid, _)| ![1, std::process::id()].contains(pid));
        Ok(others.filter_map(|(_, process)| pss_mib(&process)).sum())
    }

    pub fn disk_mib(&self) -> Result<f64> {
        // It fails if a file is deleted meanwhile, and still prints the total.
        let output = command("du", &["-skxc"]).args(&self.data_directories).output().context("running du")?;
        let text = String::from_utf8_lossy(&output.stdout);
        let kib = text.lines().last().and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
        Ok(kib.with_context(|| format!("du printed {text:?}"))? / 1024.0)
    }
}

/// utime, stime, cutime and cstime, which are the 12th to 15th field after the name.
fn ticks_with_children(stat: &str) -> f64 {
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace();
    fields.skip(11).take(4).filter_map(|field| field.parse::<f64>().ok()).sum()
}
