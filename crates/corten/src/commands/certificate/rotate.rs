//! `corten certificate rotate`: begins a rotation or joins the one in progress, and shows it until it has ended.

use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::core::v1::Node;
use clap::Args;
use machine::configs::membership::MemberConfig;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::{admin_kubeconfig, encryption_file, encryption_keys, kubeconfigs};
use membership::key_rotation::control::{RecordClient, Request};
use process::text;
use process::world::World;
use replication::rotation_record::{
    LATE_NODE, NO_RESPONSE, OLD_TOKEN_USED, Phase, QUIET_WAIT, Rotation, Scope,
};
use replication::survey;
use rollout::model::State;
use rollout::records::built_in_state_key;
use tokio::time::{Instant, sleep, timeout};

use crate::commands::local_server::Server;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_GRACE: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    /// Replace every key that a server holds: the CAs, the service account key and the encryption key
    #[arg(long)]
    ca: bool,
    /// Replace the key that signs service account tokens, and the tokens of pods and Secrets
    #[arg(long)]
    service_account_key: bool,
    /// Replace the key that encrypts objects at rest, and encrypt them again
    #[arg(long)]
    encryption_key: bool,
    /// Drop the old service account key when no token of it has been used for this long; 0 drops it at once
    /// [default: 75s]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::duration)]
    grace_period: Option<Duration>,
    /// Do not wait for this worker; after --ca it must join again
    #[arg(long, value_name = "NODE")]
    skip: Vec<String>,
    /// Stop following the rotation after this long, and exit with 1; 0 for no limit. The rotation goes on
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::duration, default_value = "10m")]
    timeout: Duration,
    /// Replace a CA that may not sign its successor; pods that have read it must then be restarted
    #[arg(long, requires = "ca")]
    force: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

pub fn run(flags: &Flags) -> Result<()> {
    if flags.grace_period.is_some_and(|grace| grace > MAX_GRACE) {
        bail!("--grace-period: it may be a year at most, after which a pod's token has expired anyway");
    }
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let server = Server::connect(&flags.which, "certificate rotate")?;
        let records = RecordClient::new(&server.directory, &server.settings)?;
        let request =
            Request { scope: scope(flags, &server)?, grace: flags.grace_period, skipped: flags.skip.clone() };
        let last = in_time(records.read()).await?.0;
        in_time(check_skipped(flags, &server)).await?;
        if last.is_none_or(|last| last.phase == Phase::Done) {
            confirm(flags, &server, request.scope)?;
            in_time(check_no_rollout(&records)).await?;
        }
        let rotation = in_time(submit(&records, &request, &server.settings.node_name)).await?;
        let rotation = follow(&records, rotation, flags.timeout).await?;
        summarize(&rotation, &server);
        Ok(())
    })
}

async fn in_time<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let done = timeout(REQUEST_TIMEOUT, work).await.ok();
    done.with_context(|| format!("the cluster did not respond within {} s", REQUEST_TIMEOUT.as_secs()))?
}

fn scope(flags: &Flags, server: &Server) -> Result<Scope> {
    let file = encryption_file::file(&server.directory, &server.settings)
        .filter(|_| flags.ca || flags.encryption_key);
    let has_key = file.map(|file| encryption_keys::can_rotate(&text::read(&file)?)).transpose()?;
    match has_key {
        None if flags.encryption_key => {
            bail!(
                "this cluster encrypts nothing at rest: set secrets-encryption or encryption-provider-config first"
            )
        }
        Some(false) if flags.encryption_key => {
            bail!(
                "no rule of the encryption configuration has a key first; a KMS plugin's key is rotated in its KMS"
            )
        }
        _ => Ok(Scope {
            ca: flags.ca,
            certificates: flags.ca || !(flags.service_account_key || flags.encryption_key),
            service_account_key: flags.ca || flags.service_account_key,
            encryption_key: has_key == Some(true),
        }),
    }
}

/// A server that is left out could neither reach the others nor read what they write.
async fn check_skipped(flags: &Flags, Server { directory, settings, client }: &Server) -> Result<()> {
    for name in &flags.skip {
        let servers = survey::of_local_member(directory, MemberConfig::of(settings).as_ref()).await?;
        if *name == settings.node_name || servers.iter().any(|server| server.name == *name) {
            bail!(
                "--skip: {name} is a server, which cannot be left out: start it, or run corten node remove {name}"
            );
        }
        client.get::<Node>("", name).await.context("--skip")?;
    }
    Ok(())
}

/// A machine on trial may go back, and a rotation cannot.
async fn check_no_rollout(records: &RecordClient) -> Result<()> {
    let state: State = records.read_other(&built_in_state_key()).await?.unwrap_or_default();
    let Some(active) = state.active() else { return Ok(()) };
    bail!(
        "{} is under way: corten rollout watch follows it; rotate the keys when it has ended",
        active.change
    )
}

fn confirm(flags: &Flags, server: &Server, scope: Scope) -> Result<()> {
    if scope.ca && !flags.force && !pki::bundle::may_sign_cas(&text::read(&server.directory.authority())?) {
        bail!(
            "the CA has pathlen 0 and cannot sign its successor, so pods that have read it would fail until they are \
             restarted, and kubeconfigs would need the new CA at once; --force accepts that"
        );
    }
    if !scope.service_account_key || flags.yes || !std::io::stdin().is_terminal() {
        return Ok(());
    }
    eprintln!("Service account tokens that were copied out of the cluster will stop working.");
    if scope.ca {
        eprintln!("So will copies of admin.conf, other client certificates, and join tokens.");
    }
    if !crate::commands::ask("Replace the keys?")? {
        bail!("nothing was changed");
    }
    Ok(())
}

