//! The version of Kubernetes that a server serves. It emulates the older one until every server can serve the new one,
//! since an older server drops the fields that it does not know from each object that it writes.
//!
//! A server chooses when it starts. If its choice would later be another, it begins a rollout without changes, in
//! which the servers that are behind restart in turn. If that is aborted or fails, it does not begin another.
//!
//! **Invariant.** Once a server has served a version, the store says so, and no server chooses an older one.

use std::time::Duration;

use anyhow::{Result, ensure};
use apimachinery::version::Release;
use machine::configs::component_options;
use settings::data_dir::trial::Trial;
use settings::problems::{Problem, Problems};
use settings::{Directory, Role, Settings};

use super::model::{Change, Phase, State, View};
use super::records::Records;

const SUBJECT: &str = "the Kubernetes version";
/// Only a server that is behind wakes up for this.
const INTERVAL: Duration = Duration::from_secs(2);

/// Why a server must still emulate the older version.
#[derive(Debug, PartialEq, Eq)]
enum Hold {
    /// The older program may have to run again.
    Trial,
    OlderServers(Vec<String>),
}

fn hold(view: &View, own_name: &str) -> Option<Hold> {
    let upgrade = view.state.active().filter(|rollout| matches!(rollout.change, Change::Upgrade(_)));
    if upgrade.is_some_and(|rollout| rollout.phase != Phase::Commit) {
        return Some(Hold::Trial);
    }
    let others = view.machines.iter().filter(|it| it.role == Role::Server && it.name != own_name);
    // A server that has just joined has no report yet, and may run the previous release.
    let older = others.filter(|it| it.report.as_ref().and_then(|it| it.kubernetes) < Some(Release::BINARY));
    let names = Vec::from_iter(older.map(|machine| machine.name.clone()));
    (!names.is_empty()).then_some(Hold::OlderServers(names))
}

/// The ID and the failure of the latest rollout, if it is a move that was undone.
fn undone_move(state: State) -> Option<(String, String)> {
    let rollout = state
        .rollout
        .filter(|it| it.phase == Phase::Undone && it.change == Change::Settings(Default::default()))?;
    Some((rollout.id, rollout.failure.unwrap_or_default()))
}

#[derive(Clone)]
pub struct VersionChoice {
    directory: Directory,
    records: Records,
    own_name: String,
    /// The version that the user has set.
    pinned: Option<Release>,
}

impl VersionChoice {
    pub fn new(directory: &Directory, settings: &Settings, records: Records) -> VersionChoice {
        let (own_name, pinned) = (settings.node_name.clone(), component_options::emulated_version(settings));
        VersionChoice { directory: directory.clone(), records, own_name, pinned }
    }

    fn hold(&self) -> Result<Option<Hold>> {
        if self.records.kubernetes_version()? >= Some(Release::BINARY) {
            return Ok(None);
        }
        if Trial::holds_formats(&self.directory) {
            return Ok(Some(Hold::Trial));
        }
        Ok(hold(&self.records.local_view()?, &self.own_name))
    }

    /// What this server serves if it starts now.
    ///
    /// # Errors
    /// The cluster has served a version that this program does not know.
    pub fn choose(&self) -> Result<Release> {
        let (recorded, own) = (self.records.kubernetes_version()?, Release::BINARY);
        if let Some(newer) = recorded.filter(|recorded| *recorded > own) {
            anyhow::bail!(
                "the cluster serves Kubernetes {newer}, and this program would lose its new fields, since it knows \
                 only {own}: install the version of the other servers, or restore a snapshot from before the upgrade"
            );
        }
        Ok(self.pinned.unwrap_or(if self.hold()?.is_some() { Release::OLDEST } else { own }))
    }

