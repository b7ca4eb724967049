//! Tests the worker against an ACME server. Each call of [`Fixture::settle`] starts with no memory, as a new
//! leader does.

mod api;
mod ca;

use std::sync::MutexGuard;
use std::sync::atomic::{AtomicI64, Ordering};

use jiff::Timestamp;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

use self::api::FakeApi;
use super::certificate::Certificate;
use super::*;
use crate::data_plane::Routing;
use ca::{FakeCa, PROXIED_HOST};

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// Tue, 14 Nov 2023 22:13:20 GMT
const START: i64 = 1_700_000_000;

struct ManualClock(AtomicI64);

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_second(self.0.load(Ordering::Relaxed)).unwrap()
    }
}

struct Fixture {
    api: Arc<FakeApi>,
    ca: FakeCa,
    clock: Arc<ManualClock>,
    routing: Arc<Routing>,
    config: Config,
    spec: CertificateSpec,
}

impl Fixture {
    async fn new() -> Fixture {
        let (clock, routing) = (Arc::new(ManualClock(START.into())), Arc::<Routing>::default());
        let ca = FakeCa::start(clock.clone(), routing.clone()).await;
        let config = Config {
            email: "admin@example.com".into(),
            server: format!("https://127.0.0.1:{}/directory", ca.port),
            ca_file: Some(ca.files.path().join("ca")),
        };
        let hosts = ordered::btree_set(["a.example.com".to_owned()]);
        let spec = CertificateSpec { secret: Key::new("shop", "tls"), hosts, ingresses: Vec::new() };
        Fixture { api: Arc::default(), ca, clock, routing, config, spec }
    }

    fn api(&self) -> MutexGuard<'_, self::api::State> {
        lock(&self.api.0)
    }

    fn ca(&self) -> MutexGuard<'_, ca::State> {
        lock(&self.ca.state)
    }

    fn client(&self) -> Client {
        Client::new(self.api.clone(), "test")
    }

    fn advance(&self, seconds: i64) {
        self.clock.0.fetch_add(seconds, Ordering::Relaxed);
    }

    fn worker(&self) -> Worker {
        let challenges =
            Arc::new(Challenges::new(self.client(), sink(self.routing.clone()), Arc::new(Vec::new)));
        let (config, recorder) = (self.config.clone(), Recorder::idle(self.clock.clone()));
        Worker { config, client: self.client(), challenges, recorder, clock: self.clock.clone() }
    }

    /// Takes steps until there is something to wait for, and returns that pause in seconds.
    async fn settle_with(&self, schedule: &mut RenewalSchedule) -> Result<i64, StoreError> {
        let worker = self.worker();
        for _ in 0..10 {
            let pause = worker.sync(&self.spec, schedule).await?;
            if pause > CHANGE_DELAY {
                return Ok(pause.as_secs() as i64);
            }
        }
        panic!("it does not come to rest");
    }

    async fn settle(&self) -> Result<i64, StoreError> {
        self.settle_with(&mut RenewalSchedule::default()).await
    }

    /// The chain in the Secret, which must fit the key there.
    async fn chain(&self) -> Option<String> {
        let data = record::read_secret(&self.client(), &self.spec.secret).await.unwrap()?.data.unwrap();
        let [chain, key] =
            ["tls.crt", "tls.key"].map(|name| String::from_utf8(data[name].0.clone()).unwrap());
        Certificate { chain: chain.clone(), key }.check(&self.spec.hosts).unwrap();
        Some(chain)
    }

    /// Asserts how many certificates there are, and that the Secret has the last one.
    async fn assert_issued(&self, count: usize) {
        let issued = self.ca().issued.clone();
        assert_eq!((issued.len(), self.chain().await.as_ref()), (count, issued.last()));
    }

    fn record_key(&self) -> Key {
        record::key(&self.config.server, &self.spec.hosts)
    }
}

async fn eventually(what: &str, is_true: impl AsyncFn() -> bool) {
    let poll = async {
        while !is_true().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), poll).await.expect(what);
}

#[tokio::test]
async fn no_certificate_is_lost_whichever_write_is_the_leader_s_last() {
    for writes in 0.. {
        let f = Fixture::new().await;
        f.api().writes_left = Some(writes);
        let is_done = f.settle().await.is_ok();
        f.api().writes_left = None;
        if f.ca().issued.is_empty() {
            f.advance(150);
        }
        f.settle().await.unwrap();
        f.assert_issued(1).await;
        if is_done {
            return assert!(writes > 4);
        }
    }
}

