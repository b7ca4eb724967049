//! `corten rollout`, and what `config set` and `upgrade` share: starting a rollout, and following it to its end.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use machine::resolve::data_dir_flag::DataDirFlag;
use ordered::CollectOrdered;
use process::world::World;
use rollout::awaited;
use rollout::endpoint::{self, Command as Request, Refusal};
use rollout::model::{Change, Machine, Phase, Rollout, View};
use rollout::progress::{heading, step};
use settings::data_dir::pid_file;
use settings::data_dir::trial::{Stage, Trial};

use super::local_server::Server;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// After this long without news, the command names what it waits for.
const NOTICE_AFTER: Duration = Duration::from_secs(15);
/// Between two programs, no process runs for a moment.
const STOPPED_AFTER: Duration = Duration::from_secs(60);

#[derive(Subcommand)]
pub enum Command {
    /// Follow the latest `config set`, `config unset` or `upgrade` to its end
    Watch {
        #[command(flatten)]
        which: DataDirFlag,
        /// Go on without this machine
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        skip: Vec<String>,
    },
    /// Stop it, and return every machine to what it had
    Abort {
        #[command(flatten)]
        which: DataDirFlag,
    },
}

/// The flags of a command that starts a rollout.
#[derive(Args)]
pub struct RolloutFlags {
    #[command(flatten)]
    pub which: DataDirFlag,
    /// Go on without this machine
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    skip: Vec<String>,
    /// How long each machine may take to become healthy
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = timeout)]
    timeout: Duration,
}

fn timeout(text: &str) -> Result<Duration> {
    let given = settings::flag_values::duration(text)?;
    ensure!((5..=86_400).contains(&given.as_secs()), "must be between 5s and 24h");
    Ok(given)
}

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Watch { which, skip } => {
            let session = Session::connect(&which, "rollout")?;
            let skipped = known_names(&session.view()?, &skip)?;
            session.follow(session.send(Request::Skip(skipped))?, Phase::Done)
        }
        Command::Abort { which } => {
            let session = Session::connect(&which, "rollout")?;
            session.follow(session.send(Request::Abort)?, Phase::Undone)
        }
    }
}

fn known_names(view: &View, names: &[String]) -> Result<BTreeSet<String>> {
    match names.iter().find(|name| !view.machines.iter().any(|machine| machine.name == **name)) {
        Some(name) => bail!("--skip {name}: the cluster has no such machine; corten status lists them"),
        None => Ok(names.iter().cloned().collect_set()),
    }
}

pub fn new_id() -> String {
    let mut bytes = [0; 16];
    World::real().entropy.fill(&mut bytes);
    format!("{:032x}", u128::from_le_bytes(bytes))
}

/// A command's connection to this machine's server. It outlasts the server's restarts.
pub struct Session {
    pub server: Server,
    runtime: tokio::runtime::Runtime,
}

impl Session {
    pub fn connect(which: &DataDirFlag, command: &str) -> Result<Session> {
        let which = which.clone().or_service()?;
        let (directory, begin) = (which.directory()?, Instant::now());
        // It may be between two programs.
        while Trial::read(&directory).is_some()
            && pid_file::running(&directory.pid_file())?.is_none()
            && begin.elapsed() < REQUEST_TIMEOUT
        {
            std::thread::sleep(POLL_INTERVAL);
        }
        let server = Server::connect(&which, command)?;
        Ok(Session { server, runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()? })
    }

    pub fn view(&self) -> Result<View> {
        self.send(Request::View)
    }

