//! Runs on every machine once it has started: reports its version and settings, and carries out its orders.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use apimachinery::version::Release;
use client::{Backoff, Client};
use machine::configs::membership::MemberConfig;
use machine::resolve::cluster_settings;
use process::environment::own_program;
use process::world::World;
use replication::survey;
use settings::data_dir::learned::Learned;
use settings::data_dir::trial::{SettingsTrial, Stage, Trial};
use settings::problems::{Problem, Problems};
use settings::{ClusterSettings, Directory, Role, Settings, stored};
use tasks::Tasks;
use tokio::time::{sleep, timeout};

use super::action::{self, Action, Orders};
use super::endpoint::{self, Request};
use super::kubernetes_version::VersionChoice;
use super::model::{Change, Progress, Report, Rollout, State};
use super::preview::Preview;
use super::records::Records;
use super::{health, installation, packages, plan};

const SUBJECT: &str = "the cluster's settings";
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(8));
/// A worker then asks again, in case its server has fallen behind unnoticed.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a server may take to become healthy with the next version of Kubernetes.
const MOVE_TIMEOUT_SECONDS: u64 = 300;

/// The way to the records.
#[derive(Clone)]
pub enum Link {
    /// On a server or a witness.
    Store(Records),
    Servers(Client),
}

#[derive(Clone)]
struct Agent {
    directory: Directory,
    name: String,
    role: Role,
    /// The flags of `up` with which this process was started.
    arguments: Vec<String>,
    /// On a server, the values with which it runs.
    settings: Option<ClusterSettings>,
    /// On a server, the version of Kubernetes that it serves, and how the next start would choose one.
    version: Option<(Release, VersionChoice)>,
    member: Option<MemberConfig>,
    origin_url: String,
    link: Link,
    tasks: Tasks,
}

/// What follows a step.
enum Next {
    Report,
    WaitForOrders,
    Restart,
}

/// `served` is the version of Kubernetes that this machine's API server serves, if it has one.
pub fn start(
    directory: &Directory,
    settings: &Settings,
    arguments: &[String],
    served: Option<Release>,
    link: Link,
    tasks: &Tasks,
) {
    let mut version = None;
    if let (Link::Store(records), Role::Server) = (link.clone(), settings.role()) {
        version = served.map(|served| (served, VersionChoice::new(directory, settings, records.clone())));
        tasks.restarting("rollout/coordinator", move |_| records.clone().coordinate());
    }
    let agent = Agent {
        directory: directory.clone(),
        name: settings.node_name.clone(),
        role: settings.role(),
        arguments: arguments.to_vec(),
        settings: (settings.role() == Role::Server).then(|| cluster_settings::effective(settings)),
        version,
        member: MemberConfig::of(settings),
        origin_url: packages::origin_url(settings),
        link,
        tasks: tasks.clone(),
    };
    if let Some((served, choice)) = agent.version.clone() {
        let agent = agent.clone();
        tasks.job(
            "rollout/kubernetes-version",
            async move { choice.follow(served, || agent.begin_move()).await },
        );
    }
    tasks.restarting("rollout/agent", move |_| agent.clone().run());
}

impl Agent {
    /// Never returns.
    async fn run(self) {
        let (mut known, mut waiting, mut backoff) = (String::new(), None, RETRY);
        loop {
            let orders = match self.exchange(waiting.clone(), &std::mem::take(&mut known)).await {
                Ok(orders) => orders,
                // Other parts report that the servers do not respond.
                Err(error) => {
                    tracing::debug!("asking for orders: {error:#}");
                    sleep(backoff.next_without_jitter()).await;
                    continue;
                }
            };
            match self.step(&orders.state).await {
                Ok(Next::Restart) => {
                    health::switch(&self.directory, &self.tasks);
                    // The next start reports, which shows that it has succeeded.
                    return std::future::pending().await;
                }
                Ok(next) => {
                    if matches!(next, Next::WaitForOrders) {
                        known = orders.tag;
                    }
                    (waiting, backoff) = (None, RETRY);
                }
                Err(error) => {
                    let reason = Some(format!("{error:#}"));
                    if std::mem::replace(&mut waiting, reason) != waiting {
                        tracing::warn!("the rollout waits: {error:#}");
                    }
                    sleep(backoff.next_without_jitter()).await;
                }
            }
        }
    }

