//! Leader election tests against an in-memory server, on virtual time, with connections that fail in either
//! direction.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use apimachinery::clock::{Clock, Entropy};
use bytes::Bytes;
use client::{Body, Client, LeaderConfig, LeaderElector, Transport, TransportError};
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

/// What the network does to a request.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Line {
    #[default]
    Good,
    /// It is dropped silently.
    Cut,
    /// It is executed, but the response is lost.
    Deaf,
    /// It is refused at once.
    Refused,
    /// It takes this many milliseconds each way.
    Slow(u64),
}

#[derive(Default)]
struct Server {
    lease: Option<Value>,
    revision: u64,
    log: Vec<String>,
    /// When the candidates' clocks have started. A candidate's clock must not start again when it does.
    start: Option<Instant>,
    watchers: Vec<mpsc::UnboundedSender<String>>,
}

impl Server {
    /// Events are lost while the line is not good.
    fn watch(&mut self, line: Arc<Mutex<Line>>) -> Body {
        self.log.push("WATCH".to_owned());
        let (sender, events) = mpsc::unbounded();
        sender.unbounded_send(format!("{}\n", json!({"type": "ADDED", "object": self.lease}))).unwrap();
        self.watchers.push(sender);
        let events = events.filter(move |_| std::future::ready(*line.lock().unwrap() == Line::Good));
        StreamBody::new(events.map(|event| Ok(http_body::Frame::data(Bytes::from(event))))).boxed_unsync()
    }

    fn handle(&mut self, method: &str, body: &[u8]) -> (u16, Value) {
        self.log.push(method.to_owned());
        let fault =
            |code: u16, reason: &str| (code, json!({"kind": "Status", "code": code, "reason": reason}));
        let mut sent: Value = serde_json::from_slice(body).unwrap_or_default();
        let version = |lease: &Value| lease["metadata"]["resourceVersion"].clone();
        match (method, &self.lease) {
            ("GET", None) | ("PUT", None) => return fault(404, "NotFound"),
            ("GET", Some(lease)) => return (200, lease.clone()),
            ("POST", Some(_)) => return fault(409, "AlreadyExists"),
            ("PUT", Some(lease)) if version(lease) != version(&sent) => return fault(409, "Conflict"),
            _ => {}
        }
        self.revision += 1;
        sent["metadata"]["resourceVersion"] = json!(self.revision.to_string());
        self.lease = Some(sent.clone());
        let event = format!("{}\n", json!({"type": "MODIFIED", "object": self.lease}));
        self.watchers.retain(|watcher| watcher.unbounded_send(event.clone()).is_ok());
        (200, sent)
    }
}

/// One candidate's connection to the server.
#[derive(Clone, Default)]
struct Wire {
    server: Arc<Mutex<Server>>,
    line: Arc<Mutex<Line>>,
}

impl Wire {
    fn set(&self, line: Line) {
        *self.line.lock().unwrap() = line;
    }

    fn verbs(&self) -> String {
        std::mem::take(&mut self.server.lock().unwrap().log).join(" ")
    }

    fn lease(&self) -> Value {
        self.server.lock().unwrap().lease.clone().unwrap()["spec"].take()
    }
}

impl Transport for Wire {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        let (wire, line) = (self.clone(), *self.line.lock().unwrap());
        Box::pin(async move {
            match line {
                Line::Cut => std::future::pending().await,
                Line::Refused => {
                    return Err(TransportError::Connect { address: "x:1".into(), source: "refused".into() });
                }
                Line::Slow(pause) => tokio::time::sleep(Duration::from_millis(pause)).await,
                Line::Good | Line::Deaf => {}
            }
            if request.uri().query().is_some_and(|query| query.contains("watch=")) {
                return Ok(http::Response::new(wire.server.lock().unwrap().watch(wire.line.clone())));
            }
            let (code, response) =
                wire.server.lock().unwrap().handle(request.method().as_str(), request.body());
            match line {
                Line::Deaf => std::future::pending().await,
                Line::Slow(pause) => tokio::time::sleep(Duration::from_millis(pause)).await,
                _ => {}
            }
            Ok(http::Response::builder().status(code).body(client::full_body(response.to_string())).unwrap())
        })
    }
}

/// A clock that is off by this many seconds.
struct SkewedClock(Instant, i64);