#[tokio::test]
async fn an_order_is_resumed_after_an_error_at_any_step() {
    for step in ["challenge", "order", "finalize", "certificate"] {
        let f = Fixture::new().await;
        f.ca().errors.insert(step, (500, ""));
        assert_eq!(f.settle().await.unwrap(), 150, "{step}");
        f.ca().errors.clear();
        f.advance(150);
        f.settle().await.unwrap();
        f.assert_issued(1).await;
        assert_eq!(f.ca().orders.len(), 1, "{step}");
    }
}

#[tokio::test]
async fn an_order_that_the_server_has_forgotten_is_given_up() {
    for (step, status) in [("order", 404), ("order", 400), ("certificate", 404)] {
        let f = Fixture::new().await;
        f.ca().errors.insert(step, (status, ""));
        f.advance(f.settle().await.unwrap());
        f.advance(f.settle().await.unwrap());
        f.ca().errors.clear();
        let before = f.ca().orders.len();
        f.settle().await.unwrap();
        assert!(f.chain().await.is_some());
        assert_eq!(f.ca().orders.len(), before + 1, "{step}");
    }
}

#[tokio::test]
async fn a_certificate_waits_for_its_secret_to_become_writable() {
    let f = Fixture::new().await;
    f.api().full_namespace = Some("shop");
    for _ in 0..3 {
        assert!(f.settle().await.unwrap_err().to_string().starts_with("writing the Secret shop/tls"));
        f.advance(DAY);
    }
    f.api().full_namespace = None;
    f.settle().await.unwrap();
    f.assert_issued(1).await;
}

#[tokio::test]
async fn a_deleted_secret_is_restored_and_gets_a_new_key_at_most_twice_a_week() {
    let f = Fixture::new().await;
    f.settle().await.unwrap();
    for _ in 0..10 {
        f.advance(HOUR);
        f.api().delete(&f.spec.secret);
        f.settle().await.unwrap();
        f.assert_issued(2).await;
    }
    f.advance(7 * DAY);
    f.settle().await.unwrap();
    f.assert_issued(3).await;
}

#[tokio::test]
async fn a_certificate_without_a_record_is_kept_and_copied() {
    let f = Fixture::new().await;
    f.settle().await.unwrap();
    f.api().delete(&f.record_key());
    f.settle().await.unwrap();
    f.ca().errors.insert("directory", (503, ""));
    f.api().delete(&f.spec.secret);
    f.settle().await.unwrap();
    f.assert_issued(1).await;
}

#[tokio::test]
async fn secrets_with_the_same_hosts_share_the_limit_but_no_key() {
    let mut f = Fixture::new().await;
    for number in 1..=5 {
        f.spec.secret = Key::new(&format!("namespace-{number}"), "tls");
        f.settle().await.unwrap();
        f.assert_issued(number).await;
        f.advance(HOUR);
    }
    f.spec.secret = Key::new("namespace-6", "tls");
    f.advance(7 * DAY - 6 * HOUR);
    assert_eq!((f.settle().await.unwrap(), f.chain().await), (HOUR, None));
    f.advance(HOUR);
    f.settle().await.unwrap();
    f.assert_issued(6).await;
}

#[tokio::test]
async fn the_limit_does_not_hold_up_short_lived_certificates() {
    let f = Fixture::new().await;
    f.ca().lifetime = 3 * HOUR;
    for number in 1..=7 {
        assert_eq!(f.settle().await.unwrap(), 2 * HOUR);
        f.assert_issued(number).await;
        f.advance(2 * HOUR);
    }
}

#[tokio::test]
async fn the_pause_after_a_failed_challenge_outlives_the_leader_but_not_the_record() {
    let f = Fixture::new().await;
    f.ca().routing = Arc::default();
    for (orders, pause) in (1..).zip([150, 300, 600, 1200, 2400]) {
        assert_eq!(f.settle().await.unwrap(), pause);
        f.advance(pause - 2);
        assert_eq!(f.settle().await.unwrap(), 2);
        assert_eq!(f.ca().orders.len(), orders);
        f.advance(2);
    }
    f.settle().await.unwrap();
    f.ca().routing = f.routing.clone();
    f.api().delete(&f.record_key());
    f.settle().await.unwrap();
    f.assert_issued(1).await;
}

#[tokio::test]
async fn retry_after_is_obeyed() {
    for (step, error, pause) in [
        ("newOrder", (429, "86400"), DAY),
        ("finalize", (429, "Wed, 15 Nov 2023 22:13:20 GMT"), DAY),
        ("directory", (503, "600"), 600),
        ("newOrder", (429, "9223372036854775807"), 7 * DAY),
        ("newOrder", (429, "soon"), 150),
    ] {
        let f = Fixture::new().await;
        f.ca().errors.insert(step, error);
        f.settle().await.unwrap();
        f.ca().errors.clear();
        f.advance(pause - 2);
        f.settle().await.unwrap();
        assert!(f.ca().requests.last().unwrap().starts_with(step), "{error:?}");
        f.advance(2);
        f.settle().await.unwrap();
        f.assert_issued(1).await;
    }
}

