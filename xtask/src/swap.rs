//! `cargo xtask swap`: replaces one part of upstream's control plane (unmodified, with default settings) with
//! Corten's, and runs a scripted workload. It runs the same script on a purely upstream control plane, and
//! reports the differences between these two sides. The nodes are the test kit's hollow nodes. `--part data`
//! tests the data in etcd, and has only one side.

mod compare;
mod data;
mod objects;
mod pki;
mod script;
mod side;
mod snapshots;
mod store;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::run::{command, root, run as execute, step};
use side::{Implementation, Side};

/// The part under test.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The API server with its embedded store.
    Server,
    /// The controller manager and the scheduler.
    Components,
    /// The controller manager alone, with upstream's scheduler. `Scheduler` is the reverse.
    Manager,
    Scheduler,
    /// `corten etcd`, under upstream's API server.
    Store,
    /// Data written by one implementation's API server and etcd, and read by the other's.
    Data,
}

impl Part {
    fn name(self) -> &'static str {
        match self {
            Part::Server => "server",
            Part::Components => "components",
            Part::Manager => "manager",
            Part::Scheduler => "scheduler",
            Part::Store => "store",
            Part::Data => "data",
        }
    }

    /// Whether a side starts with Corten's version of this component.
    fn is_ours(self, make: Implementation, component: &str) -> bool {
        let controls = ["kube-controller-manager", "kube-scheduler"].contains(&component);
        match self {
            Part::Server => make == Implementation::Corten && component == "kube-apiserver",
            Part::Components => make == Implementation::Corten && controls,
            Part::Manager => make == Implementation::Corten && component == "kube-controller-manager",
            Part::Scheduler => make == Implementation::Corten && component == "kube-scheduler",
            // The others only keep the store busy, and are the same on both sides.
            Part::Store => controls || make == Implementation::Corten && component == "etcd",
            Part::Data => controls,
        }
    }

    /// Whether the API server of a side needs no etcd.
    fn embedded(self, make: Implementation) -> bool {
        self == Part::Server && make == Implementation::Corten
    }

    /// API server flags beyond kubeadm's, so that slow periodic work happens during the script.
    fn flags(self) -> &'static [&'static str] {
        match self {
            Part::Store => &["--event-ttl=30s", "--etcd-compaction-interval=1m"],
            _ => &[],
        }
    }
}

/// The command-line options.
#[derive(Clone)]
pub struct Options {
    /// The directory with upstream's kube-apiserver and, except for `store` and `data`, its
    /// kube-controller-manager and kube-scheduler.
    upstream: PathBuf,
    etcd: PathBuf,
    corten: PathBuf,
    kubectl: PathBuf,
    testkit: PathBuf,
    /// Defaults to kubeadm's list. A build with more controllers may need some disabled.
    controllers: String,
    out: PathBuf,
    part: Part,
    /// The number of members of each etcd cluster.
    members: usize,
    length: Duration,
    sides: Vec<Implementation>,
}

const USAGE: &str = "cargo xtask swap --upstream D --etcd FILE [--corten FILE] [--kubectl FILE] [--testkit FILE] \
                     [--controllers LIST] [--out D] [--part server|components|manager|scheduler|store|data] \
                     [--members 1|3] [--minutes N] [--only corten|upstream|compare]";

fn options(words: &[String]) -> Result<Options> {
    let mut options = Options {
        upstream: PathBuf::new(),
        etcd: PathBuf::new(),
        corten: root().join("target/release/corten"),
        kubectl: "kubectl".into(),
        testkit: root().join("target/debug/testkit"),
        controllers: "*,bootstrapsigner,tokencleaner".to_owned(),
        out: PathBuf::new(),
        part: Part::Server,
        members: 1,
        length: Duration::from_secs(3600),
        sides: vec![Implementation::Corten, Implementation::Upstream],
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let value = words.next().with_context(|| format!("{word} has no value\n{USAGE}"))?;
        match word.as_str() {
            "--upstream" => options.upstream = value.into(),
            "--etcd" => options.etcd = value.into(),
            "--corten" => options.corten = value.into(),
            "--kubectl" => options.kubectl = value.into(),
            "--testkit" => options.testkit = value.into(),
            "--controllers" => options.controllers.clone_from(value),
            "--out" => options.out = value.into(),
            "--part" => {
                let parts =
                    [Part::Server, Part::Components, Part::Manager, Part::Scheduler, Part::Store, Part::Data];
                options.part = parts.into_iter().find(|part| part.name() == value).context(USAGE)?;
            }
            "--members" => {
                options.members = value.parse().ok().filter(|count| [1, 3].contains(count)).context(USAGE)?;
            }
            "--minutes" => options.length = Duration::from_secs(60 * value.parse::<u64>()?),
            "--only" => {
                options.sides = match value.as_str() {
                    "corten" => vec![Implementation::Corten],
                    "upstream" => vec![Implementation::Upstream],
                    "compare" => Vec::new(),
                    _ => bail!("{USAGE}"),
                }
            }
            _ => bail!("{USAGE}"),
        }
    }
    if options.out.as_os_str().is_empty() {
        options.out = root().join("target/swap").join(options.part.name());
    }
    if !options.sides.is_empty()
        && (options.upstream.as_os_str().is_empty() || options.etcd.as_os_str().is_empty())
    {
        bail!("{USAGE}");
    }
    Ok(options)
}

/// Runs the sides concurrently, so that other load on the machine affects both, and compares them. Each
/// writes its logs, final state and figures to its own directory.
pub fn run(words: &[String]) -> Result<()> {
    let options = options(words)?;
    if !options.sides.is_empty() && !options.testkit.exists() {
        step("build", || execute(&mut command("cargo", &["build", "-p", "testkit"])))?;
    }
    if options.part == Part::Data {
        return data::run(&options);
    }
    std::thread::scope(|scope| {
        let sides: Vec<_> = options
            .sides
            .iter()
            .map(|make| {
                let options = &options;
                scope.spawn(move || {
                    whole(*make, options).with_context(|| format!("on the side of {}", make.name()))
                })
            })
            .collect();
        sides.into_iter().try_for_each(|side| match side.join() {
            Ok(done) => done,
            Err(_) => bail!("a side has panicked"),
        })
    })?;
    let report = compare::report(&options.out)?;
    let path = options.out.join("report.md");
    std::fs::write(&path, &report).with_context(|| format!("writing {}", path.display()))?;
    println!("{report}\nwritten: {}", path.display());
    Ok(())
}

/// Runs one side, from creating its certificates to saving its final state.
fn whole(make: Implementation, options: &Options) -> Result<()> {
    let mut side = Side::start(make, options)?;
    let done = match options.part {
        Part::Store => store::run(&mut side),
        _ => script::run(&mut side, options.length),
    };
    let kept = side.save_results();
    side.stop();
    done.and(kept)
}
