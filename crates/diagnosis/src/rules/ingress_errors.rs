//! What an Ingress's controller says that it cannot serve. The status has the present errors. Events have their
//! details, and outlast them.

use std::collections::BTreeSet;

use ordered::CollectOrdered;
use tree::Value;

use crate::fields::Fields;
use crate::report::{Cause, Problem};
use crate::resource::SERVICES;
use crate::text::between;
use crate::view::View;

/// `has_missing_backend`: another rule has found a Service or a port that does not exist.
pub fn examine(view: &View, ingress: &Value, has_missing_backend: bool) -> Vec<Problem> {
    let ports = ingress.items("status.loadBalancer.ingress").iter().flat_map(|entry| entry.items("ports"));
    let errors: BTreeSet<&str> =
        ports.map(|port| port.text("error")).filter(|it| !it.is_empty()).collect_set();
    let mut problems = Vec::new();
    for error in errors {
        let reason = error.rsplit('/').next().unwrap_or(error);
        let events = view.events(ingress).into_iter().filter(|event| event.text("reason") == reason);
        let mut messages = events.map(|event| event.text("message"));
        let problem = |summary: &str| {
            Problem::new(Cause::IngressError, ingress, format!("its status has the error {error}"), summary)
        };
        match messages.find(|message| is_current(view, ingress, reason, message)) {
            Some(message) => problems.push(with_fix(problem(message), ingress, message)),
            None if reason == "InvalidBackend" && has_missing_backend => {}
            None => {
                let problem = problem("its controller cannot serve all of it").fix("see its events");
                problems.push(problem.command_on("describe", ingress));
            }
        }
    }
    problems
}

/// The annotation that a message begins with.
fn annotation(message: &str) -> Option<&str> {
    message.strip_prefix("the annotation ")?.split([' ', ':']).next().filter(|key| key.contains('/'))
}

/// Whether an event may be about an error that the Ingress still has, and that no other rule finds.
fn is_current(view: &View, ingress: &Value, reason: &str, message: &str) -> bool {
    if reason != "InvalidBackend" {
        let is_there = |key: &str| !ingress.at("metadata.annotations")[key].is_null();
        return message.contains(" with 503") && annotation(message).is_none_or(is_there);
    }
    match between(message, "the Service ", " ") {
        Some(name) if message.contains(" is an ExternalName") => {
            let service = view.get(&SERVICES, ingress.namespace(), name).found();
            service.is_some_and(|service| service.text("spec.type") == "ExternalName")
        }
        _ => !message.ends_with(" does not exist") && !message.contains(" has no TCP port "),
    }
}

fn with_fix(problem: Problem, ingress: &Value, message: &str) -> Problem {
    let is_unsupported = message.contains(" is not supported;") || message.contains(" is refused;");
    if message.contains("--ingress-external-names") {
        let fix = "if all who may create Services may publish machines outside the cluster, allow that";
        problem.fix(fix).host_command("a server", "corten config set ingress-external-names=true", &[])
    } else if let Some(key) = annotation(message).filter(|_| is_unsupported) {
        let fix = "the annotation asks for a protection: give that in another way, and then remove it";
        problem.fix(fix).command(ingress.namespace(), "annotate ingress/{} {}-", &[ingress.name(), key])
    } else if let Some(name) = message.strip_prefix("the Service ").and_then(|rest| rest.split(' ').next()) {
        problem.fix("correct the Service").command(ingress.namespace(), "edit service/{}", &[name])
    } else {
        problem.fix("correct what the message names").command_on("edit", ingress)
    }
}
