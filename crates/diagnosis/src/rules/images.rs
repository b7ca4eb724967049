//! Images that cannot be pulled: because of the name, the credentials, the registry, a mirror or the pull policy.

use std::rc::Rc;

use tree::{Value, json};

use super::containers::Container;
use super::{nodes, owners, registries};
use crate::fields::Fields;
use crate::listing::Index;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::{NODES, SECRETS};
use crate::text::{first_of, some_of};
use crate::view::View;

static BY_IMAGE: Index = Index {
    name: "images",
    keys: |node| {
        let names = node.items("status.images").iter().flat_map(|image| image.items("names"));
        names.filter_map(Value::as_str).map(str::to_owned).collect()
    },
};

/// Phrases in the errors of containerd, CRI-O and registries, in lower case. The first match decides.
const PHRASES: [(Cause, &[&str]); 3] = [
    (
        Cause::ImageRegistry,
        &["dial tcp", "x509:", "tls:", "too many requests", "toomanyrequests", "proxyconnect"],
    ),
    (
        Cause::ImageCredentials,
        &["unauthorized", "authorization failed", "denied", "403 forbidden", "authenticat", "no basic auth"],
    ),
    (
        Cause::ImageName,
        &["not found", "manifest unknown", "name unknown", "no match for platform", "invalid reference"],
    ),
];

/// Phrases that point to the registry when no other matches.
const REGISTRY_PHRASES: [&str; 7] = [
    "failed to do request",
    "timeout",
    "deadline exceeded",
    "connection re",
    "bad gateway",
    "unavailable",
    "internal server error",
];

/// What Corten's kubelet adds to the error of a pull that only the policy asked for.
const IMPORTED: &str = "; the image was imported on this node, but imagePullPolicy is Always";

fn classify(error: &str, image: &str) -> Cause {
    // The image's own name may contain any word.
    let repository = image.split('@').next().unwrap_or(image);
    let repository =
        repository.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(repository, |it| it.0);
    let path = repository.split_once('/').map_or(repository, |(_, path)| path);
    let error = error.replace(&format!("\"{image}\""), "").replace(&format!("/{path}"), "").to_lowercase();
    let has_any = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
    let fallback = if has_any(&REGISTRY_PHRASES) { Cause::ImageRegistry } else { Cause::ImagePull };
    PHRASES.iter().find(|(_, phrases)| has_any(phrases)).map_or(fallback, |(cause, _)| *cause)
}

pub fn examine(view: &View, container: &Container) -> Problem {
    let Container { pod, spec, status, .. } = container;
    let (image, reason) = (spec.text("image"), status.text("state.waiting.reason"));
    let mut error = status.text("state.waiting.message");
    // Before v1.32, the message of a back-off does not have the error.
    if reason == "ImagePullBackOff" && classify(error, image) == Cause::ImagePull {
        let start = format!("Failed to pull image \"{image}\"");
        let mut messages = view.events(pod).into_iter().map(|event| event.text("message"));
        error = messages.find(|message| message.starts_with(&start)).unwrap_or(error);
    }
    // Each layer repeats the image's name, and the last one has the cause.
    let cause_text = error.rsplit(&format!("{image}\": ")).next().unwrap_or(error);
    let problem = of_error(view, container, cause_text.trim_end_matches(IMPORTED));
    if reason == "InvalidImageName" {
        return problem;
    }
    let node = pod.text("spec.nodeName");
    let holders = nodes_with(view, image);
    let has_image = holders.binary_search(&node).is_ok();
    let is_here = has_image && spec.text("imagePullPolicy") == "Always";
    // An image that the registry does not offer cannot have come from there.
    if error.ends_with(IMPORTED) || is_here && problem.cause == Cause::ImageName {
        let summary =
            format!("the image {image} is on the node, but imagePullPolicy Always asks the registry");
        let problem = Problem { cause: Cause::ImagePullPolicy, summary, ..problem };
        keep_image(problem.detail("Always is the default for the tag latest, and for no tag"), container)
    } else if is_here {
        problem
            .detail(format!("{node} has a copy of the image, which imagePullPolicy IfNotPresent would use"))
    } else if !holders.is_empty() && !has_image {
        problem.detail(format!(
            "the image is on {}; if you imported it there, do so on {node} too",
            first_of(holders.len(), holders.iter())
        ))
    } else {
        problem
    }
}