    /// Reports, and returns the orders once their tag is not `known`.
    async fn exchange(&self, waiting: Option<String>, known: &str) -> Result<Orders> {
        let progress = Trial::read(&self.directory).map(|trial| Progress {
            rollout: trial.rollout,
            stage: trial.stage,
            message: trial.message,
        });
        let report = Report {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            kubernetes: Some(Release::BINARY),
            architecture: std::env::consts::ARCH.to_owned(),
            settings: self.settings.clone(),
            progress,
            waiting,
        };
        match &self.link {
            Link::Store(records) => records.exchange(&self.name, self.role, &report, known).await,
            Link::Servers(client) => {
                let request = Request::Exchange { report, known: known.to_owned() };
                Ok(serde_json::from_slice(&timeout(WAIT_TIMEOUT, endpoint::call(client, &request)).await??)?)
            }
        }
    }

    /// An error means that the step is tried again.
    async fn step(&self, state: &State) -> Result<Next> {
        self.correct_origin(state).await?;
        let (directory, trial) = (&self.directory, Trial::read(&self.directory));
        let set_stage = |stage| Trial::update(directory, |trial| trial.stage = stage);
        match (action::next(trial.as_ref(), state), trial, &state.rollout) {
            (Action::Prepare, _, Some(rollout)) => {
                self.prepare(rollout, &state.settings).await?.write(directory)?;
                Ok(Next::Report)
            }
            (Action::Try, Some(trial), _) => {
                self.check_other_members(state).await?;
                self.begin_trial(trial)?;
                // Only for the user who watches.
                let _ = timeout(REPORT_TIMEOUT, self.exchange(None, "")).await;
                Ok(Next::Restart)
            }
            (Action::CheckHealth, Some(trial), _) => match health::wait(directory, self.role, &trial).await {
                Ok(()) => {
                    // The timeout may have ended the trial meanwhile.
                    let pass =
                        |it: &mut Trial| it.stage = if it.is_on_trial() { Stage::Healthy } else { it.stage };
                    Trial::update(directory, pass).map(|_| Next::Report)
                }
                Err(fault) => Trial::fail(directory, &format!("{fault:#}")).map(|()| Next::Restart),
            },
            (Action::Commit, Some(Trial { program: Some(program), rollout, .. }), _) => {
                self.check_other_members(state).await?;
                installation::install(directory, &rollout, &program).await?;
                set_stage(Stage::Committed).map(|_| Next::Restart)
            }
            (Action::Commit, ..) => set_stage(Stage::Committed).map(|_| Next::Report),
            (Action::GoBack, ..) => {
                self.check_other_members(state).await?;
                set_stage(Stage::Undone).map(|_| Next::Restart)
            }
            (Action::Tidy, trial, rollout) => {
                let ended =
                    [trial.map(|trial| trial.rollout), rollout.as_ref().map(|rollout| rollout.id.clone())];
                packages::remove(directory, |id| ended.iter().flatten().any(|ended| ended == id));
                installation::remove_trial_program(directory);
                self.adopt(&state.settings).await.map(|()| Next::WaitForOrders)
            }
            (Action::Wait | Action::Prepare | Action::Try | Action::CheckHealth, ..) => {
                Ok(Next::WaitForOrders)
            }
        }
    }

    /// Begins a rollout without changes, unless it would have to wait for another operation or for a server.
    async fn begin_move(&self) -> Result<()> {
        let Link::Store(records) = &self.link else { return Ok(()) };
        self.check_other_members(&State::default()).await?;
        let id = format!("{:016x}", components::datastore::new_id(&World::real()));
        let rollout =
            Rollout::new(id, Change::Settings(Default::default()), MOVE_TIMEOUT_SECONDS, Default::default());
        let begin = |state: State| match state.active().is_some() || records.rotation().is_some() {
            true => Ok(state),
            false => plan::begin(state, &rollout),
        };
        records.change(begin).await
    }

    /// The server that has an upgrade's files may come back with another address.
    async fn correct_origin(&self, state: &State) -> Result<()> {
        if let Link::Store(records) = &self.link
            && let Some(Rollout { id, change: Change::Upgrade(upgrade), .. }) = state.active()
            && upgrade.origin != self.origin_url
            && packages::source_folder(&self.directory, id).exists()
        {
            records.change(|state| Ok(plan::with_origin(state, id, &self.origin_url))).await?;
        }
        Ok(())
    }

