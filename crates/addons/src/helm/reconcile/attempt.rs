//! Starts a run of Helm, on the host or in a Job, and records its result.

use anyhow::{Context as _, Result};
use apimachinery::names;
use client::{EventType, Key};
use tree::json;

use super::{AT_ONCE, LATER, Next, Observed, Precondition, Reconciler, SOON};
use crate::helm::command::{self, ACCOUNT, ACCOUNT_NAMESPACE, Invocation, Request};
use crate::helm::host::HostHelm;
use crate::helm::inputs::Inputs;
use crate::helm::job::{self, JobState};
use crate::helm::objects::{HelmChart, built_in};
use crate::helm::plan::{Operation, Progress};
use crate::helm::release::{self, State};
use crate::helm::source::{self, Source};
use crate::helm::status::{Health, Status};
use crate::helm::{apply, found, message};

const RBAC: &str = "rbac.authorization.k8s.io";

enum Run {
    OnHost(HostHelm, Invocation),
    /// With the Job's name.
    InJob(String, job::Objects),
}

impl Reconciler {
    pub(super) async fn attempt(
        &self,
        chart: &mut HelmChart,
        observed: &Observed,
        operation: Operation,
    ) -> client::Result<Next> {
        let Observed { inputs, desired, location, release } = observed;
        // Other charts' hooks may be waiting for the pod network that this one brings.
        let _permit = if chart.spec.bootstrap { None } else { self.host_runs.acquire().await.ok() };
        // Its HelmChartConfig may have gone already, and an upgrade without those values could delete claims.
        if self.goes_with_its_container(chart).await? {
            return Ok(LATER);
        }
        let before = chart.status.progress.clone().unwrap_or_default();
        let progress = before.started(location, desired, operation, release.as_ref());
        let run = match self.prepare(chart, observed, operation).await {
            Ok(run) => run,
            Err(error) => {
                // Helm has not run, so the release is where and what it was.
                let location = chart.status.progress.as_ref().map_or(location, |it| &it.location).clone();
                let progress = Progress { location, applied_hash: before.applied_hash, ..progress };
                return self.finish(chart, inputs, progress, Err(format!("{error:#}"))).await;
            }
        };
        let has_moved = chart.current_location().namespace != location.namespace;
        let progress =
            if has_moved || !chart.has_finalizer() { progress.meeting(release.as_ref()) } else { progress };
        if chart.has_finalizer() && has_moved {
            let message =
                format!("the release in {} is no longer managed", chart.current_location().namespace);
            self.announce(chart, EventType::Warning, "ReleaseLeft", &message);
        }
        self.claim(chart).await?;
        let job_name = if let Run::InJob(name, _) = &run { name.clone() } else { String::new() };
        let status = Status { progress: Some(progress.clone()), job_name, ..chart.status.clone() };
        // Of two servers that both think that they lead, only one gets past this.
        chart.status =
            self.write_status(chart, status, Health::during(&progress), Precondition::Unchanged).await?;
        if let (Operation::Install, Some(release)) = (operation, release) {
            release::prune_history(&self.client, location, release).await?;
        }
        let result = match run {
            Run::OnHost(helm, invocation) => helm.run(invocation, &self.client, &self.config).await,
            Run::InJob(_, objects) => match job::create(&self.client, objects).await {
                Ok(()) => return Ok(SOON),
                failure => failure,
            },
        };
        self.finish(chart, inputs, progress, result.map_err(|error| format!("{error:#}"))).await
    }

    async fn prepare(&self, chart: &HelmChart, observed: &Observed, operation: Operation) -> Result<Run> {
        let source = match (operation != Operation::Uninstall).then(|| Source::of(&chart.spec)).transpose()? {
            Some(Source::Static(path)) => {
                let folder = self.config.static_folder.clone();
                Some(Source::Archive(linux::run_blocking(move || source::read_static(&folder, &path)).await?))
            }
            source => source,
        };
        let mut host = None;
        if !self.needs_job(chart, source.as_ref()).await? {
            host = usable_helm(chart, &observed.inputs).await.unwrap_or_else(|error| {
                self.announce(chart, EventType::Warning, "HostHelmUnusable", format!("{error:#}").trim());
                None
            });
        }
        let request = Request {
            chart,
            inputs: &observed.inputs,
            operation,
            location: &observed.location,
            timeout: observed.desired.timeout,
            has_server_side_apply: host.as_ref().is_none_or(|helm| helm.has_server_side_apply),
            was_server_side: observed.release.as_ref().is_some_and(|release| release.is_server_side),
        };
        let invocation = command::build(&request, source)?;
        self.create_account().await.context("creating Helm's ServiceAccount")?;
        Ok(match host {
            Some(helm) => Run::OnHost(helm, invocation),
            None => {
                let name = job::name(chart, operation);
                let objects =
                    job::objects(&name, chart, invocation, command::proxy_environment(), &self.config)?;
                Run::InJob(name, objects)
            }
        })
    }

    /// Also if the host has Helm. The host does not know the names of Services.
    async fn needs_job(&self, chart: &HelmChart, source: Option<&Source>) -> client::Result<bool> {
        if !chart.spec.job_image.trim().is_empty() {
            return Ok(true);
        }
        let is_valid =
            |it: &Key| [&it.namespace, &it.name].iter().all(|it| names::is_dns1123_label(it).is_empty());
        let Some(service) = source.and_then(|source| source.service(chart.namespace())).filter(is_valid)
        else {
            return Ok(false);
        };
        let services = self.client.dynamic(&built_in("", "services"));
        Ok(found(services.get_metadata(&service.namespace, &service.name).await)?.is_some())
    }

