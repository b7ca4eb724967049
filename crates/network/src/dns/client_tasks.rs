//! Bounds the tasks of a listener, so that no client can lock out the others.
//!
//! Below the capacity a client may have any number, since it may be a proxy or a NAT. At the capacity, each new task
//! takes the place of one of the client that has the most.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Dropping it aborts the tasks.
pub struct ClientTasks {
    capacity: usize,
    /// The oldest first.
    tasks: Vec<(IpAddr, Activity, AbortOnDropHandle<()>)>,
}

/// What a task is doing. It starts idle.
#[derive(Clone)]
pub struct Activity(Arc<Mutex<State>>);

/// The least is shed first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    IdleSince(Instant),
    Busy,
}

impl Activity {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the task as busy during `work`, and as idle from then on.
    pub async fn busy_with<T>(&self, work: impl Future<Output = T>) -> T {
        *self.state() = State::Busy;
        let result = work.await;
        *self.state() = State::IdleSince(Instant::now());
        result
    }
}

impl ClientTasks {
    pub fn new(capacity: usize) -> ClientTasks {
        ClientTasks { capacity, tasks: Vec::new() }
    }

    pub async fn wait(self) {
        futures::future::join_all(self.tasks.into_iter().map(|(_, _, task)| task)).await;
    }

    pub fn spawn<F>(&mut self, client: IpAddr, task: impl FnOnce(Activity) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.retain(|(_, _, task)| !task.is_finished());
        if self.tasks.len() >= self.capacity {
            let all =
                Vec::from_iter(self.tasks.iter().map(|(client, activity, _)| (*client, *activity.state())));
            if let Some(index) = choose_to_shed(&all, client) {
                drop(self.tasks.remove(index));
            }
        }
        let activity = Activity(Arc::new(Mutex::new(State::IdleSince(Instant::now()))));
        let task = AbortOnDropHandle::new(tokio::spawn(task(activity.clone())));
        self.tasks.push((client, activity, task));
    }
}

/// Of the largest client's tasks, the one that has been idle longest. If all are busy, the oldest: otherwise slow
/// queries could fill the listener. Pure.
fn choose_to_shed(tasks: &[(IpAddr, State)], newcomer: IpAddr) -> Option<usize> {
    let mut counts = HashMap::from([(newcomer, 1_usize)]);
    for (client, _) in tasks {
        *counts.entry(*client).or_default() += 1;
    }
    let chosen =
        tasks.iter().enumerate().min_by_key(|(_, (client, state))| (Reverse(counts[client]), *state));
    chosen.map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_largest_client_loses_its_longest_idle_task() {
        let (start, client) = (Instant::now(), |letter: u8| IpAddr::from([192, 0, 2, letter]));
        // A letter for the client, and the second since which the task is idle, or `*` if it is busy.
        let task = |word: &str| {
            let since = word[1..].parse().map(|second| start + Duration::from_secs(second));
            (client(word.as_bytes()[0]), since.map_or(State::Busy, State::IdleSince))
        };
        for (tasks, newcomer, expect) in
            [("a1 b* b5 b3", b'c', 3), ("a1 b* b*", b'c', 1), ("a* b2 c1", b'd', 2), ("a1 a2 b4 b3", b'b', 3)]
        {
            let all = Vec::from_iter(tasks.split(' ').map(task));
            assert_eq!(choose_to_shed(&all, client(newcomer)), Some(expect), "{tasks}");
        }
    }
}