    async fn prepare(&self, rollout: &Rollout, settings: &ClusterSettings) -> Result<Trial> {
        // It becomes part of paths.
        ensure!(hex::decode(&rollout.id).is_ok(), "the rollout has an invalid ID");
        packages::remove(&self.directory, |id| id != rollout.id);
        let mut trial = Trial::new(&rollout.id, Stage::Prepared, rollout.timeout_seconds);
        match self.validate(rollout, settings, &mut trial).await {
            Ok(()) if trial.settings.is_none() && trial.program.is_none() => trial.stage = Stage::Unchanged,
            Ok(()) => {}
            Err(error) if error.is::<packages::Interruption>() => return Err(error),
            Err(error) => (trial.stage, trial.message) = (Stage::Failed, Some(format!("{error:#}"))),
        }
        Ok(trial)
    }

    /// Puts into `trial` what a restart would change.
    async fn validate(&self, rollout: &Rollout, settings: &ClusterSettings, trial: &mut Trial) -> Result<()> {
        match &rollout.change {
            Change::Settings(changes) => {
                let values = plan::with_changes(settings, changes);
                let next = Preview::of(&own_program(), &self.arguments, Some(&values)).await?;
                let own =
                    changes.keys().filter_map(|key| Some(format!("{key} from {}", next.own_keys.get(key)?)));
                let own = Vec::from_iter(own).join(", and ");
                trial.message = (!own.is_empty()).then(|| format!("it keeps its own {own}"));
                let versions = self.version.as_ref().map(|(served, choice)| (*served, choice.choose()));
                let is_behind = matches!(versions, Some((served, Ok(next))) if served < next);
                if Some(&next.settings) != self.settings.as_ref() || is_behind {
                    trial.settings = Some(SettingsTrial { values, earlier: None });
                }
            }
            Change::Upgrade(upgrade) => {
                let client = match &self.link {
                    Link::Store(_) => packages::origin_client(&self.directory, upgrade)?,
                    Link::Servers(client) => client.clone(),
                };
                trial.program =
                    installation::prepare(&self.directory, &self.arguments, &client, &rollout.id, upgrade)
                        .await?;
            }
        }
        Ok(())
    }

    fn begin_trial(&self, mut trial: Trial) -> Result<()> {
        if let Some(settings) = &mut trial.settings {
            let saved = self.directory.settings()?.context("the settings are gone")?;
            settings.earlier = Some(serde_json::to_value(stored::encode(&saved))?);
        }
        trial.known_errors = health::errors(&self.directory).map(|problem| problem.subject).collect();
        trial.stage = Stage::Trying;
        trial.write(&self.directory)
    }

    /// A restart must not cost the store its majority.
    async fn check_other_members(&self, state: &State) -> Result<()> {
        let servers = survey::of_local_member(&self.directory, self.member.as_ref()).await?;
        let is_skipped = |name| state.rollout.as_ref().is_some_and(|rollout| rollout.skipped.contains(name));
        let down = servers.iter().filter(|it| it.voter && !it.is_working() && !is_skipped(&it.name));
        let down = Vec::from_iter(down.map(|server| server.name.as_str())).join(" and ");
        ensure!(down.is_empty(), "it does not restart while {down} is down");
        Ok(())
    }

    /// Saves the cluster's settings for the next start. They are news to a server that a rollout has skipped, and
    /// after a restore.
    async fn adopt(&self, values: &ClusterSettings) -> Result<()> {
        let saved = self.directory.settings()?.context("the settings are gone")?.cluster_settings;
        if self.role != Role::Server || plan::in_force(&saved) == *values {
            return Ok(());
        }
        let unset = ordered::btree_map(saved.into_keys().map(|key| (key, Vec::new())));
        let next =
            Preview::of(&own_program(), &self.arguments, Some(&plan::with_changes(&unset, values))).await;
        let (problems, restart) =
            (Problems::of(&self.directory), format!("corten restart{}", self.directory.as_flag()));
        match next {
            Ok(next) => {
                self.directory.remember(Learned::ClusterSettings(values.clone()))?;
                match Some(&next.settings) == self.settings.as_ref() {
                    true => problems.clear(SUBJECT),
                    false => problems.report(&Problem::warning(
                        SUBJECT,
                        "this server runs with earlier ones",
                        restart,
                    )),
                }
            }
            // They are not saved, so the server still starts.
            Err(error) => problems.report(&Problem::error(
                SUBJECT,
                format!("this server cannot use them: {error:#}"),
                format!("correct that here and run {restart}, or change them with corten config set"),
            )),
        }
        Ok(())
    }
}