    /// Records what this server serves. While that is not its last version, calls `restart_in_turn` whenever a restart
    /// would change it.
    pub(super) async fn follow<F>(&self, served: Release, restart_in_turn: impl Fn() -> F)
    where
        F: Future<Output = Result<()>>,
    {
        let problems = Problems::of(&self.directory);
        // A move that ended before this start may have been one to an older version.
        let earlier_move = self.records.state().ok().and_then(|(state, _)| undone_move(state));
        loop {
            match self.step(served, earlier_move.as_ref(), &problems, restart_in_turn()).await {
                Ok(()) if served == self.pinned.unwrap_or(Release::BINARY) => return problems.clear(SUBJECT),
                Ok(()) => {}
                // Other parts report an election, a full disk, or a server that is down.
                Err(error) => tracing::debug!("moving to Kubernetes {}: {error:#}", Release::BINARY),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn step(
        &self,
        served: Release,
        earlier_move: Option<&(String, String)>,
        problems: &Problems,
        restart_in_turn: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        self.records.raise_kubernetes_version(served).await?;
        if served == self.pinned.unwrap_or(Release::BINARY) {
            return Ok(());
        }
        if let Some((_, failure)) = undone_move(self.records.state()?.0).filter(|it| Some(it) != earlier_move)
        {
            problems.report(&Problem::warning(
                SUBJECT,
                format!(
                    "this server serves {served}, since the move to {} was undone: {failure}",
                    Release::BINARY
                ),
                format!("corten restart{}", self.directory.as_flag()),
            ));
            return Ok(());
        }
        let hold = self.hold()?;
        match &hold {
            Some(Hold::OlderServers(names)) => problems.report(&Problem::warning(
                SUBJECT,
                format!("this server serves {served} until every server can serve {}", Release::BINARY),
                format!("upgrade or remove {}", names.join(" and ")),
            )),
            Some(Hold::Trial) | None => problems.clear(SUBJECT),
        }
        ensure!(hold.is_none(), "it is held back");
        restart_in_turn.await
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{Machine, Report, Rollout};
    use super::super::plan::tests::upgrade;
    use super::*;

    /// `a` is this server. A capital letter has reported the new version, `o` an older one, and any other nothing.
    fn view(servers: &str, workers: &str, phase: Option<Phase>) -> View {
        let machine = |name: char, role| {
            let kubernetes = if name.is_uppercase() { Release::BINARY } else { Release::OLDEST };
            let report = Report { kubernetes: Some(kubernetes), ..Report::default() };
            Machine {
                name: name.into(),
                role,
                report: (name.is_uppercase() || name == 'o').then_some(report),
            }
        };
        let servers = servers.chars().map(|name| machine(name, Role::Server));
        let machines = servers.chain(workers.chars().map(|name| machine(name, Role::Worker))).collect();
        let rollout = phase.map(|phase| Rollout { phase, ..upgrade() });
        View { state: State { rollout, ..State::default() }, machines, ..View::default() }
    }

    #[test]
    fn only_older_servers_and_an_upgrade_that_can_go_back_hold_the_version() {
        let older = |names: &str| Some(Hold::OlderServers(names.chars().map(String::from).collect()));
        for (servers, workers, phase, expected) in [
            ("a", "", None, None),
            ("aBC", "wo", None, None),
            ("aBc", "", None, older("c")),
            ("aoc", "W", None, older("oc")),
            ("aBC", "", Some(Phase::Try), Some(Hold::Trial)),
            ("aBC", "", Some(Phase::GoBack), Some(Hold::Trial)),
            ("aBC", "", Some(Phase::Commit), None),
            ("aBc", "", Some(Phase::Commit), older("c")),
            ("aBC", "", Some(Phase::Undone), None),
        ] {
            assert_eq!(hold(&view(servers, workers, phase), "a"), expected, "{servers} {phase:?}");
        }
    }

    #[tokio::test]
    async fn an_aborted_move_is_reported_and_not_begun_again() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, settings) = (Directory::new(temporary.path()).unwrap(), settings::example());
        directory.create().unwrap();
        directory.save(&settings).unwrap();
        let opened = components::datastore::open(&directory.store(), &process::world::World::real()).unwrap();
        let records = Records::new(&opened.store, &settings);
        let (choice, problems) =
            (VersionChoice::new(&directory, &settings, records.clone()), Problems::of(&directory));
        let begins_move = async |earlier_move| {
            let mut has_begun = false;
            let begin = async {
                has_begun = true;
                Ok(())
            };
            choice.step(Release::OLDEST, earlier_move, &problems, begin).await.unwrap();
            has_begun
        };
        assert!(begins_move(None).await);

        let (change, failure) = (Change::Settings([].into()), Some("it was aborted".to_owned()));
        let aborted = Rollout { change, failure, phase: Phase::Undone, ..upgrade() };
        records.change(|state| Ok(State { rollout: Some(aborted.clone()), ..state })).await.unwrap();
        assert!(!begins_move(None).await);
        let reported = String::from_iter(problems.list().iter().map(Problem::to_string));
        assert!(reported.contains("was undone: it was aborted"), "{reported}");

        let before_the_start = undone_move(records.state().unwrap().0);
        assert!(begins_move(before_the_start.as_ref()).await);
        assert!(problems.list().is_empty());
    }

    #[tokio::test]
    async fn a_trial_holds_the_version_back_until_it_has_been_served_once() {
        use settings::data_dir::trial::Stage;

        let temporary = tempfile::tempdir().unwrap();
        let (directory, mut settings) = (Directory::new(temporary.path()).unwrap(), settings::example());
        directory.create().unwrap();
        directory.save(&settings).unwrap();
        let opened = components::datastore::open(&directory.store(), &process::world::World::real()).unwrap();
        let records = Records::new(&opened.store, &settings);
        let choose = |settings: &Settings| VersionChoice::new(&directory, settings, records.clone()).choose();
        assert_eq!(choose(&settings).unwrap(), Release::BINARY);

        let program =
            serde_json::json!({"path": "a", "version": "2", "installedPath": "b", "installedVersion": "1"});
        let mut trial = Trial::new("1f", Stage::Trying, 1);
        trial.program = serde_json::from_value(program).unwrap();
        trial.write(&directory).unwrap();
        assert_eq!(choose(&settings).unwrap(), Release::OLDEST);
        for served in [Release::BINARY, Release::OLDEST] {
            records.raise_kubernetes_version(served).await.unwrap();
            assert_eq!(choose(&settings).unwrap(), Release::BINARY);
        }

        settings.control_plane.emulated_version = Some(Release::OLDEST);
        assert_eq!(choose(&settings).unwrap(), Release::OLDEST);
        records.raise_kubernetes_version(Release { minor: 99 }).await.unwrap();
        assert!(choose(&settings).unwrap_err().to_string().starts_with("the cluster serves Kubernetes 1.99"));
        // As the first release with this record stores it.
        assert_eq!(opened.store.get(b"/corten/v1/rollout/kubernetes-version").unwrap().value, r#""1.99""#);
    }
}
