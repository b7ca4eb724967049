//! A day in the life of simulated nodes, by a given clock.

use std::sync::Arc;
use std::time::Duration;

use etcd::disk::{Disk, Faults, SimDisk};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::format::{Block, Decoder, Encoder, HeaderError, header};
use crate::point::*;
use crate::*;

const START: i64 = 1_700_006_400;
const DAY: i64 = 86_400;
const MAX_BYTES: usize = 16 << 20;
const ORIGIN: Origin = Origin { cluster_id: 7, revision: 100 };

fn key(kind: Kind, name: &str) -> Key {
    Key::new(kind, if kind.is_namespaced() { "shop" } else { "" }, name, 1)
}

fn time(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).unwrap().to_string()
}

fn pod(name: &str, restarts: i64) -> PodFacts {
    PodFacts {
        key: key(Kind::Pod, name),
        uids: vec![name.into()],
        node: "a".into(),
        is_running: true,
        sums: vec![key(Kind::Namespace, "shop"), key(Kind::Deployment, "web")],
        containers: vec![ContainerFacts {
            name: "app".into(),
            restarts,
            memory_limit_bytes: 100 << 20,
            is_waiting: false,
        }],
    }
}

/// One node, whose kubelet is asked each minute.
struct Cluster {
    sampler: Sampler,
    recording: Recording,
    minute: i64,
    /// How far the node's clock is ahead.
    skew: i64,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster { sampler: Sampler::default(), recording: Recording::new(DAY, MAX_BYTES), minute: 0, skew: 0 }
    }

    fn now(&self) -> i64 {
        START + self.minute * 60
    }

    /// A pod's entry in the next summary. Its container started at the second `started`.
    fn entry(&self, name: &str, started: i64, cpu_seconds: u64, mebibytes: u64) -> Value {
        let cpu = json!({"time": time(self.now() + 60 + self.skew), "usageCoreNanoSeconds": cpu_seconds * 1_000_000_000});
        let memory = json!({"workingSetBytes": mebibytes << 20, "rssBytes": mebibytes << 20});
        let container =
            json!({"name": "app", "startTime": time(START + started), "cpu": cpu, "memory": memory});
        json!({"podRef": {"uid": name}, "containers": [container]})
    }

    /// Without a summary, the node does not respond.
    fn pass_minute(&mut self, pods: &[PodFacts], summary: Option<Value>) {
        self.minute += 1;
        let (mut round, pods) = (Round::new(self.now(), 60), Vec::from_iter(pods));
        if let Some(mut summary) = summary {
            let cpu = json!({"time": time(self.now() + self.skew), "usageCoreNanoSeconds": self.minute * 120_000_000_000});
            summary["node"] =
                json!({"startTime": time(self.minute), "cpu": cpu, "memory": {"workingSetBytes": 1 << 30}});
            let summary = Summary::parse(summary.to_string().as_bytes()).unwrap();
            let (at, find) = (Duration::from_secs(self.minute as u64 * 60), |kind, _: &str, name: &str| {
                Some(key(kind, name))
            });
            self.sampler.add_node(&mut round, (&key(Kind::Node, "a"), &pods), (&summary, at), find);
        } else {
            round.miss_node(&pods);
        }
        self.recording.add(round.start(), round.into_points());
    }

    /// A value for each minute, and `-` for a gap.
    fn line(&self, kind: Kind, name: &str, line: &str) -> String {
        let mut chart =
            Chart::new(Grid { start: START, step: 60, count: self.minute as usize }, kind.shape());
        let total = self.recording.get(&Key::total(kind.shape())).filter(|_| kind != Kind::Pod);
        self.recording.of_object(&key(kind, name)).for_each(|series| chart.add(series, total));
        let text = |value: &Option<f64>| value.map_or("-".to_owned(), |value| value.to_string());
        Vec::from_iter(chart.lines().0[line].iter().map(text)).join(" ")
    }
}

