//! Makes the tasks of a running Corten panic. They are read from its registry, so a new task is covered by itself.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use crate::cluster::eventually;

/// Names the socket on which a debug build takes these orders.
pub const SOCKET_VARIABLE: &str = "CORTEN_TEST_PANIC_SOCKET";

pub struct Task {
    policy: String,
    running: usize,
    failures: u64,
}

/// Lists the tasks, and then makes these panic.
pub fn inject(socket: &Path, names: &[&str]) -> Result<BTreeMap<String, Task>, String> {
    let exchange = || {
        let (mut stream, mut text) = (UnixStream::connect(socket)?, String::new());
        stream.write_all(names.join(" ").as_bytes())?;
        stream.shutdown(std::net::Shutdown::Write)?;
        stream.read_to_string(&mut text).map(|_| text)
    };
    let task = |line: &str| {
        let [name, policy, running, failures] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let (running, failures) = (running.parse().unwrap(), failures.parse().unwrap());
        (name.to_owned(), Task { policy: policy.to_owned(), running, failures })
    };
    Ok(exchange().map_err(|error| error.to_string())?.lines().map(task).collect())
}

/// The tasks that run now and a moment later, which leaves out short jobs.
pub fn lasting_tasks(socket: &Path) -> BTreeMap<String, Task> {
    let before = inject(socket, &[]).unwrap();
    std::thread::sleep(Duration::from_secs(1));
    let mut tasks = inject(socket, &[]).unwrap();
    tasks.retain(|name, task| task.running > 0 && before.get(name).is_some_and(|task| task.running > 0));
    tasks
}

fn with_policy<'a>(tasks: &'a BTreeMap<String, Task>, policy: &str) -> Vec<&'a str> {
    tasks.iter().filter(|(_, task)| task.policy == policy).map(|(name, _)| name.as_str()).collect()
}

/// Makes each task panic that does not stop the process, and waits until all run again.
pub fn each_is_restarted(socket: &Path) {
    let all = inject(socket, &[]).unwrap();
    let failed = Vec::from_iter(all.iter().filter(|(_, task)| task.failures > 0).map(|(name, _)| name));
    assert!(failed.is_empty(), "these have failed by themselves: {failed:?}");
    let tasks = lasting_tasks(socket);
    for policy in ["RestartOwner", "Restart"] {
        let (before, mut left) = (inject(socket, &[]).unwrap(), with_policy(&tasks, policy));
        eprintln!("{policy}: {}", left.join(" "));
        eventually("each task has panicked", || {
            let now = inject(socket, &[])?;
            left.retain(|name| now.get(*name).is_none_or(|task| task.failures == before[*name].failures));
            inject(socket, &left)?;
            if left.is_empty() { Ok(()) } else { Err(format!("not {left:?}")) }
        });
        eventually("each task runs again", || {
            let now = inject(socket, &[])?;
            let is_down = |name: &&String| now.get(*name).is_none_or(|task| task.running == 0);
            let down = Vec::from_iter(tasks.keys().filter(is_down));
            if down.is_empty() { Ok(()) } else { Err(format!("not {down:?}")) }
        });
    }
}

/// The tasks whose failure stops the process.
pub fn vital_tasks(socket: &Path) -> Vec<String> {
    with_policy(&lasting_tasks(socket), "Exit").into_iter().map(str::to_owned).collect()
}

/// Makes vital tasks panic at the same moment. `ended` gives the exit status and the log once the process has exited.
pub fn process_exits(
    socket: &Path,
    names: &[String],
    mut ended: impl FnMut() -> Result<(ExitStatus, String), String>,
) {
    eprintln!("Exit: {}", names.join(" "));
    assert!(!names.is_empty());
    eventually("the tasks run", || {
        let now = inject(socket, &[])?;
        names.iter().find(|name| !now.contains_key(*name)).map_or(Ok(()), |name| Err(format!("not {name}")))
    });
    // The process may exit before it has closed the connection.
    let _ = inject(socket, &Vec::from_iter(names.iter().map(String::as_str)));
    let (status, log) = eventually("the process exits", &mut ended);
    let message = |name: &String| format!("task {name} panicked: injected by a test");
    assert_eq!(status.code(), Some(1), "{log}");
    for name in names {
        assert!(log.contains(&message(name)), "{name}: {log}");
    }
    let last = log.lines().last().unwrap_or_default();
    assert!(names.iter().any(|name| last.contains(&message(name))), "{log}");
}