    async fn create_account(&self) -> client::Result<()> {
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": ACCOUNT}});
        let binding = json!({
            "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRoleBinding", "metadata": {"name": ACCOUNT},
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "namespace": ACCOUNT_NAMESPACE, "name": ACCOUNT}],
        });
        for (resource, namespace, object) in [
            (built_in("", "serviceaccounts"), ACCOUNT_NAMESPACE, account),
            (built_in(RBAC, "clusterrolebindings"), "", binding),
        ] {
            self.client.dynamic(&resource).patch_metadata(namespace, ACCOUNT, &apply(object)).await?;
        }
        Ok(())
    }

    /// Records a Job's result, then deletes the Job, and then forgets it.
    pub(super) async fn follow_job(
        &self,
        chart: &HelmChart,
        inputs: &Inputs,
        name: &str,
    ) -> client::Result<Next> {
        let progress = chart.status.progress.clone().unwrap_or_default();
        let Some(job) = self.own_job(chart).await? else {
            // If the attempt still counts as running, the plan sees that it was cut off.
            let health = self.health_of(chart, inputs, &progress);
            self.record(chart, progress, "", health).await?;
            return Ok(AT_ONCE);
        };
        if let Some(attempt) = progress.attempt.as_ref().filter(|attempt| attempt.is_running) {
            let is_current =
                inputs.desired(chart).is_ok_and(|desired| desired.input_hash == attempt.input_hash);
            match job::observe(&self.client, &job).await? {
                JobState::Finished(result) => return self.finish(chart, inputs, progress, result).await,
                JobState::Running => return self.report(chart, Health::during(&progress), SOON).await,
                JobState::Stuck(cause) if is_current => {
                    let message =
                        format!("the Job {ACCOUNT_NAMESPACE}/{name}, which runs Helm, cannot start: {cause}");
                    // Helm may have been installed meanwhile.
                    let source = Source::of(&chart.spec).ok();
                    if self.needs_job(chart, source.as_ref()).await?
                        || !matches!(usable_helm(chart, inputs).await, Ok(Some(_)))
                    {
                        return self.report(chart, Health::Failed(message), LATER).await;
                    }
                }
                JobState::Stuck(_) | JobState::Abandoned => {}
            }
        }
        job::delete(&self.client, &job).await?;
        Ok(if job["metadata"]["deletionTimestamp"].is_null() { AT_ONCE } else { SOON })
    }

    async fn own_job(&self, chart: &HelmChart) -> client::Result<Option<tree::Value>> {
        let Some(name) = chart.status.own_job() else { return Ok(None) };
        let job = found(job::jobs(&self.client).get(ACCOUNT_NAMESPACE, name).await)?;
        Ok(job
            .filter(|job| job["metadata"]["annotations"][job::OWNER_ANNOTATION] == *chart.key().to_string()))
    }

    pub(super) async fn remove_job(&self, chart: &HelmChart) -> client::Result<()> {
        match self.own_job(chart).await? {
            Some(job) => job::delete(&self.client, &job).await,
            None => Ok(()),
        }
    }

    /// The error is Helm's output, or a message.
    async fn finish(
        &self,
        chart: &HelmChart,
        inputs: &Inputs,
        progress: Progress,
        mut result: Result<(), String>,
    ) -> client::Result<Next> {
        let operation = progress.attempt.as_ref().map(|attempt| attempt.operation).unwrap_or_default();
        if result.is_ok() {
            // Otherwise the plan would run Helm again and again, without a pause.
            let release = release::read(&self.client, &progress.location, chart.name()).await?;
            let is_installed = release.is_some_and(|release| release.state != State::Uninstalled);
            if is_installed == (operation == Operation::Uninstall) {
                result =
                    Err("helm has reported success, but the release's records do not show it".to_owned());
            }
        }
        let operation = operation.name();
        let result =
            result.map_err(|output| format!("{operation}: {}", message::of_failure(&output, chart, inputs)));
        let progress = progress.finished(result.clone(), self.world.clock.now().as_second());
        let health = self.health_of(chart, inputs, &progress);
        self.record(chart, progress, chart.status.own_job().unwrap_or_default(), health).await?;
        match result {
            Ok(()) => self.announce(
                chart,
                EventType::Normal,
                "Succeeded",
                &format!("helm {operation} has succeeded"),
            ),
            Err(message) => self.announce(chart, EventType::Warning, "Failed", &message),
        }
        Ok(AT_ONCE)
    }

    /// The HelmChart may have changed while a Job ran, and is then not ready yet.
    fn health_of(&self, chart: &HelmChart, inputs: &Inputs, progress: &Progress) -> Health {
        let is_applied =
            inputs.desired(chart).is_ok_and(|desired| desired.config_hash == progress.applied_hash);
        match Health::during(progress) {
            Health::Ready if !is_applied => Health::Working("the HelmChart has changed".to_owned()),
            health => health,
        }
    }
}

async fn usable_helm(chart: &HelmChart, inputs: &Inputs) -> Result<Option<HostHelm>> {
    let is_enough = |helm: &HostHelm| helm.has_server_side_apply || inputs.server_side(&chart.spec) != "true";
    Ok(HostHelm::find().await?.filter(is_enough))
}