/// The nodes whose status lists the image. Each lists only its largest ones.
fn nodes_with<'a>(view: &View<'a>, image: &str) -> Rc<[&'a str]> {
    let has_version = image.rsplit('/').next().is_some_and(|name| name.contains([':', '@']));
    let name = if has_version { image.to_owned() } else { format!("{image}:latest") };
    let forms = [format!("docker.io/{name}"), format!("docker.io/library/{name}"), name];
    view.names(format!("nodes with {image}"), || {
        let Some(nodes) = view.optional(|| view.listing(&NODES, "")) else { return Vec::new() };
        forms.iter().flat_map(|form| nodes.with_key(&BY_IMAGE, form)).map(Fields::name).collect()
    })
}

/// Sets the fix that changes the pull policy, which a pod cannot do in place.
fn keep_image(problem: Problem, container: &Container) -> Problem {
    let (pod, change) = (container.pod, "set imagePullPolicy to IfNotPresent");
    let list = if container.title.starts_with("init") { "initContainers" } else { "containers" };
    let entries = json!([{"name": container.name, "imagePullPolicy": "IfNotPresent"}]);
    let patch = json!({"spec": Value::from_iter([(list, entries)])});
    match owners::rolling_workload(pod) {
        Some(workload) => {
            let patch = json!({"spec": {"template": patch}}).to_string();
            problem.fix(change).command(pod.namespace(), "patch {} -p {}", &[&workload.to_string(), &patch])
        }
        None if pod.controller().is_none() => problem
            .fix(format!("{change}, and create the pod again"))
            .command(
                pod.namespace(),
                "patch pod/{} --dry-run=client -o yaml -p {}",
                &[pod.name(), &patch.to_string()],
            )
            .piped_into("replace --force -f -"),
        None => owners::change_spec(problem, pod, change),
    }
}

/// The problem that the error itself names.
fn of_error(view: &View, container: &Container, error: &str) -> Problem {
    let Container { pod, spec, status, name, .. } = container;
    let (image, reason) = (spec.text("image"), status.text("state.waiting.reason"));
    let (host, node) = (registries::of_image(image), pod.text("spec.nodeName"));
    let errors = registries::split(error, host);
    let problem = |cause, summary: String| {
        errors.iter().fold(Problem::new(cause, *pod, reason, summary), |problem, it| problem.detail(it.text))
    };
    let set_image = |problem: Problem| {
        let is_bare = pod.controller().is_none();
        match owners::rolling_workload(pod).or_else(|| is_bare.then(|| (*pod).into())) {
            Some(target) => problem.fix("correct the image's name or tag").command(
                pod.namespace(),
                "set image {} {}=IMAGE",
                &[&target.to_string(), name],
            ),
            None => owners::change_spec(problem, pod, "correct the image's name or tag"),
        }
    };
    // If all hosts lack the image, its name is wrong. Otherwise the first mirror should have served it.
    let is_absent = errors.iter().all(|it| classify(it.text, image) == Cause::ImageName);
    if let Some(mirror) = errors.iter().find(|it| it.is_mirror && !is_absent) {
        let kind = classify(mirror.text, image);
        let failure = match kind {
            Cause::ImageName => format!("does not have {image}, and the registry fails"),
            Cause::ImageCredentials => format!("refuses access to {image}"),
            _ => "fails".to_owned(),
        };
        let summary = format!("the mirror {} of {host} {failure}", mirror.host(host));
        return mirror.fix_mirror(problem(Cause::ImageMirror, summary), kind, host, node);
    }
    match (reason, classify(error, image)) {
        _ if error.to_lowercase().contains("no space left") => {
            let summary = format!("the disk of the node {node} has no space for the image {image}");
            nodes::free_disk_space(problem(Cause::ImagePull, summary), node)
        }
        ("InvalidImageName", _) => {
            set_image(problem(Cause::ImageName, format!("{image} is not a valid image name")))
        }
        ("ErrImageNeverPull", _) => problem(
            Cause::ImagePull,
            format!("the image {image} is not on the node, and imagePullPolicy is Never"),
        )
        .fix("import the image, or change the policy")
        .host_command(node, "corten image import FILE", &[]),
        (_, Cause::ImageName) if error.contains("no match for platform") => set_image(problem(
            Cause::ImageName,
            format!("the image {image} does not exist for the node's platform"),
        )),
        (_, Cause::ImageName) => {
            set_image(problem(Cause::ImageName, format!("the image {image} does not exist")))
        }
        (_, Cause::ImageCredentials) => {
            let summary = format!("the registry refuses access to {image}");
            credentials(view, container, problem(Cause::ImageCredentials, summary), host)
        }
        (_, Cause::ImageRegistry) => {
            let problem =
                problem(Cause::ImageRegistry, format!("the node cannot pull from the registry {host}"));
            errors[0].fix_connection(problem, host, node)
        }
        _ => problem(
            Cause::ImagePull,
            format!("the image {image} cannot be pulled, and the cause is not known"),
        )
        .fix(format!("see the pod's events, and the runtime's log on the node {node}"))
        .command_on("describe", *pod),
    }
}

