//! One sync of a HelmChart: observes, asks the [`plan`](super::plan), and takes one step.

mod attempt;

use std::time::Duration;

use api::meta::v1::Time;
use client::{Client, EventType, Key, PartialObject, Patch, Recorder, Store, WorkQueue};
use process::world::World;
use tasks::Tasks;
use tokio::sync::Semaphore;
use tree::{Value, json};

use super::inputs::Inputs;
use super::objects::{self, CONTROLLER_NAME, FINALIZERS, HelmChart, MANAGED_BY, built_in};
use super::plan::{Desired, Progress, Step, plan};
use super::release::{self, Location, Release, State};
use super::status::{Health, Status};
use super::watches::Watches;
use super::{Config, crds, found, takeover};

/// Each takes some hundred MiB for a large chart.
const MAX_HOST_RUNS: usize = 4;
const BY_NAME: &str = "name";

/// When to sync again, if nothing changes.
type Next = Option<Duration>;
const AT_ONCE: Next = Some(Duration::ZERO);
/// While a Job runs or goes away.
const SOON: Next = Some(Duration::from_secs(1));
/// While something else has to change first.
const LATER: Next = Some(Duration::from_secs(10));

pub struct Reconciler {
    config: Config,
    client: Client,
    charts: Store<PartialObject>,
    watches: Watches,
    recorder: Recorder,
    host_runs: Semaphore,
    world: World,
}

/// What a sync has read about a valid HelmChart.
struct Observed {
    inputs: Inputs,
    desired: Desired,
    location: Location,
    release: Option<Release>,
}

impl Reconciler {
    pub fn new(
        config: Config,
        client: Client,
        charts: Store<PartialObject>,
        queue: WorkQueue<Key>,
        world: World,
        tasks: &Tasks,
    ) -> Reconciler {
        charts.add_index(BY_NAME, |chart| Vec::from_iter(chart.metadata.name.clone()));
        let watches = Watches::new(client.clone(), queue, world.entropy.clone(), tasks.clone());
        let recorder = Recorder::start(client.clone(), CONTROLLER_NAME, "", world.clock.clone(), tasks);
        Reconciler {
            config,
            client,
            charts,
            watches,
            recorder,
            host_runs: Semaphore::new(MAX_HOST_RUNS),
            world,
        }
    }

    pub async fn sync(&self, key: &Key) -> client::Result<Next> {
        let Some(mut chart) = self.read(key).await?.filter(|chart| !chart.belongs_to_another_controller())
        else {
            self.watches.remove(key);
            return Ok(None);
        };
        if chart.is_unmanaged() || (chart.is_deleted() && !chart.has_finalizer()) {
            self.watches.remove(key);
            return if chart.is_deleted() { self.let_go(&chart).await } else { Ok(None) };
        }
        let inputs = Inputs::read(&self.client, &self.watches, &chart).await?;
        if let Some(name) = chart.status.own_job() {
            return self.follow_job(&chart, &inputs, name).await;
        }
        let location = if chart.is_deleted() { chart.current_location() } else { chart.desired_location() };
        let rival = self.rival(&chart, &location).await?;
        if chart.is_deleted() && (rival.is_some() || self.goes_with_its_container(&chart).await?) {
            return self.let_go(&chart).await;
        }
        if let Some(rival) = rival {
            let message = format!("the HelmChart {rival} has this release already; rename one of the two");
            return self.report(&chart, Health::Failed(message), LATER).await;
        }
        let desired = match inputs.desired(&chart) {
            Ok(desired) => desired,
            Err(error) => return self.report(&chart, Health::Failed(format!("{error:#}")), None).await,
        };
        let release = release::read(&self.client, &location, chart.name()).await?;
        let observed = Observed { inputs, desired, location, release };
        let jobs_of_k3s = takeover::jobs(&self.client, &chart).await?;
        if !jobs_of_k3s.is_empty() {
            return self.take_over(&mut chart, &observed, &jobs_of_k3s).await;
        }
        self.step(&mut chart, &observed).await
    }