#[test]
fn cpu_survives_restarts_silent_nodes_and_jumps_of_their_clocks() {
    let mut cluster = Cluster::new();
    // When the container started, its CPU seconds and restarts, and the node's skew.
    let minutes = [
        Some((-999, 500, 4, 0)),
        Some((-999, 530, 4, 0)),
        Some((150, 6, 5, 0)),
        Some((200, 12, 6, 0)),
        None,
        Some((200, 100, 6, 0)),
        Some((200, 115, 6, 3600)),
        Some((200, 175, 6, 0)),
    ];
    for minute in minutes {
        let (started, cpu, restarts, skew) = minute.unwrap_or_default();
        cluster.skew = skew;
        let summary = minute.map(|_| json!({"pods": [cluster.entry("p", started, cpu, 10)]}));
        cluster.pass_minute(&[pod("p", restarts)], summary);
    }
    for (kind, name) in [(Kind::Pod, "p"), (Kind::Deployment, "web"), (Kind::Namespace, "shop")] {
        assert_eq!(cluster.line(kind, name, "cpuCores"), "- 0.5 0.1 0.2 - - 0.25 1", "{name}");
        assert_eq!(cluster.line(kind, name, "restarts"), "- 0 1 1 - - 0 0", "{name}");
    }
    assert_eq!(cluster.line(Kind::Node, "a", "cpuCores"), "- 2 2 2 - - 2 2");
}

#[test]
fn restarts_count_while_no_container_runs_and_after_a_gap() {
    let mut cluster = Cluster::new();
    for (restarts, responds) in [(0, true), (2, true), (3, false), (3, true), (4, true)] {
        cluster.pass_minute(&[pod("p", restarts)], responds.then(|| json!({"pods": null})));
    }
    assert_eq!(cluster.line(Kind::Pod, "p", "restarts"), "- 2 - - 2");
    assert_eq!(cluster.line(Kind::Node, "a", "restarts"), "- 2 - - 2");
}

#[test]
fn a_workload_keeps_the_figures_of_replaced_pods_and_is_zero_without_any() {
    let mut cluster = Cluster::new();
    for names in [&["old"][..], &["old"], &["old", "new"], &["new"], &[]] {
        let entry = |name: &&str| cluster.entry(name, if *name == "old" { -999 } else { 130 }, 1, 1);
        // A node cannot add to a pod that the API does not have there.
        let summary = json!({"pods": Vec::from_iter(names.iter().chain(&["other"]).map(entry))});
        cluster.pass_minute(&Vec::from_iter(names.iter().map(|name| pod(name, 0))), Some(summary));
    }
    cluster.recording.retain(|key| key.kind != Kind::Pod);
    assert_eq!(cluster.line(Kind::Deployment, "web", "memoryBytes"), "- 1048576 2097152 1048576 0");
    assert_eq!(cluster.recording.of_object(&Key { created: 2, ..key(Kind::Deployment, "web") }).count(), 0);
}

#[test]
fn a_sum_says_when_a_node_is_missing_from_it() {
    let (mut cluster, mut round) = (Cluster::new(), Round::new(START + 120, 60));
    cluster.pass_minute(&[pod("p", 0)], Some(json!({"pods": [cluster.entry("p", -999, 0, 1)]})));
    let summary =
        Summary::parse(json!({"pods": [cluster.entry("p", -999, 6, 1)]}).to_string().as_bytes()).unwrap();
    let response = (&summary, Duration::from_secs(120));
    cluster.sampler.add_node(&mut round, (&key(Kind::Node, "a"), &[&pod("p", 0)]), response, |_, _, _| None);
    round.miss_node(&[&pod("elsewhere", 0)]);
    cluster.recording.add(round.start(), round.into_points());
    cluster.minute += 1;
    assert_eq!(cluster.line(Kind::Deployment, "web", "cpuCores"), "- 0.1");
    assert_eq!(cluster.line(Kind::Deployment, "web", "partial"), "- 1");
    assert_eq!(cluster.line(Kind::Pod, "p", "partial"), "- 0");
}

