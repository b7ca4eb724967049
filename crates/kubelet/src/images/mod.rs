//! The image manager: applies the pull policy, and pulls images with back-off.

pub mod access;
pub mod credentials;
pub mod gc;
pub mod origins;
pub mod providers;
mod pull_limit;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use api::core::v1::{Container, Pod, Secret};
use apimachinery::clock::Clock;
use cri::v1;

use self::access::plan::{ImageRequest, Verdict};
use self::access::{Access, PullGuard};
use self::credentials::{credentials, of_node};
use self::gc::uses::Uses;
use self::origins::Grant;
use self::providers::Providers;
use crate::config::Config;
use crate::events::Events;
use crate::pod::backoff::Backoff;
use crate::pod::runtime_state::PodRuntimeState;
use crate::pod::spec;
use crate::pod::start_error::{Reason, StartError};

/// Pulls images, with back-off per pod and image.
pub struct Images {
    client: cri::Client,
    clock: Arc<dyn Clock>,
    events: Events,
    state: Mutex<State>,
    pull_limit: pull_limit::PullLimit,
    pub uses: Uses,
    access: Access,
    /// Whether only pulled images may be garbage-collected.
    only_pulled: bool,
    root_dir: std::path::PathBuf,
    /// The file with the node's own registry credentials. It need not exist.
    docker_config: std::path::PathBuf,
    providers: Providers,
}

struct State {
    backoff: Backoff,
    /// The last pull error, shown during the back-off.
    errors: BTreeMap<String, String>,
}

