//! `cargo xtask bench etcd`: compares Corten's etcd with upstream's, in turns on the same disk under the same
//! load.
//!
//! Each [`Measure`] runs several times for each server, always on an empty directory. The medians are
//! printed.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::number;
use super::testbed::{Process, machine, memory_mib, result};
use crate::run::{command, output, remove_directory, run as execute, step};

const USAGE: &str =
    "cargo xtask bench etcd [--etcd FILE] [--corten FILE] [--load FILE] [--runs N] [--no-build] [MEASURE…]";
/// How long a filled server gets to release memory.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// One benchmark.
struct Measure {
    name: &'static str,
    about: &'static str,
    /// In the order in which [`Measure::run`] returns them.
    figures: &'static [Figure],
    run: fn(&Bench, &Side) -> Result<Vec<f64>>,
}

struct Figure {
    about: &'static str,
    unit: &'static str,
}

const fn figure(about: &'static str, unit: &'static str) -> Figure {
    Figure { about, unit }
}

const RATE: &str = "/s";

const ALL: &[Measure] = &[
    Measure {
        name: "puts-1",
        about: "puts, 1 client",
        figures: &[
            figure("rate", RATE),
            figure("p50", "ms"),
            figure("p99", "ms"),
            figure("CPU time per put", "µs"),
        ],
        run: |bench, side| bench.puts(side, 1, 5_000),
    },
    Measure {
        name: "puts-64",
        about: "puts, 64 clients",
        figures: &[
            figure("rate", RATE),
            figure("p50", "ms"),
            figure("p99", "ms"),
            figure("CPU time per put", "µs"),
        ],
        run: |bench, side| bench.puts(side, 64, 40_000),
    },
    Measure {
        name: "puts-100",
        about: "puts, 100 clients",
        figures: PUT_FIGURES,
        run: |bench, side| bench.puts(side, 100, 40_000),
    },
    Measure {
        name: "puts-1000",
        about: "puts, 1,000 clients",
        figures: PUT_FIGURES,
        run: |bench, side| bench.puts(side, 1000, 60_000),
    },
    Measure {
        name: "members",
        about: "puts, three members on one machine, 100 clients",
        figures: &[
            figure("rate", RATE),
            figure("p50", "ms"),
            figure("p99", "ms"),
            figure("CPU time of all members per put", "µs"),
        ],
        run: Bench::members,
    },
    Measure {
        name: "reads",
        about: "linearizable reads, 64 clients",
        figures: &[
            figure("rate", RATE),
            figure("p50", "ms"),
            figure("p99", "ms"),
            figure("CPU time per read", "µs"),
        ],
        run: Bench::reads,
    },
    Measure {
        name: "watchers",
        about: "1,000 watchers, event to last watcher",
        figures: &[figure("p50", "ms"), figure("p99", "ms"), figure("CPU time per event and watcher", "µs")],
        run: Bench::watchers,
    },
    Measure {
        name: "keys",
        about: "1,000,000 keys of 1 KiB",
        figures: &[
            figure("resident", "MiB"),
            figure("of it anonymous", "MiB"),
            figure("start until a linearizable read", "s"),
            figure("resident after that", "MiB"),
        ],
        run: Bench::keys,
    },
    Measure {
        name: "disk",
        about: "10,000,000 overwrites of 10,000 keys of 1 KiB, compacted every 100,000",
        figures: &[
            figure("disk afterwards", "MiB"),
            figure("peak disk use, snapshots included", "MiB"),
            figure("longest wait of another client", "ms"),
            figure("p99 of its waits", "ms"),
            figure("rate", RATE),
        ],
        run: Bench::disk,
    },
    Measure {
        name: "log",
        about: "the log alone, 64 writers, no RPC",
        figures: &[figure("rate", RATE)],
        run: Bench::log,
    },
];

const PUT_FIGURES: &[Figure] =
    &[figure("rate", RATE), figure("p50", "ms"), figure("p99", "ms"), figure("CPU time per put", "µs")];

/// One of the two servers.
struct Side {
    program: PathBuf,
    /// Whether it is Corten, which needs the `etcd` subcommand.
    ours: bool,
}

