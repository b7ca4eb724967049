//! `cargo xtask swap`: a control plane of upstream's, unmodified and with its default settings, in which one part is
//! Corten's, while a script keeps it busy; the same script with upstream's alone; and what differs at the end. The nodes
//! are the test kit's hollow ones. `--part data` is about what lies in etcd, and has one side only.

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
use side::{Make, Side};

/// What is under test.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The API server with its embedded store.
    Server,
    /// The controller manager and the scheduler.
    Components,
    /// One of the two, beside upstream's other.
    Manager,
    Scheduler,
    /// `corten etcd`, under upstream's API server.
    Store,
    /// What one make's API server and etcd have written, in the hands of the other's.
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

    /// Whether this component is Corten's on a side at the beginning.
    fn is_ours(self, make: Make, component: &str) -> bool {
        let controls = ["kube-controller-manager", "kube-scheduler"].contains(&component);
        match self {
            Part::Server => make == Make::Corten && component == "kube-apiserver",
            Part::Components => make == Make::Corten && controls,
            Part::Manager => make == Make::Corten && component == "kube-controller-manager",
            Part::Scheduler => make == Make::Corten && component == "kube-scheduler",
            // The others only keep the store busy, and are the same on both sides.
            Part::Store => controls || make == Make::Corten && component == "etcd",
            Part::Data => controls,
        }
    }

    /// Whether the API server of a side needs no etcd.
    fn embedded(self, make: Make) -> bool {
        self == Part::Server && make == Make::Corten
    }

    /// Flags of the API server that are not kubeadm's: so that what takes long by default happens within the script.
    fn flags(self) -> &'static [&'static str] {
        match self {
            Part::Store => &["--event-ttl=30s", "--etcd-compaction-interval=1m"],
            _ => &[],
        }
    }
}

/// What a run was asked for.
#[derive(Clone)]
pub struct Options {
    /// Where kube-apiserver of upstream lies, and but for the last two parts kube-controller-manager and kube-scheduler.
    upstream: PathBuf,
    etcd: PathBuf,
    corten: PathBuf,
    kubectl: PathBuf,
    hollow: PathBuf,
    /// As kubeadm has them; a build with more of them may need some left out.
    controllers: String,
    out: PathBuf,
    part: Part,
    /// Of each etcd.
    members: usize,
    length: Duration,
    sides: Vec<Make>,
}

const USAGE: &str = "cargo xtask swap --upstream D --etcd FILE [--corten FILE] [--kubectl FILE] [--hollow FILE] \
                     [--controllers LIST] [--out D] [--part server|components|manager|scheduler|store|data] \
                     [--members 1|3] [--minutes N] [--only corten|upstream|compare]";

fn options(words: &[String]) -> Result<Options> {
    let mut options = Options {
        upstream: PathBuf::new(),
        etcd: PathBuf::new(),
        corten: root().join("target/release/corten"),
        kubectl: "kubectl".into(),
        hollow: root().join("target/debug/hollow"),
        controllers: "*,bootstrapsigner,tokencleaner".to_owned(),
        out: PathBuf::new(),
        part: Part::Server,
        members: 1,
        length: Duration::from_secs(3600),
        sides: vec![Make::Corten, Make::Upstream],
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let value = words.next().with_context(|| format!("{word} has no value\n{USAGE}"))?;
        match word.as_str() {
            "--upstream" => options.upstream = value.into(),
            "--etcd" => options.etcd = value.into(),
            "--corten" => options.corten = value.into(),
            "--kubectl" => options.kubectl = value.into(),
            "--hollow" => options.hollow = value.into(),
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
                    "corten" => vec![Make::Corten],
                    "upstream" => vec![Make::Upstream],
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

/// Runs the sides at the same time, so that what else the machine does weighs on both, and compares them. Each
/// leaves its logs, its last state and its figures in a directory of its own.
pub fn run(words: &[String]) -> Result<()> {
    let options = options(words)?;
    if !options.sides.is_empty() && !options.hollow.exists() {
        step("build", || execute(&mut command("cargo", &["build", "-p", "testkit", "--bin", "hollow"])))?;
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

/// One side from its first certificate to its last state.
fn whole(make: Make, options: &Options) -> Result<()> {
    let mut side = Side::start(make, options)?;
    let done = match options.part {
        Part::Store => store::run(&mut side),
        _ => script::run(&mut side, options.length),
    };
    let kept = side.keep();
    side.stop();
    done.and(kept)
}