#[tokio::test]
async fn a_pause_from_a_clock_that_was_far_ahead_is_dropped() {
    let f = Fixture::new().await;
    f.advance(365 * DAY);
    f.ca().errors.insert("newOrder", (500, ""));
    f.settle().await.unwrap();
    f.ca().errors.clear();
    f.advance(-365 * DAY);
    f.settle().await.unwrap();
    f.assert_issued(1).await;
}

#[tokio::test]
async fn a_record_is_deleted_a_week_after_its_certificate_has_expired() {
    let f = Fixture::new().await;
    f.settle().await.unwrap();
    for (day, secrets) in [(96, 3), (98, 2)] {
        record::delete_obsolete(&f.client(), START + day * DAY).await.unwrap();
        assert_eq!(f.api().secrets.len(), secrets);
    }
    assert!(!f.api().secrets.contains_key(&f.record_key()));
}

#[tokio::test]
async fn the_record_of_an_order_that_was_cut_off_is_deleted_after_a_week() {
    let f = Fixture::new().await;
    // The attempt, the account and the order are saved, but not the certificate.
    f.api().writes_left = Some(3);
    f.settle().await.unwrap_err();
    let record = record::StoredRecord::read(&f.client(), &f.record_key()).await.unwrap().unwrap().record;
    assert!(record.order.is_some() && record.not_before == 0);
    for (day, is_kept) in [(6, true), (8, false)] {
        record::delete_obsolete(&f.client(), START + day * DAY).await.unwrap();
        assert_eq!(f.api().secrets.contains_key(&f.record_key()), is_kept);
    }
}