    async fn step(&self, chart: &mut HelmChart, observed: &Observed) -> client::Result<Next> {
        let Observed { desired, location, release, .. } = observed;
        let progress = chart.status.progress.clone().unwrap_or_default();
        match plan(desired, &progress, release.as_ref(), self.world.clock.now().as_second()) {
            Step::Done if chart.is_deleted() => self.let_go(chart).await,
            Step::Done => {
                // A `kubectl replace` removes the finalizer.
                self.claim(chart).await?;
                self.report(chart, Health::Ready, None).await
            }
            Step::Run(operation) => self.attempt(chart, observed, operation).await,
            Step::Failed { message, delay } => self.report(chart, Health::Failed(message), delay).await,
            Step::WaitForHelm(delay) => {
                let message = "the release is pending: waiting for its hook, or for another helm".to_owned();
                self.report(chart, Health::Working(message), Some(delay)).await
            }
            Step::MarkInterrupted => {
                let Some(release) = release else { return Ok(None) };
                if let Err(error) = release::mark_interrupted(&self.client, location, release).await {
                    return self.report(chart, Health::Failed(format!("{error:#}")), LATER).await;
                }
                let message = format!("revision {} was cut off, and is tried again", release.revision);
                self.announce(chart, EventType::Warning, "Interrupted", &message);
                Ok(AT_ONCE)
            }
        }
    }

    async fn take_over(
        &self,
        chart: &mut HelmChart,
        observed: &Observed,
        jobs: &[Value],
    ) -> client::Result<Next> {
        if chart.status.progress.is_none()
            && !chart.is_deleted()
            && observed.release.as_ref().is_some_and(|release| release.state == State::Deployed)
            && takeover::is_applied(&self.client, chart, &observed.inputs, jobs).await?
        {
            let (location, applied_hash) = (observed.location.clone(), observed.desired.config_hash.clone());
            let progress = Progress { location, applied_hash, ..Progress::default() };
            self.record(chart, progress, "", Health::Ready).await?;
            self.announce(
                chart,
                EventType::Normal,
                "TakenOver",
                "the release that k3s has installed is up to date",
            );
            return Ok(AT_ONCE);
        }
        takeover::remove_objects(&self.client, chart, jobs).await?;
        if jobs.iter().all(|job| job["metadata"]["deletionTimestamp"].is_null()) {
            return Ok(AT_ONCE);
        }
        self.report(chart, Health::Working("waiting for the pods of k3s's Job to stop".to_owned()), SOON)
            .await
    }

    async fn read(&self, key: &Key) -> client::Result<Option<HelmChart>> {
        let object = found(self.client.dynamic(&objects::charts()).get(&key.namespace, &key.name).await)?;
        object.map(tree::from_value).transpose().map_err(client::Error::request)
    }