impl Clock for SkewedClock {
    fn now(&self) -> jiff::Timestamp {
        let passed = i64::try_from(self.0.elapsed().as_millis()).unwrap();
        jiff::Timestamp::from_millisecond((1_700_000_000 + self.1) * 1000 + passed).unwrap()
    }
}

/// A seeded random number generator.
struct SeededEntropy(Mutex<u64>);

impl SeededEntropy {
    fn next(&self) -> u64 {
        let mut state = self.0.lock().unwrap();
        *state ^= *state << 13;
        *state ^= *state >> 7;
        *state ^= *state << 17;
        *state
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.iter_mut().for_each(|byte| *byte = self.next() as u8);
    }
}

fn elector(wire: &Wire, identity: &str, skew: i64) -> LeaderElector {
    let start = *wire.server.lock().unwrap().start.get_or_insert_with(Instant::now);
    LeaderElector::new(
        LeaderConfig::new("kube-system", "l", identity),
        Client::new(Arc::new(wire.clone()), "test"),
        Arc::new(SkewedClock(start, skew)),
        Arc::new(SeededEntropy(Mutex::new(7))),
    )
}

async fn until_cancelled(leading: CancellationToken) {
    leading.cancelled().await;
}

#[tokio::test(start_paused = true)]
async fn a_free_lease_is_taken_renewed_and_given_back() {
    let wire = Wire::default();
    let shutdown = CancellationToken::new();
    let run = tokio::spawn(elector(&wire, "me", 0).run(shutdown.clone(), until_cancelled));
    tokio::time::sleep(Duration::from_millis(4500)).await;
    assert_eq!(wire.verbs(), "GET POST PUT PUT");
    assert_eq!(
        (&wire.lease()["holderIdentity"], &wire.lease()["leaseTransitions"]),
        (&json!("me"), &json!(0))
    );
    shutdown.cancel();
    run.await.unwrap();
    assert_eq!(wire.verbs(), "GET PUT");
    let spec = wire.lease();
    assert_eq!((&spec["holderIdentity"], &spec["leaseDurationSeconds"]), (&json!(""), &json!(1)));
}