struct Bench {
    /// The program `testkit`.
    load: PathBuf,
    directory: PathBuf,
}

pub fn run(words: &[String]) -> Result<()> {
    let mut bench = Bench {
        load: super::testbed::TESTKIT.into(),
        directory: std::env::temp_dir().join(format!("corten-bench-etcd-{}", std::process::id())),
    };
    let mut corten: PathBuf = "target/release/corten".into();
    let (mut upstream, mut runs, mut names, mut build) = (None, 3, Vec::new(), true);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().with_context(|| format!("{word} has no value\n{USAGE}"));
        match word.as_str() {
            "--etcd" => upstream = Some(PathBuf::from(value()?)),
            "--corten" => corten = value()?.into(),
            "--load" => bench.load = value()?.into(),
            "--runs" => runs = value()?.parse().context("--runs")?,
            "--no-build" => build = false,
            name if ALL.iter().any(|measure| measure.name == name) => names.push(name),
            name => {
                let known: Vec<_> = ALL.iter().map(|measure| measure.name).collect();
                bail!("unknown benchmark {name}; the benchmarks are {}\n{USAGE}", known.join(" "));
            }
        }
    }
    if build {
        let words = ["build", "--release", "-p", "corten", "-p", "testkit"];
        step("build (release)", || execute(&mut command("cargo", &words)))?;
    }
    let mut sides = vec![Side { program: corten, ours: true }];
    if let Some(program) = upstream {
        let result = output(&mut command(&program.to_string_lossy(), &["--version"]))?;
        println!("upstream: {}", result.lines().next().unwrap_or_default());
        sides.push(Side { program, ours: false });
    }
    println!("{}", machine()?);
    let mut rows = Vec::new();
    for measure in ALL.iter().filter(|measure| names.is_empty() || names.contains(&measure.name)) {
        let measured = bench.measure(measure, &sides, runs);
        let cleared = bench.clear();
        rows.extend(measured?);
        cleared?;
    }
    println!("\n| measure | Corten | etcd | ratio |\n| --- | --- | --- | --- |");
    rows.iter().for_each(|row| println!("{row}"));
    println!("\n{}", machine()?);
    Ok(())
}

/// Runs a sample of every etcd workload against a `corten` binary, for profile-guided optimization.
pub fn train(program: &Path) -> Result<()> {
    let directory = std::env::temp_dir().join(format!("corten-train-etcd-{}", std::process::id()));
    let bench = Bench { load: super::testbed::TESTKIT.into(), directory };
    let side = Side { program: program.to_owned(), ours: true };
    let work = |bench: &Bench| {
        for (name, run) in [
            ("puts", (|bench, side| bench.puts(side, 100, 20_000)) as fn(&Bench, &Side) -> Result<Vec<f64>>),
            ("puts of one client", |bench, side| bench.puts(side, 1, 10_000)),
            ("reads", Bench::reads),
            ("members", Bench::members),
            ("watchers", Bench::watchers),
        ] {
            bench.begin()?;
            step(&format!("etcd: {name}"), || run(bench, &side))?;
        }
        Ok(())
    };
    let trained = work(&bench);
    bench.clear().and(trained)
}