impl Images {
    pub fn new(
        client: cri::Client,
        clock: Arc<dyn Clock>,
        events: Events,
        providers: Providers,
        config: &Config,
    ) -> Images {
        let state = State { backoff: Backoff::up_to(crate::pod::backoff::LONGEST), errors: BTreeMap::new() };
        let access = Access::new(&config.root_dir, config.image_verification.clone());
        let only_pulled = config.image_gc.only_pulled;
        Images {
            client,
            clock,
            events,
            state: Mutex::new(state),
            pull_limit: pull_limit::PullLimit::new(config),
            uses: Uses::default(),
            access,
            only_pulled,
            root_dir: config.root_dir.clone(),
            docker_config: config.root_dir.join("config.json"),
            providers,
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ensures that a container's image is present and that the pod may use it. Returns the runtime's
    /// reference to the image.
    pub async fn ensure(
        &self,
        pod: &Pod,
        container: &Container,
        secrets: &[Arc<Secret>],
        sandbox: &v1::PodSandboxConfig,
        observed: &PodRuntimeState,
    ) -> Result<String, StartError> {
        let requested = container.image.as_deref().unwrap_or_default();
        let image = with_default_tag(requested).map_err(|e| {
            let message = format!("Failed to apply default image tag {requested:?}: {e}");
            self.events.container(pod, &container.name, true, "InspectFailed", &message);
            StartError::new(Reason::InvalidImageName, message)
        })?;
        let default_policy = if image.ends_with(":latest") { "Always" } else { "IfNotPresent" };
        let policy = container.image_pull_policy.as_deref().unwrap_or(default_policy);
        if policy != "Always" {
            let found = self.client.image_status(&image).await.map_err(|e| {
                let message = format!("Failed to inspect image {image:?}: {e}");
                self.events.container(pod, &container.name, true, "InspectFailed", &message);
                StartError::new(Reason::ImageInspectError, message)
            })?;
            let grants: Vec<Grant> =
                credentials(&image, secrets).into_iter().map(|(_, grant)| grant).collect();
            let has_run = found
                .as_ref()
                .is_some_and(|found| observed.containers.iter().any(|c| is_of(found, &c.image_ref)));
            let claim = ImageRequest { name: &image, grants: &grants, has_run, may_pull: policy != "Never" };
            let mut verdict = found.as_ref().map_or(claim.denied(), |found| self.access.judge(found, &claim));
            if let Some(found) = found.as_ref().filter(|_| verdict != Verdict::Use)
                && let Some(grant) = self.providers.grant(pod, &image).await
            {
                verdict = self.access.judge(found, &ImageRequest { grants: &[grant], ..claim });
            }
            if let (Some(found), Verdict::Use) = (found, verdict) {
                let message = format!(
                    "Container image {requested:?} already present on machine and can be accessed by the pod"
                );
                self.events.container(pod, &container.name, false, "Pulled", &message);
                self.uses.touch(&found.id);
                return Ok(found.id);
            }
            if verdict == Verdict::Refuse {
                let message =
                    format!("Container image {requested:?} is not present with pull policy of Never");
                self.events.container(pod, &container.name, true, "ErrImageNeverPull", &message);
                return Err(StartError::new(Reason::ErrImageNeverPull, message));
            }
        }
        self.pull(pod, container, requested, &image, secrets, sandbox).await
    }

    /// Ensures the images that a container mounts as volumes.
    pub async fn volumes(
        &self,
        pod: &Pod,
        container: &Container,
        secrets: &[Arc<Secret>],
        sandbox: &v1::PodSandboxConfig,
        observed: &PodRuntimeState,
    ) -> Result<BTreeMap<String, v1::ImageSpec>, StartError> {
        let mut images = BTreeMap::new();
        let mounted = |name: &str| container.volume_mounts.iter().flatten().any(|mount| mount.name == name);
        for volume in spec::spec(pod).volumes.iter().flatten().filter(|volume| mounted(&volume.name)) {
            let Some(source) = &volume.image else { continue };
            let requested = Container {
                name: container.name.clone(),
                image: source.reference.clone(),
                image_pull_policy: source.pull_policy.clone(),
                ..Container::default()
            };
            let image = self.ensure(pod, &requested, secrets, sandbox, observed).await?;
            let user_specified_image = source.reference.clone().unwrap_or_default();
            let spec = v1::ImageSpec { image, user_specified_image, ..v1::ImageSpec::default() };
            images.insert(volume.name.clone(), spec);
        }
        Ok(images)
    }

    async fn pull(
        &self,
        pod: &Pod,
        container: &Container,
        requested: &str,
        image: &str,
        secrets: &[Arc<Secret>],
        sandbox: &v1::PodSandboxConfig,
    ) -> Result<String, StartError> {
        let key = format!("{}_{image}", spec::uid(pod));
        let waiting = self.state().backoff.until_since_update(&key, self.clock.now());
        if let Some(until) = waiting {
            let mut message = format!("Back-off pulling image {requested:?}");
            self.events.container(pod, &container.name, false, "BackOff", &message);
            if let Some(error) = self.state().errors.get(&key) {
                message = format!("{message}: {error}");
            }
            return Err(StartError { reason: Reason::ImagePullBackOff, message, again: Some(until) });
        }
        self.events.container(
            pod,
            &container.name,
            false,
            "Pulling",
            &format!("Pulling image {requested:?}"),
        );
        let requested_at = tokio::time::Instant::now();
        // A slow plugin must not hold up the pulls of other images.
        let credentials = self.pull_credentials(pod, container, image, secrets).await;
        let turn = self.pull_limit.acquire().await;
        let (before, pulling) = if credentials.iter().all(|(_, grant)| grant.is_none()) {
            (if self.only_pulled { self.client.list_images().await.ok() } else { None }, None)
        } else {
            let (before, pulling) =
                self.announce(image).await.map_err(|e| self.failed(pod, container, key.clone(), e))?;
            (Some(before), Some(pulling))
        };
        let had = self.client.image_status(image).await.ok().flatten();
        let begun = tokio::time::Instant::now();
        let mut last = None;
        for (auth, grant) in credentials {
            match self.client.pull_image(image, auth, Some(sandbox.clone())).await {
                Ok(reference) => {
                    let (pulled, waited) = (begun.elapsed(), requested_at.elapsed());
                    let found = self.client.image_status(&reference).await.ok().flatten();
                    if let Some(found) = &found {
                        self.uses.touch(&found.id);
                        if let Err(error) = self.access.pulled(pulling, before.as_deref(), found, grant) {
                            tracing::warn!(image = found.id, "writing the image pull record: {error}");
                        }
                    }
                    drop(turn);
                    if found.as_ref().map(|found| &found.id) != had.as_ref().map(|had| &had.id) {
                        self.client.sync_images().await;
                    }
                    let size = found.map(|i| i.size);
                    let message = format!(
                        "Successfully pulled image {requested:?} in {} ({} including waiting). Image size: {} bytes.",
                        go_millis(pulled),
                        go_millis(waited),
                        size.unwrap_or_default()
                    );
                    self.events.container(pod, &container.name, false, "Pulled", &message);
                    return Ok(reference);
                }
                Err(error) => last = Some(error),
            }
        }
        if let Some(pulling) = pulling {
            // Resolve the intent at once, because the image may be preloaded next.
            drop(pulling);
            self.settle().await;
        }
        let mut error = last.map(|e| describe(&e)).unwrap_or_default();
        if container.image_pull_policy.as_deref() == Some("Always")
            && had.is_some_and(|it| self.is_imported(&it))
        {
            // `corten why` looks for this phrase.
            error += "; the image was imported on this node, but imagePullPolicy is Always";
        }
        Err(self.failed(pod, container, key, error))
    }

    fn is_imported(&self, image: &v1::Image) -> bool {
        origins::imported(&self.root_dir)
            .is_ok_and(|all| origins::names(image).any(|name| all.contains(name)))
    }

    /// The credentials to try in turn: the pod's secrets, the node's file, then the providers'. Without any,
    /// the pull is anonymous.
    async fn pull_credentials(
        &self,
        pod: &Pod,
        container: &Container,
        image: &str,
        secrets: &[Arc<Secret>],
    ) -> Vec<(Option<v1::AuthConfig>, Option<Grant>)> {
        let (provided, errors) = self.providers.credentials(pod, image).await;
        for error in errors {
            self.events.container(pod, &container.name, true, "FailedCredentialProvider", &error);
        }
        let of_pod = credentials(image, secrets).into_iter().map(|(auth, grant)| (auth, Some(grant)));
        let of_node = of_node(image, &self.docker_config).into_iter().map(|auth| (auth, None));
        let all: Vec<_> =
            of_pod.chain(of_node).chain(provided).map(|(auth, grant)| (Some(auth), grant)).collect();
        if all.is_empty() { vec![(None, None)] } else { all }
    }

    /// Records an event for a failed pull, and starts the back-off for `key`.
    fn failed(&self, pod: &Pod, container: &Container, key: String, error: String) -> StartError {
        let requested = container.image.as_deref().unwrap_or_default();
        let message = format!("Failed to pull image {requested:?}: {error}");
        self.events.container(pod, &container.name, true, "Failed", &message);
        let mut state = self.state();
        let now = self.clock.now();
        // This is the only cleanup of the entries of deleted pods.
        for old in state.backoff.prune(now) {
            state.errors.remove(&old);
        }
        state.backoff.next(&key, now, now);
        state.errors.insert(key, format!("ErrImagePull: {error}"));
        StartError::new(Reason::ErrImagePull, error)
    }

    /// Writes the intent for a pull with a secret, and returns the runtime's images before the pull.
    async fn announce(&self, image: &str) -> Result<(Vec<v1::Image>, PullGuard), String> {
        self.settle().await;
        let before = self.client.list_images().await.map_err(|e| describe(&e))?;
        let pulling = self
            .access
            .announce(image, &before)
            .map_err(|e| format!("writing the image pull intent: {e}"))?;
        Ok((before, pulling))
    }

    /// Writes records for the images left by interrupted pulls. Until that succeeds, the intents deny access
    /// to them.
    pub async fn settle(&self) {
        let abandoned = self.access.abandoned().unwrap_or_default();
        if !abandoned.is_empty()
            && let Ok(present) = self.client.list_images().await
            && let Err(error) = self.access.settle(&abandoned, &present)
        {
            tracing::warn!("writing the records of interrupted image pulls: {error}");
        }
    }
}

/// Whether a container status' `image_ref` refers to an image. cri-dockerd puts `docker://` or
/// `docker-pullable://` before it.
fn is_of(image: &v1::Image, reference: &str) -> bool {
    let reference = reference.split_once("://").map_or(reference, |(_, rest)| rest);
    image.id == reference || image.repo_digests.iter().any(|name| name == reference)
}

/// Formats a gRPC error as Go does.
pub fn describe(error: &cri::Error) -> String {
    match error {
        cri::Error::Call { code, message, .. } => format!("rpc error: code = {code:?} desc = {message}"),
        other => other.to_string(),
    }
}

/// Formats a duration as Go does, to the millisecond: `1.234s`, `56ms`.
fn go_millis(d: std::time::Duration) -> String {
    go_compat::format_std_duration(std::time::Duration::new(d.as_secs(), d.subsec_millis() * 1_000_000))
}

/// Checks a reference and adds `:latest` where it has neither tag nor digest.
pub fn with_default_tag(image: &str) -> Result<String, String> {
    let invalid = |why: &str| format!("couldn't parse image name {image:?}: invalid reference format{why}");
    let (rest, digest) = image.split_once('@').map_or((image, None), |(r, d)| (r, Some(d)));
    let slash = rest.rfind('/').map_or(0, |at| at + 1);
    let (name, tag) = match rest[slash..].rfind(':') {
        Some(colon) => (&rest[..slash + colon], Some(&rest[slash + colon + 1..])),
        None => (rest, None),
    };
    let (host, path) = match name.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (Some(host), path),
        _ => (None, name),
    };
    let part_fine = |part: &str| {
        let ends = part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.ends_with(|c: char| c.is_ascii_alphanumeric());
        ends && part.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
    };
    let host_fine = host.is_none_or(|h| {
        !h.is_empty()
            && h.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':' | '[' | ']'))
    });
    if !host_fine || !path.split('/').all(part_fine) {
        return Err(invalid(""));
    }
    if path.chars().any(|c| c.is_ascii_uppercase()) {
        return Err(invalid(&format!(": repository name ({path}) must be lowercase")));
    }
    let tag_fine = |t: &str| {
        !t.is_empty()
            && t.len() <= 128
            && !t.starts_with(['.', '-'])
            && t.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))
    };
    if tag.is_some_and(|t| !tag_fine(t)) {
        return Err(invalid(""));
    }
    let digest_fine = |d: &str| {
        d.split_once(':').is_some_and(|(algorithm, hex)| {
            !algorithm.is_empty() && hex.len() >= 32 && hex.chars().all(|c| c.is_ascii_hexdigit())
        })
    };
    if digest.is_some_and(|d| !digest_fine(d)) {
        return Err(invalid(""));
    }
    Ok(if tag.is_none() && digest.is_none() { format!("{image}:latest") } else { image.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_runtimes_image_reference_is_recognized() {
        let image = v1::Image {
            id: "sha256:5a".into(),
            repo_digests: vec!["a.test/b@sha256:95".into()],
            ..Default::default()
        };
        for reference in
            ["sha256:5a", "a.test/b@sha256:95", "docker://sha256:5a", "docker-pullable://a.test/b@sha256:95"]
        {
            assert!(is_of(&image, reference), "{reference}");
        }
        assert!(!is_of(&image, "docker://sha256:95"));
    }

    #[test]
    fn references() {
        let digest = "a".repeat(64);
        for (image, expect) in [
            ("busybox", Ok("busybox:latest".to_owned())),
            ("busybox:1", Ok("busybox:1".into())),
            ("localhost:5000/a/b", Ok("localhost:5000/a/b:latest".into())),
            (&format!("x.io/a@sha256:{digest}"), Ok(format!("x.io/a@sha256:{digest}"))),
            ("Busybox", Err("must be lowercase")),
            ("a b", Err("invalid reference format")),
            ("", Err("invalid reference format")),
            ("a:", Err("invalid reference format")),
            ("-a", Err("invalid reference format")),
        ] {
            match (with_default_tag(image), expect) {
                (Ok(got), Ok(expect)) => assert_eq!(got, expect),
                (Err(got), Err(expect)) => assert!(got.contains(expect), "{image}: {got}"),
                (got, expect) => panic!("{image}: {got:?} instead of {expect:?}"),
            }
        }
    }

    #[test]
    fn durations_print_as_in_go() {
        for (ms, expect) in [(56, "56ms"), (1200, "1.2s"), (2000, "2s"), (61_005, "1m1.005s")] {
            assert_eq!(go_millis(std::time::Duration::from_millis(ms)), expect);
        }
    }
}