/// The API server rejects a negative count, so after an overflow no candidate could lead again.
#[tokio::test(start_paused = true)]
async fn the_largest_count_of_transitions_stays() {
    let wire = Wire::default();
    wire.server.lock().unwrap().lease = Some(json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "l", "namespace": "kube-system", "resourceVersion": "0"},
        "spec": {"holderIdentity": "other", "leaseDurationSeconds": 1, "leaseTransitions": i32::MAX}}));
    let shutdown = CancellationToken::new();
    let run = tokio::spawn(elector(&wire, "me", 0).run(shutdown.clone(), until_cancelled));
    tokio::time::sleep(Duration::from_secs(30)).await;
    let spec = wire.lease();
    assert_eq!((&spec["holderIdentity"], &spec["leaseTransitions"]), (&json!("me"), &json!(i32::MAX)));
    shutdown.cancel();
    run.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn another_one_follows_at_once_or_after_the_lease_has_run_out() {
    // What happens to the first leader, and within which seconds the second one leads.
    for (line, first, last) in [(None, 0, 5), (Some(Line::Cut), 13, 20), (Some(Line::Deaf), 13, 22)] {
        let (one, two) = (Wire::default(), Wire::default());
        let two = Wire { server: one.server.clone(), ..two };
        let shutdown = CancellationToken::new();
        // The clocks are hours apart: only the local time at which a change is seen matters.
        let leader = tokio::spawn(elector(&one, "one", -7200).run(shutdown.clone(), until_cancelled));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (led, leads) = tokio::sync::oneshot::channel();
        let follow = |_| async move { led.send(Instant::now()).unwrap() };
        let other = tokio::spawn(elector(&two, "two", 7200).run(CancellationToken::new(), follow));
        tokio::time::sleep(Duration::from_secs(30)).await;
        let begun = Instant::now();
        match line {
            Some(line) => one.set(line),
            None => shutdown.cancel(),
        }
        let seconds = leads.await.unwrap().duration_since(begun).as_secs();
        assert!((first..=last).contains(&seconds), "{line:?}: {seconds}");
        assert!(leader.is_finished(), "{line:?}: two candidates never lead at once");
        other.await.unwrap();
        assert_eq!(one.lease()["leaseTransitions"], 1, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_renew_stops() {
    for line in [Line::Cut, Line::Refused, Line::Deaf] {
        let wire = Wire::default();
        let start = Instant::now();
        let run = tokio::spawn(elector(&wire, "me", 0).run(CancellationToken::new(), until_cancelled));
        tokio::time::sleep(Duration::from_secs(1)).await;
        wire.set(line);
        run.await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 10, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn with_few_wake_ups_a_standby_sends_nothing_and_follows_without_delay() {
    // The last renewal is at 30 s, and is valid for 15 s.
    for (line, takeover) in [(None, 30_700), (Some(Line::Cut), 45_000)] {
        let (one, start, shutdown) = (Wire::default(), Instant::now(), CancellationToken::new());
        let two = Wire { server: one.server.clone(), ..Wire::default() };
        let (first, second) = (elector(&one, "one", 0), elector(&two, "two", 0));
        tokio::time::sleep(Duration::from_millis(700)).await;
        tokio::spawn(first.with_few_wake_ups().run(shutdown.clone(), until_cancelled));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let other = tokio::spawn(second.with_few_wake_ups().run(CancellationToken::new(), |_| async {}));
        tokio::time::sleep(Duration::from_secs(29)).await;
        assert_eq!(one.verbs(), format!("GET POST GET WATCH{}", " PUT".repeat(15)));
        assert_eq!(one.lease()["renewTime"], "2023-11-14T22:13:50.000000Z");
        line.map_or_else(|| shutdown.cancel(), |line| one.set(line));
        other.await.unwrap();
        assert_eq!(start.elapsed().as_millis(), takeover, "{line:?}");
    }
}

/// Records when a candidate stops leading, for any reason.
struct LeadershipGuard(Arc<Mutex<Vec<&'static str>>>, &'static str);

impl Drop for LeadershipGuard {
    fn drop(&mut self) {
        self.0.lock().unwrap().retain(|who| *who != self.1);
    }
}

#[tokio::test(start_paused = true)]
async fn two_never_lead_at_once() {
    let mut changes = 0;
    for seed in 1..=40 {
        let random = SeededEntropy(Mutex::new(0x9e37_79b9_7f4a_7c15u64.wrapping_mul(seed)));
        let server = Arc::<Mutex<Server>>::default();
        let leading = Arc::<Mutex<Vec<&'static str>>>::default();
        let over = CancellationToken::new();
        let mut wires = Vec::new();
        let mut runs = Vec::new();
        for (who, skew) in [("one", -3600), ("two", 0), ("three", 86_400)] {
            let wire = Wire { server: server.clone(), ..Wire::default() };
            wires.push(wire.clone());
            let (leading, over) = (leading.clone(), over.clone());
            runs.push(tokio::spawn(async move {
                // Like a process that is restarted after it has lost the lease.
                while !over.is_cancelled() {
                    let leading = leading.clone();
                    let lead = |token: CancellationToken| {
                        let mut all = leading.lock().unwrap();
                        assert_eq!(*all, Vec::<&str>::new(), "{who} leads too, seed {seed}");
                        all.push(who);
                        drop(all);
                        let leads = LeadershipGuard(leading, who);
                        async move {
                            token.cancelled().await;
                            drop(leads);
                        }
                    };
                    let elector = elector(&wire, who, skew);
                    let elector = if seed % 2 == 0 { elector.with_few_wake_ups() } else { elector };
                    elector.run(over.clone(), lead).await;
                }
            }));
        }
        for _ in 0..60 {
            let wire = &wires[random.next() as usize % wires.len()];
            wire.set(match random.next() % 6 {
                0 => Line::Cut,
                1 => Line::Deaf,
                2 => Line::Refused,
                3 => Line::Slow(random.next() % 4000),
                _ => Line::Good,
            });
            tokio::time::sleep(Duration::from_millis(random.next() % 20_000)).await;
        }
        wires.iter().for_each(|wire| wire.set(Line::Good));
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(leading.lock().unwrap().len(), 1, "one candidate leads when all is well, seed {seed}");
        over.cancel();
        for run in runs {
            run.await.unwrap();
        }
        changes +=
            server.lock().unwrap().lease.as_ref().unwrap()["spec"]["leaseTransitions"].as_u64().unwrap();
    }
    assert!(changes > 100, "the lease changed hands {changes} times");
}
