//! Executes a plan: sets up cgroups, directories and volumes, and starts the sandbox and containers.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};

use api::core::v1::{Container, Pod, Secret};
use cri::v1;
use jiff::Timestamp;

use super::Worker;
use crate::cm::userns;
use crate::images::describe;
use crate::lifecycle;
use crate::pod::backoff::{container_key, go_duration};
use crate::pod::env::{self, Lookup, Sources};
use crate::pod::plan::{KillReason, Plan};
use crate::pod::runtime_state::{PodRuntimeState, State};
use crate::pod::start_error::{Reason, StartError};
use crate::pod::{container, hosts, sandbox, security, spec, status};
use crate::volumes::{claims, mounts};

/// The inputs for starting containers in one sandbox.
struct SandboxContext {
    sandbox_id: String,
    sandbox: v1::PodSandboxConfig,
    ips: Vec<String>,
    sources: Sources,
}

impl Worker {
    pub(super) fn sync_at(&mut self, at: Timestamp) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }

    /// Executes the plan. Returns whether anything changed, so that another sync is due.
    pub(super) async fn act(
        &mut self,
        pod: &Arc<Pod>,
        observed: &PodRuntimeState,
        plan: &Plan,
    ) -> Result<bool, String> {
        if plan.create_sandbox.is_some() && self.refuses(pod).await? {
            // Stop what is left of an earlier sandbox anyway.
            self.kill_all(pod, observed, spec::grace_seconds(pod)).await.map_err(|e| describe(&e))?;
            return Ok(self.verdict.is_some() || observed.has_running());
        }
        let starts =
            !(plan.start.is_empty() && plan.start_init.is_empty() && plan.start_ephemeral.is_empty());
        if plan.create_sandbox.is_some() || starts {
            let readiness = self.context.readiness.borrow().clone();
            if let (Err(why), false) = (&readiness.network, spec::host_network(pod)) {
                let message = format!("network is not ready: {why}");
                self.context.events.pod(pod, true, "NetworkNotReady", &message);
                return Err(message);
            }
        }
        if observed.ready_sandbox().is_some() && self.volumes.is_empty() {
            self.adopt_files(pod);
        }
        self.prepare(pod, observed.ips().to_vec()).await?;
        let mut done = false;
        if plan.kill_pod {
            if plan.create_sandbox.is_some() && plan.sandbox_id.is_some() {
                self.context.events.pod(
                    pod,
                    false,
                    "SandboxChanged",
                    "Pod sandbox changed, it will be killed and re-created.",
                );
            }
            let grace = spec::grace_seconds(pod);
            self.kill_all(pod, observed, grace).await.map_err(|e| describe(&e))?;
            done |= observed.has_running() || observed.sandboxes.iter().any(|s| s.ready);
        }
        for kill in &plan.kill {
            if let Some(seen) = observed.containers.iter().find(|c| c.id == kill.id) {
                let grace = self.grace_for(pod, &kill.name, kill.why);
                self.kill(pod, seen, &kill.message, grace).await.map_err(|e| describe(&e))?;
                done = true;
            }
        }
        if plan.resize_pod || !plan.resize.is_empty() {
            match self.resize(pod, &plan.resize).await {
                Ok(()) => done = true,
                // A resize may keep failing, and must not block container starts.
                Err(error) => {
                    tracing::debug!("resizing: {error}");
                    let now = self.context.clock.now();
                    self.sync_at(now.checked_add(super::RETRY).unwrap_or(now));
                }
            }
        }
        if !plan.kill.is_empty() && starts && plan.starts_can_wait(pod) {
            if plan.kill.iter().all(|kill| kill.why == KillReason::Changed) {
                self.writer.pause();
            }
            // Sync again, so that the restart count includes the instance that just exited.
            return Ok(true);
        }
        if plan.create_sandbox.is_none() && !starts {
            return Ok(done);
        }

        self.prepare_devices(pod).await?;
        let sandbox = self.sandbox_config(pod, plan, observed).await?;
        let (mut sandbox_id, mut ips) =
            (plan.sandbox_id.clone().unwrap_or_default(), observed.ips().to_vec());
        if plan.create_sandbox.is_some() {
            fs::create_dir_all(&sandbox.log_directory)
                .map_err(|e| format!("creating the log directory: {e}"))?;
            match self.run_sandbox(pod, sandbox.clone()).await {
                Ok(id) => sandbox_id = id,
                Err(text) => {
                    self.context.events.pod(
                        pod,
                        true,
                        "FailedCreatePodSandBox",
                        &format!("Failed to create pod sandbox: {text}"),
                    );
                    return Err(format!("creating the sandbox: {text}"));
                }
            }
            done = true;
            // Publish the pod IP and `PodReadyToStartContainers`.
            let seen = self.context.runtime.observe(spec::uid(pod)).await.map_err(|e| describe(&e))?;
            ips = seen.ips().to_vec();
            self.show(pod, &seen, false);
        }
        self.context.wait_for_network(pod, &ips).await?;
        if spec::host_network(pod) {
            ips = self.context.pod_host_ips();
        }
        let ips = status::sorted_ips(&ips, &self.context.host_ips);
        let sources = self.sources(pod).await?;
        let site = SandboxContext { sandbox_id, sandbox, ips, sources };

        let ephemeral = spec::ephemeral_containers(pod);
        for container in plan.start_ephemeral.iter().filter_map(|i| ephemeral.get(*i)) {
            done |= self.try_start(pod, container, observed, &site).await;
        }
        let pod_spec = spec::spec(pod);
        for container in plan.start_init.iter().filter_map(|i| spec::init_containers(pod).get(*i)) {
            let started = self.try_start(pod, container, observed, &site).await;
            if !started && !spec::is_sidecar(container) {
                return Ok(done);
            }
            // A sidecar in back-off is no reason to sync again at once.
            done |= started;
        }
        for container in plan.start.iter().filter_map(|i| pod_spec.containers.get(*i)) {
            done |= self.try_start(pod, container, observed, &site).await;
        }
        Ok(done)
    }

    /// Starts a container, or records why that failed.
    async fn try_start(
        &mut self,
        pod: &Arc<Pod>,
        container: &Container,
        observed: &PodRuntimeState,
        site: &SandboxContext,
    ) -> bool {
        match self.start(pod, container, observed, site).await {
            Ok(()) => {
                self.reasons.remove(&container.name);
                if let Some(resizing) = &mut self.resizing {
                    resizing.note(pod, container);
                }
                true
            }
            Err(error) => {
                let now = self.context.clock.now();
                self.sync_at(error.next_try(now));
                // A dead container may make the pod terminal, and the runtime need not report its exit, so
                // sync at once. The back-off delays only the restart of a dead container, so any other waits
                // for its retry time.
                if error.reason.leaves_container() {
                    let after = self.context.runtime.observe(spec::uid(pod)).await.unwrap_or_default();
                    if after.has_died_since(observed, &container.name) {
                        self.sync_at(now);
                    }
                }
                let reason = (error.reason.as_str().to_owned(), error.message);
                let before = self.reasons.insert(container.name.clone(), reason.clone());
                if before.as_ref() != Some(&reason) {
                    self.show(pod, observed, false);
                }
                false
            }
        }
    }

    async fn start(
        &mut self,
        pod: &Arc<Pod>,
        container: &Container,
        observed: &PodRuntimeState,
        site: &SandboxContext,
    ) -> Result<(), StartError> {
        let context = self.context.clone();
        let client = &context.runtime.client;
        let name = &container.name;
        self.back_off(pod, container, observed)?;

        let (secrets, missing) = pull_secrets(pod, &site.sources);
        let blame_secrets = |error: &StartError| {
            if !missing.is_empty() && matches!(error.reason, Reason::ErrImagePull) {
                let message = format!(
                    "the image was requested without these secrets, which cannot be read: {}",
                    missing.join(", ")
                );
                context.events.pod(pod, true, "FailedToRetrieveImagePullSecret", &message);
            }
        };
        let failed = |reason: Reason, error: String| {
            context.events.container(pod, name, true, "Failed", &format!("Error: {error}"));
            StartError::new(reason, error)
        };
        if let Some(why) = context.unenforceable_limit(pod, container) {
            return Err(failed(Reason::CreateContainerConfigError, why));
        }
        let image_ref = context
            .images
            .ensure(pod, container, &secrets, &site.sandbox, observed)
            .await
            .inspect_err(|e| {
                blame_secrets(e);
                context.events.container(pod, name, true, "Failed", &format!("Error: {}", e.reason.as_str()));
            })?;

        let images = context
            .images
            .volumes(pod, container, &secrets, &site.sandbox, observed)
            .await
            .inspect_err(blame_secrets)?;
        let target = spec::spec(pod).ephemeral_containers.iter().flatten().find(|c| &c.name == name);
        let target = target
            .and_then(|c| observed.container(c.target_container_name.as_deref()?))
            .map(|c| c.id.clone());
        let config =
            match self.container_config(pod, container, observed, site, (image_ref, images), target).await {
                Ok(config) => config,
                Err(error) => return Err(failed(Reason::CreateContainerConfigError, error)),
            };
        let log = PathBuf::from(&site.sandbox.log_directory).join(&config.log_path);
        let making = self.making.clone().lock_owned().await;
        let created = client.create_container(&site.sandbox_id, config, site.sandbox.clone()).await;
        let id = created.map_err(|e| failed(Reason::CreateContainerError, plain(&e)))?;
        context.events.container(pod, name, false, "Created", "Container created");
        client.start_container(&id).await.map_err(|e| failed(Reason::RunContainerError, plain(&e)))?;
        drop(making);
        context.cpus.reconcile_soon();
        context.events.container(pod, name, false, "Started", "Container started");
        if let Some(link) = self.legacy_log(pod, name, &id)
            && log.exists()
        {
            let _ = link.parent().map(fs::create_dir_all);
            let _ = std::os::unix::fs::symlink(&log, link);
        }

        if let Some(hook) = container.lifecycle.as_ref().and_then(|l| l.post_start.as_ref()) {
            let ip = site.ips.first().cloned().unwrap_or_default();
            if let Err(error) = lifecycle::run(&context, &id, &ip, pod, container, hook).await {
                // The event omits the error, because it may hold secrets.
                context.events.container(pod, name, true, "FailedPostStartHook", "PostStartHook failed");
                let now = self.context.runtime.observe(spec::uid(pod)).await.unwrap_or_default();
                if let Some(seen) = now.containers.iter().find(|c| c.id == id) {
                    let _ = self.kill(pod, seen, "FailedPostStartHook", spec::grace_seconds(pod)).await;
                }
                return Err(StartError::new(Reason::PostStartHookError, error));
            }
        }
        Ok(())
    }

    /// Applies `CrashLoopBackOff`: fails while a container that keeps crashing is in back-off.
    fn back_off(
        &mut self,
        pod: &Pod,
        container: &Container,
        observed: &PodRuntimeState,
    ) -> Result<(), StartError> {
        let dead = observed.containers.iter().find(|c| c.name == container.name && c.state == State::Exited);
        let Some(dead) = dead else { return Ok(()) };
        let key = container_key(pod, container);
        let ended = Timestamp::from_nanosecond(i128::from(dead.finished_at)).unwrap_or(Timestamp::UNIX_EPOCH);
        let now = self.context.clock.now();
        if let Some((until, delay)) = self.backoff.until(&key, ended, now) {
            let full = spec::full_name(pod);
            let name = &container.name;
            let shown =
                self.reasons.get(name).is_some_and(|(reason, _)| reason == Reason::CrashLoopBackOff.as_str());
            if !shown {
                let message = format!("Back-off restarting failed container {name} in pod {full}");
                self.context.events.container(pod, name, true, "BackOff", &message);
            }
            let message =
                format!("back-off {} restarting failed container={name} pod={full}", go_duration(delay));
            return Err(StartError { reason: Reason::CrashLoopBackOff, message, again: Some(until) });
        }
        self.backoff.next(&key, ended, now);
        Ok(())
    }

    async fn container_config(
        &self,
        pod: &Arc<Pod>,
        container: &Container,
        observed: &PodRuntimeState,
        site: &SandboxContext,
        (image_ref, images): (String, BTreeMap<String, v1::ImageSpec>),
        target: Option<String>,
    ) -> Result<v1::ContainerConfig, String> {
        let context = &self.context;
        let dir = context.pod_dir(spec::uid(pod));
        let facts = context.facts(site.ips.clone());
        let files = self.env_files(container).await?;
        let env = env::environment(pod, container, &site.sources, &files, &facts)?;
        let is_requested = container.volume_mounts.iter().flatten().any(mounts::wants_recursive);
        let can_recurse = is_requested
            && context.runtime.has_recursive_read_only(&site.sandbox_id).await.map_err(|e| describe(&e))?;
        let mut all = self.volume_mounts(pod, container, images, env.clone(), can_recurse).await?;
        let own_hosts = container.volume_mounts.iter().flatten().any(|m| m.mount_path == "/etc/hosts");
        if !own_hosts && (!site.ips.is_empty() || spec::host_network(pod)) {
            let node_hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
            let text = hosts::file(pod, &site.ips, &context.config.cluster_domain, &node_hosts);
            let path = dir.join("etc-hosts");
            fs::write(&path, text)
                .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o644)))
                .map_err(|e| format!("writing {}: {e}", path.display()))?;
            all.push(mounts::file(&path, "/etc/hosts"));
        }
        if let Some(path) = container.termination_message_path.as_deref().filter(|p| !p.is_empty()) {
            let own = dir.join("containers").join(&container.name);
            fs::create_dir_all(&own).map_err(|e| format!("creating {}: {e}", own.display()))?;
            let file = own.join(context.random_name());
            fs::write(&file, "").map_err(|e| format!("creating {}: {e}", file.display()))?;
            // The file must be writable by any user that the container runs as.
            let world_writable = fs::Permissions::from_mode(0o666);
            fs::set_permissions(&file, world_writable)
                .map_err(|e| format!("changing the mode of {}: {e}", file.display()))?;
            all.push(mounts::file(&file, path));
        }
        let restart_count = match observed.container(&container.name) {
            Some(seen) => seen.restart_count + 1,
            None => {
                let by_log = restarts_by_log(&context.log_dir(pod).join(&container.name));
                let shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
                status::restart_count_from_history(&shown, &container.name, by_log)
            }
        };
        fs::create_dir_all(context.log_dir(pod).join(&container.name))
            .map_err(|e| format!("creating the log directory: {e}"))?;
        let image_user = context.runtime.image_user(&image_ref).await.map_err(|e| describe(&e))?;
        let memory_group = context
            .cgroups
            .files()
            .and_then(|all| all.directory("memory", &context.cgroups.tree().pod(pod)).ok());
        let mut config = container::config(
            pod,
            container,
            &container::Input {
                restart_count,
                image_ref,
                image_user,
                env,
                mounts: all,
                devices: claims::devices(pod, container, &self.volumes)?,
                memory_capacity: context.machine.memory,
                cpu_period: context.config.cpu_period(),
                oom_group: !context.config.single_process_oom_kill
                    && memory_group.is_some_and(|group| group.join("memory.oom.group").exists()),
                node: security::Node {
                    seccomp_root: context.config.root_dir.join("seccomp"),
                    seccomp_default: context.config.seccomp_default,
                    ignores_apparmor: security::ignores_apparmor(context.runtime.kind()),
                    masked: context.throttle_counters.clone(),
                },
                target,
            },
        )?;
        let log_limits = context.config.log_rotation.annotation();
        config
            .annotations
            .extend(log_limits.map(|limits| (cri::log_files::LIMITS_ANNOTATION.into(), limits)));
        self.add_devices(pod, container, &mut config).await?;
        userns::join(&site.sandbox, &mut config);
        self.fit_new_container(pod, container, &mut config);
        Ok(config)
    }

    async fn sandbox_config(
        &self,
        pod: &Pod,
        plan: &Plan,
        observed: &PodRuntimeState,
    ) -> Result<v1::PodSandboxConfig, String> {
        let context = &self.context;
        let (dns, warnings) = context.dns(pod).await?;
        for warning in warnings {
            let reason =
                if warning.contains("ClusterDNS") { "MissingClusterDNS" } else { "DNSConfigForming" };
            context.events.pod(pod, true, reason, &warning);
        }
        sandbox::config(
            pod,
            &sandbox::Input {
                attempt: plan.create_sandbox.unwrap_or_else(|| attempt(observed)),
                cgroup_parent: context.cgroups.sandbox_parent(pod),
                dns,
                cluster_domain: context.config.cluster_domain.clone(),
                log_directory: context.log_dir(pod).to_string_lossy().into_owned(),
                owner: context.owner(),
                user_namespace: self.user_namespace(pod, plan.create_sandbox.is_some())?,
            },
        )
    }

    /// Sets up the cgroup, directories and volumes. It runs at each sync, which keeps volume files up to
    /// date.
    async fn prepare(&mut self, pod: &Arc<Pod>, ips: Vec<String>) -> Result<(), String> {
        let context = self.context.clone();
        self.ensure_cgroup(pod).await?;
        let dir = context.pod_dir(spec::uid(pod));
        for part in ["volumes", "containers"] {
            let path = dir.join(part);
            fs::create_dir_all(&path)
                .map_err(|e| format!("error making pod data directories: {}: {e}", path.display()))?;
        }
        if spec::spec(pod).volumes.iter().flatten().next().is_none() {
            return Ok(());
        }
        let made = self.sync_volumes(pod, ips).await;
        let complaint = made.clone().unwrap_or_else(Some).unwrap_or_default();
        if !complaint.is_empty() && self.complaint != complaint {
            context.events.pod(pod, true, "FailedMount", &complaint);
        }
        self.complaint = complaint;
        made.map(drop)
    }

    async fn sources(&self, pod: &Pod) -> Result<Sources, String> {
        let mut sources = self.context.objects.resolve(pod).await;
        if !spec::is_static(pod) {
            let never = tokio_util::sync::CancellationToken::new();
            let wait = self.context.services.wait_for_sync(&never);
            let _ = tokio::time::timeout(std::time::Duration::from_secs(5), wait).await;
        }
        sources.services = self.context.service_variables(pod)?;
        Ok(sources)
    }

    /// The legacy symlink through which log collectors find a container's log.
    pub(super) fn legacy_log(&self, pod: &Pod, container: &str, id: &str) -> Option<PathBuf> {
        let dir = self.context.config.container_logs_dir.as_ref()?;
        let name = format!("{}_{}_{container}", spec::name(pod), spec::namespace(pod));
        // Stay within the file name length limit.
        let name: String = name.chars().take(250 - id.len().min(200)).collect();
        Some(dir.join(format!("{name}-{id}.log")))
    }
}

fn attempt(observed: &PodRuntimeState) -> u32 {
    observed.sandboxes.first().map(|s| s.attempt).unwrap_or_default()
}

/// The runtime's own error message.
fn plain(error: &cri::Error) -> String {
    match error {
        cri::Error::Call { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

/// The pull secrets that were found, and the names of the missing ones.
fn pull_secrets<'a>(pod: &'a Pod, sources: &Sources) -> (Vec<Arc<Secret>>, Vec<&'a str>) {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    let names = spec::spec(pod).image_pull_secrets.iter().flatten().map(|r| r.name.as_str());
    for name in names.filter(|name| !name.is_empty()) {
        match sources.secrets.get(name) {
            Some(Lookup::Yes(secret)) => found.push(secret.clone()),
            _ => missing.push(name),
        }
    }
    (found, missing)
}

/// Derives the restart count from log files, for when the runtime no longer has a container's earlier
/// instances.
fn restarts_by_log(dir: &std::path::Path) -> i32 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let number = |e: fs::DirEntry| e.file_name().to_string_lossy().split('.').next()?.parse::<i32>().ok();
    entries.flatten().filter_map(number).max().map_or(0, |n| n + 1)
}
