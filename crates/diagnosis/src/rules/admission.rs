//! Pods that a controller could not create, because of a quota or another admission plugin.

use apimachinery::quantity::Quantity;
use tree::{Value, json};

use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::QUOTAS;
use crate::text::between;

/// `message` is the API server's, and `missing` the number of pods that the workload lacks.
pub fn refused(workload: &Value, finding: &str, message: &str, missing: i64) -> Problem {
    let namespace = workload.namespace();
    let message = message.split_once("is forbidden: ").map_or(message, |(_, reason)| reason);
    let quota = |name: &str, summary: String, finding_of_quota: &str| {
        let object = ObjectRef::new(&QUOTAS, namespace, name);
        Problem::new(Cause::QuotaExceeded, object, finding_of_quota, summary).via(workload, finding)
    };
    let refusal =
        |summary: String| Problem::new(Cause::AdmissionRefused, workload, finding, summary).detail(message);
    if let Some(name) = between(message, "exceeded quota: ", ",") {
        let amounts = message.split_once(", ").unwrap_or_default().1;
        let problem = quota(name, format!("the quota {name} allows no further pod"), amounts);
        let problem = problem.fix("raise the quota, or use less in this namespace");
        return match sufficient_limits(amounts, missing.max(1)) {
            Some(hard) => {
                let patch = json!({"spec": {"hard": hard}}).to_string();
                problem.command(namespace, "patch resourcequota/{} -p {}", &[name, &patch])
            }
            None => problem,
        };
    }
    if let Some(name) = between(message, "failed quota: ", ":") {
        let needs = message.split_once(&format!("{name}: ")).unwrap_or_default().1;
        let problem = quota(name, format!("the quota {name} refuses pods without requests or limits"), needs);
        return problem.fix("set them in the pod template").command_on("edit", workload);
    }
    if let Some(level) = between(message, "violates PodSecurity \"", "\"") {
        let problem = refusal(format!("its pods violate the namespace's Pod Security level {level}"));
        return problem.fix("set these fields in the pod template").command_on("edit", workload);
    }
    if let Some(name) = between(message, "failed calling webhook \"", "\"") {
        return refusal(format!("the admission webhook {name} does not respond"))
            .fix("repair the webhook's Service, or delete its configuration if it is left over")
            .command("", "get validatingwebhookconfigurations,mutatingwebhookconfigurations", &[]);
    }
    if let Some(name) = between(message, "serviceaccount \"", "\"").filter(|_| message.contains("not found"))
    {
        let problem = refusal(format!("the ServiceAccount {name} does not exist"));
        return problem.fix("create it").command(namespace, "create serviceaccount {}", &[name]);
    }
    let webhook =
        between(message, "admission webhook \"", "\"").map(|name| format!("the admission webhook {name}"));
    let policy = || {
        between(message, "ValidatingAdmissionPolicy '", "'")
            .map(|name| format!("the admission policy {name}"))
    };
    refusal(format!("{} refuses its pods", webhook.or_else(policy).as_deref().unwrap_or("the API server")))
        .fix("change the pod template as the message says")
        .command_on("edit", workload)
}

/// The limits that admit so many more pods, from `requested: a=1,b=2, used: a=3,b=4, limited: …`.
fn sufficient_limits(amounts: &str, pods: i64) -> Option<Value> {
    let section = |name: &str| -> Option<Vec<(&str, Quantity)>> {
        let pairs = between(amounts, name, ", ")?.split(',').map(|pair| pair.split_once('='));
        pairs.map(|pair| Some((pair?.0, Quantity::parse(pair?.1).ok()?))).collect()
    };
    let used = section("used: ")?;
    let limits = section("requested: ")?.into_iter().map(|(name, mut total)| {
        total.mul(pods);
        total.add(&used.iter().find(|(other, _)| *other == name)?.1);
        Some((name, total.to_string()))
    });
    limits.collect()
}