    /// A HelmChart of another namespace that has run Helm on the same release. If both have, the older one counts.
    async fn rival(&self, chart: &HelmChart, location: &Location) -> client::Result<Option<Key>> {
        let holds =
            |it: &HelmChart| it.has_finalizer() && it.current_location().namespace == location.namespace;
        let age = |it: &HelmChart| (it.metadata.creation_timestamp.clone(), it.key());
        for namesake in self.charts.by_index(BY_NAME, chart.name()) {
            let key = client::key_of(&*namesake);
            if key != chart.key()
                && let Some(other) = self.read(&key).await?
                && holds(&other)
                && !other.is_unmanaged()
                && (!holds(chart)
                    || (!other.is_deleted() && (chart.is_deleted() || age(&other) < age(chart))))
            {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Deleting the CRD or a namespace is no request to uninstall releases, which are mostly elsewhere.
    async fn goes_with_its_container(&self, chart: &HelmChart) -> client::Result<bool> {
        let namespace =
            self.client.dynamic(&built_in("", "namespaces")).get_metadata("", chart.namespace()).await?;
        Ok(namespace.metadata.deletion_timestamp.is_some() || crds::is_being_deleted(&self.client).await?)
    }

    /// From now on, deleting the HelmChart uninstalls the release.
    async fn claim(&self, chart: &mut HelmChart) -> client::Result<()> {
        if !chart.has_finalizer() {
            let mut finalizers = chart.metadata.finalizers.clone().unwrap_or_default();
            finalizers.push(FINALIZERS[0].to_owned());
            let change = json!({"finalizers": finalizers, "annotations": {MANAGED_BY: CONTROLLER_NAME}});
            chart.metadata = self.patch_metadata(chart, change).await?.metadata;
        }
        Ok(())
    }

    /// Lets a deletion finish.
    async fn let_go(&self, chart: &HelmChart) -> client::Result<Next> {
        if chart.has_finalizer() {
            let jobs_of_k3s = takeover::jobs(&self.client, chart).await?;
            takeover::remove_objects(&self.client, chart, &jobs_of_k3s).await?;
            self.remove_job(chart).await?;
            let mut finalizers = chart.metadata.finalizers.clone().unwrap_or_default();
            finalizers.retain(|finalizer| !FINALIZERS.contains(&finalizer.as_str()));
            found(self.patch_metadata(chart, json!({"finalizers": finalizers})).await)?;
        }
        Ok(None)
    }

    /// Fails if the HelmChart has changed since it was read.
    async fn patch_metadata(&self, chart: &HelmChart, mut change: Value) -> client::Result<PartialObject> {
        change["resourceVersion"] = json!(chart.metadata.resource_version);
        let (charts, patch) =
            (self.client.dynamic(&objects::charts()), Patch::Merge(json!({"metadata": change})));
        charts.patch_metadata(chart.namespace(), chart.name(), &patch).await
    }

    /// Changes only the conditions.
    async fn report(&self, chart: &HelmChart, health: Health, next: Next) -> client::Result<Next> {
        self.write_status(chart, chart.status.clone(), health, Precondition::SameObject).await?;
        Ok(next)
    }

    async fn record(
        &self,
        chart: &HelmChart,
        progress: Progress,
        job: &str,
        health: Health,
    ) -> client::Result<()> {
        let status = Status { progress: Some(progress), job_name: job.to_owned(), ..chart.status.clone() };
        self.write_status(chart, status, health, Precondition::SameObject).await.map(drop)
    }

    /// Returns what it has written.
    async fn write_status(
        &self,
        chart: &HelmChart,
        status: Status,
        health: Health,
        precondition: Precondition,
    ) -> client::Result<Status> {
        let status = status.with_health(chart.metadata.generation, &health, &Time(self.world.clock.now()));
        if status != chart.status || matches!(precondition, Precondition::Unchanged) {
            let (path, expected) = match precondition {
                Precondition::SameObject => ("/metadata/uid", &chart.metadata.uid),
                Precondition::Unchanged => ("/metadata/resourceVersion", &chart.metadata.resource_version),
            };
            let patch = Patch::Json(json!([
                {"op": "test", "path": path, "value": expected},
                {"op": "add", "path": "/status", "value": status},
            ]));
            self.client
                .dynamic(&objects::charts())
                .patch(chart.namespace(), chart.name(), &patch, "status")
                .await?;
        }
        Ok(status)
    }

    /// Logs, and records an event.
    fn announce(&self, chart: &HelmChart, event_type: EventType, reason: &str, message: &str) {
        match event_type {
            EventType::Normal => tracing::info!("{message}"),
            EventType::Warning => tracing::warn!("{message}"),
        }
        self.recorder.record(chart.reference(), event_type, reason, message);
    }
}

enum Precondition {
    SameObject,
    Unchanged,
}
