//! Reports failed tasks as problems, which `corten status` prints.

use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::{Policy, Registry, TaskStatus};

/// The registry for the tasks of `up` and `join`.
pub fn registry(directory: &Directory) -> Registry {
    let (problems, flag) = (Problems::of(directory), directory.as_flag());
    Registry::observed(move |task| problem(task, &flag).iter().for_each(|problem| problems.report(problem)))
}

/// The warning stays until the next start, so that a failure at night is seen in the morning.
fn problem(task: &TaskStatus, flag: &str) -> Option<Problem> {
    let (subject, last) = (format!("task {}", task.name), task.last_failure.as_ref()?);
    let count = if task.failures == 1 { "once".to_owned() } else { format!("{} times", task.failures) };
    let remedy = format!("this is a bug in Corten; report it with the output of corten logs{flag}");
    match task.policy {
        Policy::Restart if task.restarting > 0 => Some(Problem::error(
            subject,
            format!("it has failed {count}, and waits for its restart ({last})"),
            remedy,
        )),
        Policy::Restart | Policy::Continue => {
            Some(Problem::warning(subject, format!("it has failed {count}, and runs again ({last})"), remedy))
        }
        // The owner's problem, or the error with which the process exits, names the task.
        Policy::RestartOwner | Policy::Exit => None,
    }
}