    fn send(&self, request: Request) -> Result<View> {
        let Server { directory, client, .. } = &self.server;
        let (begin, mut last_running, mut is_noticed) = (Instant::now(), Instant::now(), false);
        loop {
            let sending = endpoint::send(client, directory, request.clone());
            let result =
                self.runtime.block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, sending).await });
            let error = match result.context("no response").flatten() {
                Err(error) if !error.is::<Refusal>() => error,
                result => return result,
            };
            if pid_file::running(&directory.pid_file())?.is_some() {
                last_running = Instant::now();
            } else if last_running.elapsed() > STOPPED_AFTER {
                bail!(
                    "this server has stopped; start it, and run corten rollout watch{}",
                    directory.as_flag()
                );
            }
            if begin.elapsed() > NOTICE_AFTER && !std::mem::replace(&mut is_noticed, true) {
                println!("waiting for this server ({error:#})");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Starts a rollout, or resumes the one that makes this change. An error means that neither has happened.
    pub fn begin(&self, id: String, change: Change, flags: &RolloutFlags) -> Result<View> {
        let skipped = known_names(&self.view()?, &flags.skip)?;
        self.send(Request::Begin(Rollout::new(id, change, flags.timeout.as_secs(), skipped).into()))
    }

    /// Prints each step until the rollout is over. It fails unless the rollout ends in `goal`.
    pub fn follow(&self, mut view: View, goal: Phase) -> Result<ExitCode> {
        let id = view.state.rollout.as_ref().context("the cluster has had no rollout")?.id.clone();
        let (mut printed, mut last_news) = (BTreeMap::new(), Some(Instant::now()));
        loop {
            let rollout = view.state.rollout.as_ref().filter(|rollout| rollout.id == id);
            let rollout =
                rollout.context("it has ended, and another rollout has begun; see corten status")?;
            let machines = view.machines.iter().filter(|machine| machine.takes_part_in(rollout));
            let steps = machines.filter_map(|machine| {
                Some((machine.name.clone(), format!("{}: {}", machine.name, step(machine, rollout)?)))
            });
            for (subject, line) in heading(rollout).map(|line| (String::new(), line)).into_iter().chain(steps)
            {
                if printed.get(&subject) != Some(&line) {
                    println!("{}", line.replace(char::is_control, " "));
                    printed.insert(subject, line);
                    last_news = Some(Instant::now());
                }
            }
            if rollout.phase.is_over() {
                return conclude(rollout, &view.machines, goal);
            }
            // A machine that restarts may be silent for as long as it has to become healthy.
            let mut stages = view.machines.iter().filter_map(|machine| machine.progress(rollout));
            let is_restarting = stages.any(|progress| progress.stage == Stage::Trying);
            let silence = Duration::from_secs(if is_restarting { rollout.timeout_seconds } else { 0 });
            if last_news.take_if(|since| since.elapsed() > silence + NOTICE_AFTER).is_some() {
                let names = awaited(rollout, &view.machines).join(",");
                println!(
                    "waiting for {names}; if it is off, start it, or go on without it: corten rollout watch{} --skip {names}",
                    self.server.directory.as_flag()
                );
            }
            std::thread::sleep(POLL_INTERVAL);
            view = self.view()?;
        }
    }
}

fn conclude(rollout: &Rollout, machines: &[Machine], goal: Phase) -> Result<ExitCode> {
    let change = &rollout.change;
    if rollout.phase == Phase::Undone {
        let reason = rollout.failure.as_deref().unwrap_or_default().replace(char::is_control, " ");
        ensure!(goal == Phase::Undone, "{reason}\n({change} was undone; every machine runs as before)");
        println!("{change} is undone");
        return Ok(ExitCode::SUCCESS);
    }
    let mut failed = Vec::new();
    for machine in machines.iter().filter(|machine| change.concerns(machine.role)) {
        let (name, progress) = (machine.name.as_str(), machine.progress(rollout));
        if !machine.takes_part_in(rollout) {
            println!("warning: {name} was skipped; run this command again when it is back");
        } else if let Some(message) = progress.and_then(|progress| progress.message.as_ref()) {
            println!("warning: {name}: {}", message.replace(char::is_control, " "));
            failed.extend(progress.filter(|progress| progress.stage == Stage::Failed).map(|_| name));
        }
    }
    ensure!(failed.is_empty(), "{change} is done, except on {}, which has gone back", failed.join(" and "));
    println!("{change} is done");
    Ok(ExitCode::SUCCESS)
}
