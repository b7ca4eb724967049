use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn status(tasks: &Tasks, name: &str) -> TaskStatus {
    tasks.registry().statuses().into_iter().find(|status| status.name == name).unwrap()
}

async fn panics() {
    panic!("a bug")
}

#[tokio::test(start_paused = true)]
async fn a_vital_task_that_fails_stops_the_others_and_is_named() {
    type Start = fn(&Tasks) -> JoinHandle<()>;
    let cases: [(Start, &str); 6] = [
        (|tasks| tasks.vital("a", panics()), "task part/a panicked: a bug"),
        (|tasks| tasks.vital("a", async {}), "task part/a ended before shutdown"),
        (|tasks| tasks.vital("a", async { Err::<(), _>("no disk") }), "task part/a failed: no disk"),
        (|tasks| tasks.job("a", panics()), "task part/a panicked: a bug"),
        (|tasks| tasks.thread("a", || ()).unwrap(), "task part/a ended before shutdown"),
        (|tasks| tasks.thread::<()>("a", || panic!("{}", 1 + 1)).unwrap(), "task part/a panicked: 2"),
    ];
    for (start, expected) in cases {
        let tasks = Tasks::default();
        tasks.vital("other", pending::<()>());
        start(&tasks.independent().named("part"));
        tasks.wait().await;
        assert!(tasks.shutdown().is_cancelled());
        assert_eq!(tasks.result().unwrap_err().chain(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn finished_work_and_shutdown_are_no_failures() {
    let (tasks, cleaned_up) = (Tasks::default(), CancellationToken::new());
    tasks.job("job", async {});
    tasks.restarting("disabled", |_| async { Finished });
    let (scope, guard) = tasks.scoped();
    scope.vital("scoped", pending::<()>());
    let (shutdown, done) = (tasks.shutdown().clone(), cleaned_up.clone());
    tasks.graceful().vital("graceful", async move {
        shutdown.cancelled().await;
        sleep(SECOND).await;
        done.cancel();
    });
    drop(guard);
    sleep(SECOND).await;
    assert_eq!(tasks.registry().statuses(), [status(&tasks, "graceful")]);

    tasks.shutdown().cancel();
    tasks.wait().await;
    assert!(cleaned_up.is_cancelled());
    assert!(tasks.result().is_ok());
    assert_eq!(tasks.registry().statuses(), []);
}

#[tokio::test(start_paused = true)]
async fn restarts_back_off_until_a_run_lasts() {
    let (tasks, began) = (Tasks::default(), Instant::now());
    let (sender, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let mut count = 0;
    tasks.restarting("loop", move |_| {
        count += 1;
        sender.send(began.elapsed().as_secs()).unwrap();
        assert_ne!(count, 2, "a panic while it starts");
        sleep(if count == 9 { 100 * SECOND } else { Duration::ZERO })
    });
    for expected in [0, 1, 3, 7, 15, 31, 63, 123, 183, 284, 286] {
        assert_eq!(starts.recv().await, Some(expected));
    }
    tasks.shutdown().cancel();
    tasks.wait().await;
    assert!(tasks.result().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_restarting_task_fails_and_restarts_with_its_vital_tasks() {
    let (tasks, runs) = (Tasks::default(), Arc::new(AtomicUsize::new(0)));
    let counter = runs.clone();
    tasks.restarting("scheduler", move |tasks| {
        counter.fetch_add(1, Ordering::SeqCst);
        tasks.vital("informer", pending::<()>());
        tasks.vital("events", pending::<()>());
        pending::<()>()
    });
    sleep(SECOND).await;
    assert_eq!(status(&tasks, "scheduler/informer").policy, Policy::RestartOwner);
    tasks.registry().inject_panics(&["scheduler/informer"]);
    sleep(10 * SECOND).await;

    assert_eq!(runs.load(Ordering::SeqCst), 2);
    assert_eq!(status(&tasks, "scheduler/events").instances, 1);
    let failure = status(&tasks, "scheduler").last_failure.unwrap();
    assert_eq!(failure, "task scheduler/informer panicked: injected by a test");
    assert!(!tasks.shutdown().is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn a_restart_shows_in_the_health_the_metrics_and_the_observer() {
    let (sender, observed) = std::sync::mpsc::channel();
    let registry = Registry::observed(move |status| _ = sender.send((status.restarting, status.failures)));
    let tasks = Tasks::with_registry(CancellationToken::new(), registry.clone());
    let metrics = || {
        let mut text = String::new();
        registry.write_metrics(&mut text);
        Vec::from_iter(text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned))
    };
    tasks.restarting("proxy", |_| pending::<()>());
    sleep(SECOND).await;
    assert!(observed.try_recv().is_err());

    registry.inject_panics(&["proxy"]);
    sleep(SECOND / 2).await;
    assert_eq!(registry.health().unwrap_err(), "restarting proxy");
    assert_eq!(
        metrics(),
        [r#"corten_task_up{task="proxy"} 0"#, r#"corten_task_failures_total{task="proxy"} 1"#]
    );

    sleep(SECOND).await;
    assert!(registry.health().is_ok());
    assert_eq!(
        metrics(),
        [r#"corten_task_up{task="proxy"} 1"#, r#"corten_task_failures_total{task="proxy"} 1"#]
    );
    assert_eq!(Vec::from_iter(observed.try_iter()), [(1, 1), (0, 1)]);
}

#[tokio::test]
async fn the_panic_of_a_step_is_counted_and_stops_nothing() {
    let tasks = Tasks::default();
    assert_eq!(tasks.catch_panic("sync", async { 7 }).await, Some(7));
    assert_eq!(tasks.catch_panic("sync", panics()).await, None);
    assert_eq!(status(&tasks, "sync").failures, 1);
    assert!(!tasks.shutdown().is_cancelled());
}