/// Starts a worker's proxy, which copies a challenge from `server` only after it has been asked for it three times.
async fn start_slow_proxy(server: Arc<Routing>, own: Arc<Routing>) -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for count in 1..u32::MAX {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let token = head.split([' ', '/']).nth(4).unwrap();
            if count > 3 {
                let challenges = vec![(token.to_owned(), server.challenge(token))];
                own.apply(crate::model::TableUpdate { challenges, ..Default::default() });
            }
            let (status, text) = own.challenge(token).map_or((404, String::new()), |text| (200, text));
            let response = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{text}", text.len());
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    address
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_does_not_hold_up_an_order() {
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (addresses, challenges) = (vec![closed.local_addr().unwrap()], [("a".into(), "b".into())].into());
    assert_eq!(self_check::wait_for(addresses.clone(), challenges).await, addresses);
}

#[tokio::test]
async fn the_ca_is_asked_once_the_proxy_of_a_server_that_does_not_lead_has_the_challenge() {
    let (f, tasks, other) = (Fixture::new().await, Tasks::default(), Arc::<Routing>::default());
    let slow = Arc::<Routing>::default();
    let address = start_slow_proxy(other.clone(), slow.clone()).await;
    let [leader, follower] = [f.routing.clone(), other.clone()].map(|routing| {
        let recorder = Recorder::idle(f.clock.clone());
        let proxies = Arc::new(move || vec![address]);
        Acme::start(f.config.clone(), f.client(), sink(routing), proxies, recorder, f.clock.clone(), &tasks)
    });
    f.api().watchers = vec![leader.clone(), follower];
    f.ca().routing = slow;
    let (secret, hosts) = (f.spec.secret.clone(), Vec::from_iter(f.spec.hosts.clone()));
    leader
        .set_requests(&Key::new("shop", "web"), vec![Request { secret, hosts, ingress: Default::default() }]);
    eventually("the Secret is written", async || f.chain().await.is_some()).await;
    eventually("the challenge is withdrawn", async || other.challenge("token0").is_none()).await;
    f.api().delete(&f.spec.secret);
    eventually("the Secret is restored", async || f.chain().await.is_some()).await;
    f.assert_issued(1).await;
}

#[tokio::test]
async fn a_certificate_is_renewed_when_the_server_suggests_it() {
    for refuses_replacements in [false, true] {
        let (f, mut schedule) = (Fixture::new().await, RenewalSchedule::default());
        f.ca().refuses_replacements = refuses_replacements;
        f.ca().windows.insert(0, [START + 70 * DAY, START + 72 * DAY]);
        f.settle_with(&mut schedule).await.unwrap();
        assert!((70 * DAY..72 * DAY).contains(&(schedule.due - START)));
        f.advance(65 * DAY);
        assert_eq!(f.settle_with(&mut schedule).await.unwrap(), 2 * HOUR);

        f.ca().windows.insert(0, [START, START + DAY]);
        f.advance(HOUR);
        assert_eq!(f.settle_with(&mut schedule).await.unwrap(), HOUR);
        assert_eq!(f.ca().count("renewalInfo"), 2);
        f.assert_issued(1).await;
        f.advance(HOUR);
        f.settle_with(&mut schedule).await.unwrap();
        f.assert_issued(2).await;
        // The serial number 0x8000 has a leading zero in DER.
        assert_eq!(
            f.ca().orders[1].request["replaces"],
            json!((!refuses_replacements).then_some("-_8.AIAA"))
        );
    }
}

#[tokio::test]
async fn a_bad_suggestion_does_not_let_a_certificate_expire() {
    // A window after the expiry, one that ends before it starts, and none.
    for (serial, window, day) in [(0, [100, 101], 81), (0, [2, 1], 60), (9, [1, 2], 60)] {
        let f = Fixture::new().await;
        f.ca().windows.insert(serial, window.map(|day| START + day * DAY));
        for (seconds, issued) in [(0, 1), (day * DAY - 2, 1), (2, 2)] {
            f.advance(seconds);
            f.settle().await.unwrap();
            f.assert_issued(issued).await;
        }
    }
}

#[tokio::test]
async fn a_server_that_always_suggests_renewal_gets_five_orders_a_week() {
    let f = Fixture::new().await;
    f.ca().windows.extend((0..20).map(|serial| (serial, [0, 1])));
    for _ in 0..10 {
        f.advance(f.settle().await.unwrap());
    }
    f.assert_issued(5).await;
}

/// It runs itself again, since the proxy comes from the environment.
#[tokio::test]
async fn orders_go_through_the_proxy_of_the_environment() {
    if !prerequisites::is_native("a start of the test's own program") {
        return;
    }
    const IS_CHILD: &str = "CORTEN_TEST_ACME_PROXY";
    if std::env::var_os(IS_CHILD).is_some() {
        let mut f = Fixture::new().await;
        f.config.server = f.config.server.replace("127.0.0.1", PROXIED_HOST);
        f.settle().await.unwrap();
        return f.assert_issued(1).await;
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, tunnels) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(AtomicI64::new(0)));
    let counter = tunnels.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let target = head.strip_prefix(&format!("CONNECT {PROXIED_HOST}:")).unwrap();
            let port: u16 = target.split(' ').next().unwrap().parse().unwrap();
            let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            counter.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut stream, &mut server).await });
        }
    });
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.arg("orders_go_through_the_proxy_of_the_environment").env(IS_CHILD, "1").env("HTTPS_PROXY", url);
    let output = child.env_remove("NO_PROXY").env_remove("no_proxy").output().await.unwrap();
    assert!(output.status.success() && tunnels.load(Ordering::Relaxed) > 0, "{output:?}");
}

#[tokio::test]
async fn pebble_hands_the_next_leader_the_certificate_of_an_order() {
    prerequisites::require_programs(&["pebble"]);
    let mut f = Fixture::new().await;
    let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let config = json!({"pebble": {"listenAddress": address, "certificate": "crt", "privateKey": "key"}});
    std::fs::write(f.ca.files.path().join("config"), config.to_string()).unwrap();
    let mut pebble = Command::new("pebble");
    pebble.current_dir(f.ca.files.path()).args(["-config", "config"]).stdout(std::process::Stdio::null());
    // It contacts no host.
    pebble.envs([
        ("PEBBLE_VA_ALWAYS_VALID", "1"),
        ("PEBBLE_VA_NOSLEEP", "1"),
        ("PEBBLE_WFE_NONCEREJECT", "0"),
    ]);
    let mut pebble = pebble.kill_on_drop(true).spawn().unwrap();
    eventually("pebble listens", async || TcpStream::connect(address).await.is_ok()).await;
    f.config.server = format!("https://{address}/dir");
    f.spec.hosts.insert("b.example.com".into());

    // The attempt, the account's key and the order are saved, but not the certificate.
    f.api().writes_left = Some(3);
    f.settle().await.unwrap_err();
    let stored = record::StoredRecord::read(&f.client(), &f.record_key()).await.unwrap().unwrap();
    let order = stored.record.order.unwrap();
    assert_eq!(order.challenges.len(), 2);
    f.api().writes_left = None;
    f.settle().await.unwrap();
    Certificate { chain: f.chain().await.unwrap(), key: order.key }.check(&f.spec.hosts).unwrap();
    pebble.kill().await.unwrap();
}

fn sink(routing: Arc<Routing>) -> UpdateSink {
    Arc::new(move |update| routing.apply(update))
}
