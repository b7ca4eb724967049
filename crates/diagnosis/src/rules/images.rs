//! Images that cannot be pulled: because of the name, the credentials or the registry.

use super::containers::Container;
use super::owners;
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::SECRETS;
use crate::text::some_of;
use crate::view::View;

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
const REGISTRY_PHRASES: [&str; 6] =
    ["failed to do request", "timeout", "deadline exceeded", "connection re", "bad gateway", "unavailable"];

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

fn registry(image: &str) -> &str {
    let host = image.split_once('/').unwrap_or_default().0;
    if host.contains(['.', ':']) || host == "localhost" { host } else { "docker.io" }
}

pub fn examine(view: &View, container: &Container) -> Problem {
    let Container { pod, spec, status, name, .. } = container;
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
    let problem = |cause, summary: String| Problem::new(cause, *pod, reason, summary).detail(cause_text);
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
    let (host, node) = (registry(image), pod.text("spec.nodeName"));
    match (reason, classify(error, image)) {
        ("InvalidImageName", _) => {
            set_image(problem(Cause::ImageName, format!("{image} is not a valid image name")))
        }
        ("ErrImageNeverPull", _) => problem(
            Cause::ImagePull,
            format!("the image {image} is not on the node, and imagePullPolicy is Never"),
        )
        .fix(format!("import the image on {node}, or change the policy")),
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
            let fix = match error.to_lowercase().replace(' ', "") {
                text if text.contains("toomanyrequests") => {
                    "its rate limit is reached: log in, or use a mirror".to_owned()
                }
                text if text.contains("x509:") => format!("make the node {node} trust the registry's CA"),
                _ => {
                    format!("check the registry's name, and that it is up and reachable from the node {node}")
                }
            };
            problem(Cause::ImageRegistry, format!("the node cannot pull from the registry {host}")).fix(fix)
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