#[test]
fn requests_are_counted_across_restarts_of_the_traffic_process() {
    let metrics = |counts: Option<(i64, i64)>| {
        let Some((fast, failed)) = counts else { return String::new() };
        let (mut text, of) =
            ("corten_ingress_connections 0\n".to_owned(), r#"kind="Ingress",name="i",namespace="shop""#);
        if fast + failed > 0 {
            text += &format!("corten_ingress_requests_total{{{of},status=\"200\"}} {fast}\n");
            text += &format!("corten_ingress_requests_total{{{of},status=\"503\"}} {failed}\n");
            for bound in DURATIONS {
                let (count, bound) = (
                    if bound < 1.0 { fast } else { fast + failed },
                    bound.to_string().replace("inf", "+Inf"),
                );
                text += &format!(
                    "corten_ingress_request_duration_seconds_bucket{{{of},le=\"{bound}\"}} {count}\n"
                );
            }
        }
        text
    };
    let mut cluster = Cluster::new();
    let minutes = [(0, 0), (60, 0), (120, 60), (120, 60), (30, 0), (0, 0)].map(Some);
    for counts in minutes.into_iter().chain([None, Some((600, 0)), Some((660, 0))]) {
        cluster.pass_minute(&[], Some(json!({"ingressMetrics": metrics(counts)})));
    }
    assert_eq!(cluster.line(Kind::Ingress, "i", "requestsPerSecond"), "- 1 2 0 0.5 0 - - 1");
    assert_eq!(cluster.line(Kind::Ingress, "i", "serverErrorsPerSecond"), "- 0 1 0 0 0 - - 0");
    assert_eq!(cluster.line(Kind::Ingress, "i", "p95Seconds"), "- 0.0048 0.95 - 0.0048 - - - 0.0048");
}

#[test]
fn a_shared_claim_counts_once_and_is_a_trend_only_while_it_fills() {
    for (growth, is_trend) in [(0, false), (1 << 20, false), (100 << 20, true)] {
        let mut cluster = Cluster::new();
        for minute in 0..30_u64 {
            let volume = json!({"pvcRef": {"name": "data"}, "usedBytes": 1024, "sharesDisk": true,
                "capacityBytes": 10_u64 << 30, "availableBytes": (5 << 30) - minute * growth});
            let pods = ["p", "q"].map(|uid| json!({"podRef": {"uid": uid}, "volume": [volume]}));
            cluster.pass_minute(&[pod("p", 0), pod("q", 0)], Some(json!({"pods": pods})));
        }
        assert!(cluster.line(Kind::Claim, "data", "usedBytes").starts_with("1024 1024 "));
        let claim = key(Kind::Claim, "data");
        let trend =
            Trend::of(&claim, cluster.recording.get(&claim).unwrap(), Grid::until(cluster.now(), DAY));
        assert_eq!(trend.is_some_and(|it| it.limit_bytes == 10 << 30 && it.disk != 0), is_trend, "{growth}");
    }
}

fn minute_point(minute: i64, fields: &[(usize, i64)]) -> Point {
    Point { time: START + minute * 60, span: 60, values: values(fields) }
}

#[test]
fn coarse_points_keep_peaks_means_and_counts() {
    let (mut recording, node) = (Recording::new(DAY, MAX_BYTES), key(Kind::Node, "a"));
    for minute in 0..1500 {
        let is_peak = i64::from(minute == 102);
        let point = minute_point(
            minute,
            &[(CPU, is_peak * 50_000), (MEMORY, 1 + is_peak * 999), (RESTARTS, is_peak)],
        );
        recording.add(point.time, [(node.clone(), point)]);
    }
    recording.thin(recording.end());
    let series = recording.get(&node).unwrap();
    assert_eq!(series.points().count(), 18 * 12 + 6 * 60);
    let mut chart = Chart::new(Grid { start: START + 99 * 60, step: 120, count: 4 }, Shape::Compute);
    chart.add(series, None);
    let lines = chart.lines().0;
    assert_eq!(lines["memoryBytes"], [1000.0, 1000.0, 1000.0, 1.0].map(|kib| Some(kib * 1024.0)));
    assert_eq!(lines["cpuCores"], [0.5, 1.0, 1.0, 0.0].map(Some));
    assert_eq!(lines["restarts"], [0.0, 0.0, 1.0, 0.0].map(Some));
}

/// A server that records and saves as the API server does. Each pod has its own Deployment, and all figures vary.
struct Server {
    recording: Recording,
    files: Files,
    disk: Arc<SimDisk>,
    minute: i64,
    random: u64,
}

impl Server {
    fn start(disk: &Arc<SimDisk>, origin: Origin, max_bytes: usize, minute: i64) -> Server {
        let mut recording = Recording::new(DAY, max_bytes);
        let files = Files::load(disk.clone(), origin, &mut recording, |_| true).unwrap();
        Server { recording, files, disk: disk.clone(), minute, random: 1 }
    }

    /// Each minute has another Job with its pod. Returns the number of saves that failed.
    fn run(&mut self, minutes: i64, pods: usize) -> usize {
        let name = |number| format!("application-{number}-5d8f7c9b6d-x7k2p");
        let kinds = [Kind::Pod, Kind::ReplicaSet, Kind::Deployment];
        let keys = Vec::from_iter((0..pods).flat_map(|number| kinds.map(|kind| key(kind, &name(number)))));
        let mut failures = 0;
        for minute in self.minute..self.minute + minutes {
            let jobs =
                [Kind::Job, Kind::Pod].map(|kind| Key { created: 2, ..key(kind, &format!("job-{minute}")) });
            let points = Vec::from_iter(
                keys.iter().cloned().chain(jobs).chain([key(Kind::CronJob, "c")]).map(|key| {
                    self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    let noise = |shift: u32, range: i64| (self.random >> shift).cast_signed() % range;
                    let memory =
                        [(MEMORY, 200_000 + noise(30, 20_000)), (UNRECLAIMABLE, 150_000 + noise(40, 20_000))];
                    (
                        key,
                        minute_point(
                            minute,
                            &[(CPU, noise(20, 5000)), memory[0], memory[1], (MEMORY_LIMIT, 1 << 19)],
                        ),
                    )
                }),
            );
            self.files.note_round(START + minute * 60);
            self.recording.add(START + minute * 60, points);
            if self.recording.end() % (2 * self.recording.step()) == 0 {
                self.recording.retain(|key| key.created == 1);
                failures += usize::from(self.save().is_err());
                self.recording.thin(self.recording.end());
            }
        }
        self.minute += minutes;
        failures
    }

    fn save(&mut self) -> std::io::Result<()> {
        self.files.append(&self.files.unsaved(&self.recording, ORIGIN.revision), self.recording.end())
    }

    /// Of the CronJob.
    fn minutes(&self) -> i64 {
        let series = self.recording.get(&key(Kind::CronJob, "c"));
        series.iter().flat_map(|series| series.points()).map(|point| point.span / 60).sum()
    }

    fn disk_bytes(&self) -> u64 {
        self.disk.list().unwrap().iter().map(|name| self.disk.open(name).unwrap().size().unwrap()).sum()
    }
}

#[test]
fn a_day_is_small_and_survives_a_restart() {
    check_a_day(2);
}

/// docs/dev/internals.md has the figures that this prints.
#[test]
fn a_day_of_a_hundred_pods() {
    if prerequisites::is_full_run() {
        check_a_day(100);
    }
}

fn check_a_day(pods: usize) {
    let disk = Arc::new(SimDisk::new());
    let mut server = Server::start(&disk, ORIGIN, MAX_BYTES, 0);
    server.run(1440, pods);
    let (memory, written) = (server.recording.bytes(), server.disk_bytes());
    println!("{memory} bytes of memory, {written} bytes written, {} operations", disk.operations());
    assert!(memory < pods * 20_000 && written < pods as u64 * 22_000, "{memory} {written}");

    let restarted = Server::start(&disk, ORIGIN, MAX_BYTES, 1440);
    let day = |server: &Server| {
        let mut chart = Chart::new(Grid::until(START + DAY, DAY), Shape::Compute);
        chart.add(server.recording.get(&key(Kind::CronJob, "c")).unwrap(), None);
        chart.lines().0.remove("memoryBytes")
    };
    assert_eq!((restarted.minutes(), day(&restarted)), (1440, day(&server)));
}

#[test]
fn old_figures_and_files_expire() {
    let mut server = Server::start(&Arc::new(SimDisk::new()), ORIGIN, MAX_BYTES, 0);
    server.run(2 * 1440, 0);
    assert_eq!((server.minutes(), server.disk.list().unwrap().len()), (1440, 8));
}

#[test]
fn at_the_limit_points_get_coarser_and_then_pods_are_left_out() {
    for (pods, has_all_pods) in [(2, true), (15, false)] {
        let mut server = Server::start(&Arc::new(SimDisk::new()), ORIGIN, 24 << 10, 0);
        for _ in 0..1440 / 20 {
            server.run(20, pods);
            assert!(server.recording.bytes() <= 24 << 10);
        }
        let count = |kind| {
            server.recording.after(None).filter(|(key, _)| key.kind == kind && key.created == 1).count()
        };
        assert_eq!((count(Kind::Deployment), count(Kind::Pod) == pods), (pods, has_all_pods));
        assert!(server.recording.step() > 300 && server.minutes() == 1440, "{pods}");
    }
}

#[test]
fn a_clock_that_is_set_back_drops_only_the_future() {
    let disk = Arc::new(SimDisk::new());
    let mut server = Server::start(&disk, ORIGIN, MAX_BYTES, 0);
    server.run(60, 0);
    server.minute = 600;
    server.run(200, 0);
    server.minute = 60;
    server.run(20, 0);
    let restarted = Server::start(&disk, ORIGIN, MAX_BYTES, 80);
    assert_eq!((server.minutes(), restarted.minutes(), restarted.recording.end()), (80, 80, START + 80 * 60));
}

#[test]
fn damage_and_a_full_disk_cost_only_figures() {
    let disk = Arc::new(SimDisk::new());
    let mut server = Server::start(&disk, ORIGIN, MAX_BYTES, 0);
    server.run(360, 1);
    disk.set_faults(Faults { capacity: Some(server.disk_bytes()), ..Faults::default() });
    assert_eq!(server.run(60, 1), 6);
    disk.set_faults(Faults::default());
    assert_eq!(server.run(10, 1), 0);
    let names = disk.list().unwrap();
    assert_eq!((Server::start(&disk, ORIGIN, MAX_BYTES, 0).minutes(), names.len()), (430, 3));

    let damage = |name: &str, offset| disk.open(name).unwrap().write_at(offset, b"damage").unwrap();
    damage(&names[0], disk.open(&names[0]).unwrap().size().unwrap() - 6);
    assert_eq!(Server::start(&disk, ORIGIN, MAX_BYTES, 0).minutes(), 420);
    damage(&names[1], 9);
    let mut server = Server::start(&disk, ORIGIN, MAX_BYTES, 430);
    assert_eq!((server.run(10, 1), server.minutes()), (0, 250));
}

#[test]
fn a_restored_store_starts_again_and_a_later_format_is_left_alone() {
    for origin in [Origin { cluster_id: 8, ..ORIGIN }, Origin { revision: 99, ..ORIGIN }] {
        let disk = Arc::new(SimDisk::new());
        Server::start(&disk, ORIGIN, MAX_BYTES, 0).run(10, 1);
        assert_eq!(
            (Server::start(&disk, origin, MAX_BYTES, 0).minutes(), disk.list().unwrap().len()),
            (0, 0)
        );
    }
    let (disk, mut later) = (Arc::new(SimDisk::new()), header(7));
    later[8] = 2;
    let checksum = crc32fast::hash(&later[..20]);
    later[20..].copy_from_slice(&checksum.to_le_bytes());
    disk.create("0000000001.usage").unwrap().write_at(0, &later).unwrap();
    let loaded = Files::load(disk.clone(), ORIGIN, &mut Recording::new(DAY, MAX_BYTES), |_| true);
    assert!(matches!(loaded, Err(Error::UnknownFormat { version: 2, .. })));
    assert_eq!(disk.list().unwrap().len(), 1);
}

const GOLDEN: &[u8] = include_bytes!("../testdata/format-1.usage");

#[test]
fn the_golden_file_is_read_and_written() {
    let block = |minute: i64| {
        let series = Kind::all().map(|kind| {
            let values = std::array::from_fn(|field| (kind as i64) * 1000 - field as i64 * minute);
            let points = [minute, minute + 2].map(|minute| Point { values, ..minute_point(minute, &[]) });
            let container = if kind == Kind::Pod { "app" } else { "" }.into();
            (Key { container, ..key(kind, kind.resource()) }, Series::from_iter(points))
        });
        Block { revision: 100 + minute, from: START + minute * 60, series: series.collect() }
    };
    let (blocks, mut encoder) = ([block(0), block(10)], Encoder::default());
    let written = [header(7), encoder.block(&blocks[0]), encoder.block(&blocks[1])].concat();
    assert_eq!(Vec::from_iter(Decoder::new(GOLDEN).unwrap()), blocks);
    assert_eq!(written, GOLDEN);
    assert_eq!(Decoder::new(&[0; 64]).err(), Some(HeaderError::Damaged));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_series_returns_its_points(rows in prop::collection::vec((0..999_i64, 1..999_i64, any::<Values>()), 0..20)) {
        let mut end = 0;
        let points = Vec::from_iter(rows.into_iter().map(|(gap, span, values)| {
            end += gap + span;
            Point { time: end - span, span, values }
        }));
        prop_assert_eq!(Vec::from_iter(Series::from_iter(points.clone()).points()), points);
    }

    #[test]
    fn any_bytes_make_a_chart(bytes in prop::collection::vec(any::<u8>(), 0..200), kind in 0..14_usize) {
        let (series, kind) = (Series::from_iter(series::decode(&bytes)), Kind::all().nth(kind).unwrap());
        let (grid, thinned) = (Grid::until(DAY, DAY), Series::thinned(series.points(), kind.shape(), 300, DAY));
        let mut chart = Chart::new(grid, kind.shape());
        chart.add(&series, Some(&thinned));
        prop_assert!(chart.lines().0.values().all(|line| line.len() == 288));
        prop_assert!(Trend::of(&key(kind, "a"), &series, grid).is_none_or(|it| it.used_bytes.len() == 288));
    }

    #[test]
    fn a_damaged_file_has_only_true_blocks(at in 0..GOLDEN.len(), flip in 1..=255_u8, is_cut: bool) {
        let mut damaged = GOLDEN.to_vec();
        if is_cut { damaged.truncate(at) } else { damaged[at] ^= flip }
        let blocks = Vec::from_iter(Decoder::new(&damaged).into_iter().flatten());
        prop_assert!(blocks.len() < 2 && Vec::from_iter(Decoder::new(GOLDEN).unwrap()).starts_with(&blocks));
    }

    #[test]
    fn any_metrics_are_skipped_or_counted(text in r#"(corten_ingress_(requests_total|request_duration_seconds_bucket)\{(kind="Ingress",name="i",namespace="n",)?(status="[45]?"|le="(1|x|\+Inf)"|.{0,3})\} -?[0-9]{0,20}\n){0,6}"#) {
        let summary = Summary::parse(json!({"ingressMetrics": text}).to_string().as_bytes()).unwrap();
        prop_assert!(summary.routes().iter().flatten().all(|(_, counts)| counts.iter().all(|count| *count >= 0)));
    }
}