async fn submit(records: &RecordClient, request: &Request, origin: &str) -> Result<Rotation> {
    loop {
        let (last, revision) = records.read().await?;
        let rotation = request.merged(last.clone(), origin, &*World::real().entropy)?;
        if last.as_ref() == Some(&rotation) || records.replace(&rotation, revision).await? {
            if last.is_some_and(|last| last.id == rotation.id) {
                println!("following the rotation in progress");
            }
            return Ok(rotation);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(phase: Phase, &Rotation { scope, grace_seconds, .. }: &Rotation) -> String {
    let text = match phase {
        Phase::Prepare if scope.has_keys() => "passing the new keys to the servers",
        Phase::Prepare => "reaching the servers",
        Phase::Trust => "accepting the new keys beside the old ones",
        Phase::Switch => "using the new keys",
        Phase::Renew if !scope.service_account_key => "renewing the certificates",
        Phase::Renew if scope.ca => "renewing the nodes' certificates and the pods' tokens",
        Phase::Renew => "renewing the pods' tokens",
        Phase::Drain => &format!("waiting until no old token has been used for {grace_seconds} s"),
        Phase::Retire | Phase::Done => "dropping the old keys",
    };
    text.to_owned()
}

/// Returns the finished rotation.
async fn follow(records: &RecordClient, mut rotation: Rotation, limit: Duration) -> Result<Rotation> {
    let (began, phases) = (Instant::now(), rotation.scope.phases());
    let (mut shown, mut shown_waiting) =
        (phases.iter().filter(|phase| **phase < rotation.phase).count(), Vec::new());
    let mut phase_began = began;
    loop {
        let reached = phases.iter().filter(|phase| **phase <= rotation.phase).count();
        for (index, phase) in phases.iter().enumerate().take(reached).skip(shown) {
            println!("phase {} of {}, {phase}: {}", index + 1, phases.len(), describe(*phase, &rotation));
        }
        if reached != shown {
            (shown, shown_waiting, phase_began) = (reached, Vec::new(), Instant::now());
        }
        if phase_began.elapsed() > QUIET_WAIT {
            for line in rotation.waiting.iter().filter(|line| !shown_waiting.contains(*line)) {
                println!("  waiting for {}", line.replace(char::is_control, " "));
            }
            shown_waiting = rotation.waiting.clone();
        }
        if rotation.phase == Phase::Done {
            return Ok(rotation);
        }
        if !limit.is_zero() && began.elapsed() >= limit {
            bail!("{}", unfinished(&rotation));
        }
        sleep(POLL_INTERVAL).await;
        // This server may be restarting.
        if let Ok((Some(newer), _)) = in_time(records.read()).await {
            if newer.scope != rotation.scope {
                // The next rotation has begun already.
                return Ok(rotation);
            }
            if newer.id != rotation.id {
                println!("beginning again with other keys, since a server that had these is gone");
                shown = 0;
            }
            rotation = newer;
        }
    }
}

fn unfinished(Rotation { scope, phase, waiting, .. }: &Rotation) -> String {
    let mut lines =
        vec![format!("the rotation goes on in the phase {phase}, and {} follows it again", scope.command())];
    lines.extend(waiting.iter().map(|line| format!("waiting for {}", line.replace(char::is_control, " "))));
    let remedies = [
        (OLD_TOKEN_USED, "restart those clients or give them new tokens; --grace-period 0 locks them out"),
        (NO_RESPONSE, "start that server, or take it out with corten node remove"),
        (LATE_NODE, "start that node, or see corten status there; --skip NODE goes on without it"),
    ];
    let applies = |cause: &str| waiting.iter().any(|line| line.contains(cause));
    lines.extend(
        remedies.iter().filter(|(cause, _)| applies(cause)).map(|(_, remedy)| format!("fix: {remedy}")),
    );
    lines.join("\n  ")
}

fn summarize(Rotation { scope, skipped, notes, .. }: &Rotation, Server { directory, settings, .. }: &Server) {
    let replaced = [
        (scope.ca, "the CAs"),
        (scope.certificates, "the certificates"),
        (scope.service_account_key, "the service account key"),
        (scope.encryption_key, "the encryption key"),
    ];
    println!(
        "replaced {}",
        Vec::from_iter(replaced.iter().filter(|(is, _)| *is).map(|(_, name)| *name)).join(", ")
    );
    notes.iter().for_each(|note| println!("{note}"));
    if scope.ca {
        let (copy, name) =
            (kubeconfig::in_kube_directory("config"), admin_kubeconfig::name(directory, settings));
        if let Err(error) = kubeconfigs::refresh_copy(
            &copy,
            &directory.admin_conf(),
            &name,
            admin_kubeconfig::server(settings),
        ) {
            eprintln!("corten: updating {}: {error:#}", copy.display());
        }
        println!("copies of admin.conf no longer work: copy {} again", directory.admin_conf().display());
        for node in skipped {
            println!(
                "{node} was skipped: if it was off, remove pki/ca.crt in its data directory, and join it again"
            );
        }
    }
    if scope.has_keys() {
        println!(
            "snapshots from now on need the new keys: take a backup, or copy {}",
            directory.pki().display()
        );
    }
}