fn credentials(view: &View, container: &Container, problem: Problem, host: &str) -> Problem {
    let namespace = container.pod.namespace();
    let create = |problem: Problem, name: &str| {
        let template = "create secret docker-registry {} --docker-server={} --docker-username=USER --docker-password=PASSWORD";
        problem.command(namespace, template, &[name, host])
    };
    let names: Vec<&str> =
        container.pod.items("spec.imagePullSecrets").iter().map(|it| it.text("name")).collect();
    if names.is_empty() {
        let problem = problem.detail("registries respond in the same way if the repository does not exist");
        let fix = "check the image's name; if it is private, create a Secret and add it to the pod's imagePullSecrets";
        return create(problem.fix(fix), "registry-login");
    }
    let existing = view.metadata(&SECRETS, namespace);
    match names
        .iter()
        .find(|name| existing.is_some_and(|all| all.iter().all(|secret| secret.name() != **name)))
    {
        Some(name) => {
            let mut problem = create(problem.fix(format!("create the pull Secret {name}")), name);
            let object = ObjectRef::new(&SECRETS, namespace, name);
            problem.chain.push(crate::Link { object, finding: "does not exist".to_owned() });
            problem
        }
        None => problem
            .fix(format!("check the image's name, and the credentials for {host} in {}", some_of(names))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        for (image, error, expect) in [
            (
                "a",
                "pull access denied, repository does not exist or may require authorization",
                Cause::ImageCredentials,
            ),
            ("r.test/a:1", "reading manifest 1 in r.test/a: manifest unknown", Cause::ImageName),
            ("r.test/authenticator:1", "r.test/authenticator:1: not found", Cause::ImageName),
            ("r.test/a", "dial tcp: lookup r.test: no such host", Cause::ImageRegistry),
            ("r.test/a", "tls: failed to verify certificate: x509: unknown authority", Cause::ImageRegistry),
            (
                "a",
                "429 Too Many Requests - Server message: toomanyrequests: authenticate",
                Cause::ImageRegistry,
            ),
            ("r.test/a", "unexpected status: 503 Service Unavailable", Cause::ImageRegistry),
            ("timeout", "Back-off pulling image \"timeout\"", Cause::ImagePull),
            ("a", "no space left on device", Cause::ImagePull),
        ] {
            assert_eq!(classify(error, image), expect, "{error}");
        }
    }
}
