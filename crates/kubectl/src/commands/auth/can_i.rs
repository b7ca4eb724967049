//! `kubectl auth can-i`.

use http::Method;
use tree::{Value, json};

use crate::cli::{Args, Command, Flag};
use crate::object::ValueExt as _;
use crate::output::{escape_terminal, warn};
use crate::rest::Request;
use crate::tabwriter::{Layout, align};
use crate::{Context, Error, Result, fail, out, outln, policy_rules};

const RESOURCE_VERBS: &str = "* get list watch create update patch delete deletecollection use bind impersonate approve sign escalate attest";
const URL_VERBS: &str = "* get put post head options delete patch";

pub static COMMAND: Command = Command {
    usage: "(VERB TYPE[/NAME] | VERB /URL | --list)",
    description: "Prints yes or no, and exits with 1 for no.",
    examples: &[
        ("Check one action", "kubectl auth can-i create deployments"),
        (
            "Check it for a service account",
            "kubectl auth can-i get pods --subresource=log --as=system:serviceaccount:dev:ci",
        ),
        ("List all your permissions in a namespace", "kubectl auth can-i --list -n dev"),
    ],
    flags: &[&[
        Flag::bool("all-namespaces", "Check the action in all namespaces").short('A'),
        Flag::bool("quiet", "Print nothing").short('q'),
        Flag::string("subresource", "Check this subresource, such as log"),
        Flag::bool("list", "List the allowed actions"),
        Flag::bool("no-headers", "Leave out the header of --list"),
    ]],
    run: Some(run),
    ..Command::new("can-i", "Check whether an action is allowed")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    if args.bool("list") {
        return list(context, args);
    }
    let [verb, target] = &args.positional[..] else {
        fail!(
            "you must specify two arguments: verb resource or verb resource/resourceName.\nSee 'kubectl auth can-i -h' for help and examples."
        );
    };
    let (spec, known_verbs) = match target.starts_with('/') {
        true if !args.string("subresource").is_empty() => {
            fail!("--subresource can not be used with NonResourceURL")
        }
        true => (json!({"nonResourceAttributes": {"verb": verb, "path": target}}), URL_VERBS),
        false => {
            (json!({"resourceAttributes": resource_attributes(context, args, verb, target)?}), RESOURCE_VERBS)
        }
    };
    if !known_verbs.split(' ').any(|known| known == verb) {
        warn(&format!("verb '{verb}' is not a known verb\n"));
    }
    if args.bool("no-headers") {
        fail!("--no-headers cannot be set without --list specified");
    }
    let status = review(context, "SelfSubjectAccessReview", spec)?;
    let is_allowed = status["allowed"].is_true();
    let response = if is_allowed {
        vec!["yes"]
    } else {
        vec!["no", status["reason"].text(), status["evaluationError"].text()]
    };
    if !args.bool("quiet") {
        outln!(
            "{}",
            escape_terminal(
                &response.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" - ")
            )
        );
    }
    if is_allowed { Ok(()) } else { Err(Error::silent(1)) }
}

fn resource_attributes(context: &Context, args: &Args, verb: &str, target: &str) -> Result<Value> {
    let (typed, name) = target.split_once('/').unwrap_or((target, ""));
    let namespace = if args.bool("all-namespaces") { "" } else { context.namespace()? };
    let in_group =
        |group: &str| if group.is_empty() { String::new() } else { format!(" in group '{group}'") };
    let lower = typed.to_lowercase();
    let found =
        if typed == "*" { None } else { context.find_resource(|discovery| discovery.by_argument(&lower))? };
    match &found {
        Some(resource) if !resource.namespaced && !namespace.is_empty() => {
            warn(&format!(
                "resource '{}' is not namespace scoped{}\n",
                resource.plural,
                in_group(&resource.group)
            ));
        }
        None if !matches!(lower.as_str(), "*" | "users" | "groups") => {
            let (resource, group) = lower.split_once('.').unwrap_or((&lower, ""));
            warn(&format!("the server doesn't have a resource type '{resource}'{}\n", in_group(group)));
        }
        _ => {}
    }
    let (group, resource) = found.as_ref().map_or(("", typed), |found| (&found.group, &found.plural));
    let subresource = args.string("subresource");
    Ok(
        json!({"namespace": namespace, "verb": verb, "group": group, "resource": resource, "subresource": subresource, "name": name}),
    )
}

fn list(context: &Context, args: &Args) -> Result<()> {
    if !args.positional.is_empty() {
        fail!("list option must be specified with no arguments");
    }
    if args.bool("quiet") || args.bool("all-namespaces") || !args.string("subresource").is_empty() {
        fail!("list option can't be specified with neither quiet, all-namespaces nor subresource options");
    }
    let status = review(context, "SelfSubjectRulesReview", json!({"namespace": context.namespace()?}))?;
    if status["incomplete"].is_true() {
        warn(&format!("the list may be incomplete: {}", escape_terminal(status["evaluationError"].text())));
    }
    let header =
        (!args.bool("no-headers")).then(|| "Resources\tNon-Resource URLs\tResource Names\tVerbs".to_owned());
    let rules = [status["resourceRules"].items(), status["nonResourceRules"].items()].concat();
    let table: String =
        header.into_iter().chain(policy_rules::table_rows(&rules)).map(|row| row + "\n").collect();
    out!("{}", align(&escape_terminal(&table), Layout::TABLE));
    Ok(())
}

/// Returns the review's status.
fn review(context: &Context, kind: &str, spec: Value) -> Result<Value> {
    let request =
        Request::new(Method::POST, format!("/apis/authorization.k8s.io/v1/{}s", kind.to_lowercase()));
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": kind, "spec": spec});
    Ok(context.api()?.json(request.json(&review))?["status"].clone())
}