/// Formats a figure, with thousands separators.
fn text(value: f64, unit: &str) -> String {
    let digits = match value {
        value if value < 10.0 => 2,
        value if value < 100.0 => 1,
        _ => 0,
    };
    let plain = format!("{value:.digits$}");
    let (whole, rest) = plain.split_at(plain.find('.').unwrap_or(plain.len()));
    let mut grouped = String::new();
    for (at, digit) in whole.chars().enumerate() {
        if at > 0 && (whole.len() - at) % 3 == 0 {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    format!("{grouped}{rest} {unit}")
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

fn figures(got: &Value, names: &[(&str, f64)]) -> Result<Vec<f64>> {
    names.iter().map(|(name, unit)| Ok(number(got, name)? / unit)).collect()
}

const CALLS: &[(&str, f64)] =
    &[("perSecond", 1.0), ("p50Micros", 1e3), ("p99Micros", 1e3), ("serverMicrosPerOperation", 1.0)];

impl Bench {
    /// Runs one benchmark, and returns its rows.
    fn measure(&self, measure: &Measure, sides: &[Side], runs: usize) -> Result<Vec<String>> {
        let mut taken = vec![vec![Vec::new(); measure.figures.len()]; sides.len()];
        for _ in 0..runs.max(1) {
            for (side, taken) in sides.iter().zip(&mut taken) {
                self.begin()?;
                let who = if side.ours { "Corten" } else { "etcd" };
                let got = step(&format!("{}: {who}", measure.about), || (measure.run)(self, side))?;
                let texts: Vec<_> =
                    measure.figures.iter().zip(&got).map(|(f, got)| text(*got, f.unit)).collect();
                println!("    {}", texts.join(", "));
                taken.iter_mut().zip(got).for_each(|(taken, got)| taken.push(got));
            }
        }
        let rows = measure.figures.iter().enumerate().map(|(at, Figure { about, unit })| {
            let of = |side: usize| {
                let values = taken.get(side).and_then(|taken| taken.get(at));
                values.filter(|values| !values.is_empty()).cloned().map(median)
            };
            let show = |value: Option<f64>| value.map_or("–".into(), |value| text(value, unit));
            let ratio = of(0).zip(of(1)).map(|(ours, theirs)| ours / theirs);
            format!(
                "| {}: {about} | {} | {} | {} |",
                measure.about,
                show(of(0)),
                show(of(1)),
                ratio.map_or("–".into(), |ratio| format!("{ratio:.2} ×"))
            )
        });
        Ok(rows.collect())
    }

    /// Creates an empty directory.
    fn begin(&self) -> Result<()> {
        self.clear()?;
        std::fs::create_dir_all(&self.directory)
            .with_context(|| format!("making {}", self.directory.display()))
    }

    fn clear(&self) -> Result<()> {
        remove_directory(&self.directory)
    }

    /// Runs the load generator against these members.
    fn load(&self, members: &[Member], args: &[&str]) -> Result<Value> {
        let mut load = Command::new(&self.load);
        load.arg("keys");
        members.iter().for_each(|member| {
            load.args(["--server", &member.address.to_string()]);
        });
        result(load.args(args))
    }

    /// Runs clients against members that start empty.
    fn calls(&self, members: Vec<Member>, what: &str, clients: usize, operations: usize) -> Result<Vec<f64>> {
        let (clients, operations) = (clients.to_string(), operations.to_string());
        let pids: Vec<_> = members.iter().map(|member| member.process.pid()).collect();
        let mut args = vec![what, "--clients", &clients, "--operations", &operations];
        args.extend(pids.iter().flat_map(|pid| ["--pid", pid]));
        let got = self.load(&members, &args)?;
        members.into_iter().try_for_each(|member| member.process.stop())?;
        figures(&got, CALLS)
    }

    fn puts(&self, side: &Side, clients: usize, operations: usize) -> Result<Vec<f64>> {
        self.calls(self.start(side, 1)?, "put", clients, operations)
    }

    fn members(&self, side: &Side) -> Result<Vec<f64>> {
        self.calls(self.start(side, 3)?, "put", 100, 30_000)
    }

    fn reads(&self, side: &Side) -> Result<Vec<f64>> {
        self.calls(self.start(side, 1)?, "get", 64, 60_000)
    }

    fn watchers(&self, side: &Side) -> Result<Vec<f64>> {
        let members = self.start(side, 1)?;
        let pids: Vec<_> = members.iter().map(|member| member.process.pid()).collect();
        let got = self.load(&members, &["watch", "--pid", &pids.concat()])?;
        members.into_iter().try_for_each(|member| member.process.stop())?;
        figures(&got, &[("lastP50Micros", 1e3), ("lastP99Micros", 1e3), ("serverMicrosPerDelivery", 1.0)])
    }

    fn keys(&self, side: &Side) -> Result<Vec<f64>> {
        let memory = |members: &[Member]| match members {
            [one] => memory_mib(one.process.id()),
            _ => bail!("there is more than one member"),
        };
        let members = self.start(side, 1)?;
        self.load(&members, &["fill"])?;
        std::thread::sleep(SETTLE_TIME);
        let (resident, anonymous) = memory(&members)?;
        members.into_iter().try_for_each(|member| member.process.stop())?;
        let begin = Instant::now();
        let members = self.start(side, 1)?;
        let started = begin.elapsed().as_secs_f64();
        std::thread::sleep(SETTLE_TIME);
        let (again, _) = memory(&members)?;
        members.into_iter().try_for_each(|member| member.process.stop())?;
        Ok(vec![resident, anonymous, started, again])
    }

    fn disk(&self, side: &Side) -> Result<Vec<f64>> {
        let members = self.start(side, 1)?;
        let data = self.data(0);
        let got = self.load(&members, &["overwrite", "--data", &data.to_string_lossy()])?;
        members.into_iter().try_for_each(|member| member.process.stop())?;
        figures(
            &got,
            &[
                ("diskAfterMib", 1.0),
                ("diskMostMib", 1.0),
                ("waitedLongestMicros", 1e3),
                ("waitedP99Micros", 1e3),
                ("perSecond", 1.0),
            ],
        )
    }

    fn log(&self, side: &Side) -> Result<Vec<f64>> {
        if !side.ours {
            return Ok(vec![]);
        }
        let directory = self.directory.to_string_lossy();
        figures(&self.load(&[], &["log", "--directory", &directory])?, &[("perSecond", 1.0)])
    }

    fn data(&self, member: usize) -> PathBuf {
        self.directory.join(format!("data-{member}"))
    }

    /// Starts the members, and waits until each responds.
    fn start(&self, side: &Side, count: usize) -> Result<Vec<Member>> {
        let ports = free_ports(2 * count)?;
        let (clients, peers) = ports.split_at(count);
        let url = |address: &SocketAddr| format!("http://{address}");
        let cluster: Vec<_> =
            peers.iter().enumerate().map(|(at, peer)| format!("m{at}={}", url(peer))).collect();
        let mut members = Vec::new();
        for (at, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let mut program = Command::new(&side.program);
            if side.ours {
                program.arg("etcd");
            }
            let (client_url, peer_url) = (url(client), url(peer));
            for (flag, value) in [
                ("--name", format!("m{at}")),
                ("--data-dir", self.data(at).to_string_lossy().into_owned()),
                ("--listen-client-urls", client_url.clone()),
                ("--advertise-client-urls", client_url),
                ("--listen-peer-urls", peer_url.clone()),
                ("--initial-advertise-peer-urls", peer_url),
                ("--initial-cluster", cluster.join(",")),
                ("--quota-backend-bytes", (8u64 << 30).to_string()),
                ("--log-level", "error".into()),
            ] {
                program.arg(flag).arg(value);
            }
            let log = log_file(&self.directory.join(format!("log-{at}")))?;
            let child = program.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
            let process =
                Process::new(child.with_context(|| format!("starting {}", side.program.display()))?);
            members.push(Member { process, address: *client });
        }
        for member in &members {
            let mut load = Command::new(&self.load);
            result(load.args(["keys", "--server", &member.address.to_string(), "ready"]))?;
        }
        Ok(members)
    }
}

fn log_file(path: &Path) -> Result<std::fs::File> {
    let mut options = std::fs::OpenOptions::new();
    options.create(true).append(true).open(path).with_context(|| format!("opening {}", path.display()))
}

fn free_ports(count: usize) -> Result<Vec<SocketAddr>> {
    // Bind all at once, so that the ports differ.
    let bound = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").context("finding a free port"));
    let bound = bound.collect::<Result<Vec<_>>>()?;
    bound.iter().map(|listener| Ok(listener.local_addr()?)).collect()
}

struct Member {
    process: Process,
    address: SocketAddr,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_readable() {
        for (value, expect) in
            [(0.123, "0.12 s"), (12.34, "12.3 s"), (999.6, "1,000 s"), (1_234_567.0, "1,234,567 s")]
        {
            assert_eq!(text(value, "s"), expect);
        }
    }
}
