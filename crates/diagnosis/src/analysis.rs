//! The pure step: applies the rules to a snapshot.

use std::collections::BTreeSet;

use jiff::Timestamp;
use ordered::StableSort;
use tree::Value;

use crate::report::{FollowUp, ObjectRef, Problem};
use crate::resource::{PODS, Resource, SERVICES};
use crate::rules::{self, connection, overview, scheduling};
use crate::snapshot::{Read, Response, Snapshot};
use crate::text::{count, printable};
use crate::view::{Lookup, View};
use crate::{Error, Report, Scope};

pub const LOG_LINES: usize = 8;

/// How many problems of a report get log lines.
pub const MAX_LOGS: usize = 20;

pub enum Step {
    /// The snapshot lacks these.
    Read(BTreeSet<Read>),
    Done(Report),
}

pub fn analyze(snapshot: &Snapshot, scope: &Scope, now: Timestamp) -> Result<Step, Error> {
    let view = View::new(snapshot, scope, now);
    let mut problems = match scope {
        Scope::Object { resource, namespace, name } => {
            let namespace = if resource.namespaced { namespace.as_str() } else { "" };
            let object = required(&view, &resource.into(), namespace, name)?;
            object.map(|object| rules::examine(&view, object)).unwrap_or_default()
        }
        Scope::Namespaces(namespaces) => overview::examine(&view, namespaces),
        Scope::Connection { from_namespace, pod, to_namespace, service, port } => {
            let pod = required(&view, &PODS, from_namespace, pod)?;
            let ends = pod.zip(required(&view, &SERVICES, to_namespace, service)?);
            ends.map(|(pod, service)| connection::examine(&view, pod, service, port)).unwrap_or_default()
        }
    };
    problems.stable_sort_by_cached_key(|problem| (problem.severity, problem.object.namespace.clone()));
    if view.is_complete() {
        add_logs(&view, &mut problems);
        scheduling::add_advice(&view, &mut problems);
    }
    if !view.is_complete() {
        return Ok(Step::Read(view.missing.take()));
    }
    let has_checked_nothing = view.is_overview && !view.has_contents.get();
    let mut report =
        Report { problems, unknown: view.unknown.take().into_iter().collect(), has_checked_nothing };
    report.make_printable();
    Ok(Step::Done(report))
}

/// An object that the scope names. `None` until it has been read.
fn required<'a>(
    view: &View<'a>,
    resource: &Resource,
    namespace: &str,
    name: &str,
) -> Result<Option<&'a Value>, Error> {
    match view.get(resource, namespace, name) {
        Lookup::Found(object) => Ok(Some(object)),
        Lookup::Missing => {
            let place = if namespace.is_empty() { "" } else { " in the namespace " };
            let text = format!("there is no {}{place}{namespace}", ObjectRef::new(resource, namespace, name));
            Err(Error::NotFound(printable(&text, usize::MAX)))
        }
        Lookup::Unknown => match view.unknown.borrow().first() {
            Some(failure) => Err(Error::Unreadable(printable(failure, usize::MAX))),
            None => Ok(None),
        },
    }
}

fn add_logs(view: &View, problems: &mut [Problem]) {
    let mut requested = 0;
    for problem in problems {
        let Some(FollowUp::Log(source)) = &problem.follow_up else { continue };
        requested += 1;
        if requested <= MAX_LOGS
            && let Some(Response::Log(log)) = view.read(Read::Log(source.clone()))
        {
            problem.logs = log.trim_end().lines().rev().take(LOG_LINES).map(str::to_owned).collect();
            problem.logs.reverse();
        }
    }
    if requested > MAX_LOGS {
        let rest = count(requested - MAX_LOGS, "more problem");
        view.note_unknown(format!("no logs were read for {rest}; ask about one object"));
    }
}
