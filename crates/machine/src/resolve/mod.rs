//! Resolves the settings of a start, the first and every later one alike. A flag beats the configuration file,
//! which beats the cluster's settings, which beat what the data directory remembers, which beats the default.

pub mod arguments;
pub mod cluster_settings;
pub mod data_dir_flag;
pub mod join_flags;
pub mod join_options;
pub mod joining;
mod k3s_flags;
mod k3s_rules;
#[cfg(test)]
mod k3s_tests;
#[cfg(test)]
mod migration_tests;
pub mod network_mode;
mod node_ip;
mod other_errors;
pub mod up_flags;
mod validation;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use settings::data_dir::missing_data;
use settings::error_list::ErrorList;
use settings::etcd_flags::EtcdFlags;
use settings::eviction_flags::EvictionFlags;
use settings::ip::ranges;
use settings::options::{ControlPlaneOptions, Feature};
use settings::{Directory, Role, Settings, default_domain, peers, saved_settings};

use crate::cluster_record::ClusterRecord;
use crate::ip::{node_ips, routing};
use crate::{encryption_file, node_address};
use arguments::Source;
use joining::Joining;
use up_flags::Flags;

/// Resolves the settings for this start, and saves them if they are new or changed.
///
/// # Errors
/// If a flag contradicts a setting that cannot change, a port is in use, or the cluster's data is missing.
pub fn resolve_and_save(directory: &Directory, flags: &Flags) -> Result<Settings> {
    let kept = directory.settings()?;
    let settings = resolve(directory, kept.as_ref(), flags)?;
    if let Some(file) = &flags.write_kubeconfig {
        // Checked now, so that an unusable path is not saved.
        try_writing(file).with_context(|| format!("--write-kubeconfig {}", file.display()))?;
    }
    if settings.role() != Role::Witness {
        check_api_port(&settings)?;
    }
    save_if_changed(directory, kept.as_ref(), &settings)?;
    // After the save: its remedy is a restore, which must see that `--etcd-servers` was reset.
    missing_data::check(directory, &settings)?;
    Ok(settings)
}

/// Saves `settings` if they differ from `kept`, or if those are stored in an earlier format.
pub fn save_if_changed(directory: &Directory, kept: Option<&Settings>, settings: &Settings) -> Result<()> {
    let with_interface =
        kept.map(|kept| Settings { address_interface: settings.address_interface.clone(), ..kept.clone() });
    if with_interface.as_ref() != Some(settings) {
        directory.save(settings)?;
    } else if (kept != Some(settings) || directory.settings_in_earlier_format().is_some())
        && let Err(error) = directory.save(settings)
    {
        // The cluster must start on a full disk too.
        tracing::warn!("migrating the saved settings; the next start tries again: {error:#}");
    }
    Ok(())
}

/// Applies the flags to the saved settings, and validates the result. Saves nothing.
pub fn resolve(directory: &Directory, kept: Option<&Settings>, flags: &Flags) -> Result<Settings> {
    let settings =
        combine(directory, kept, flags).map_err(|error| other_errors::with(error, directory, kept, flags))?;
    // Validated here, so that a setting that cannot work is never saved.
    let mut errors = ErrorList::default();
    errors.keep(k3s_rules::validate(directory, kept, &settings, flags));
    errors.keep(settings.s3.validate());
    errors.keep(validation::validate(directory, &settings));
    errors.keep(crate::cgroups::validate(&settings));
    errors.keep(crate::container_runtime::validate(directory, &settings));
    errors.finish().map(|()| settings)
}

fn combine(directory: &Directory, kept: Option<&Settings>, flags: &Flags) -> Result<Settings> {
    let mut of_cluster = match (&flags.cluster_settings, &flags.joining) {
        (Some(given), _) => given.clone(),
        (None, Some(Joining::Member { cluster, replication })) if !replication.witness => {
            cluster.cluster_settings.clone()
        }
        (None, _) => kept.map(|kept| kept.cluster_settings.clone()).unwrap_or_default(),
    };
    let flags = &cluster_settings::apply(flags, &of_cluster)?;
    of_cluster.retain(|_, values| !values.is_empty());
    let mut settings = match kept {
        Some(kept) => remembered(kept, flags)?,
        None => defaults(directory, flags)?,
    };
    if let Some(joining) = &flags.joining {
        settings = joining.apply(settings, kept.is_none());
    }
    settings.cluster_settings = of_cluster;
    join_options::check_role(directory, &settings, flags)?;
    settings.tokens = join_options::tokens(&settings, flags)?;
    let mut settings = with_options(with_flags(settings, flags)?, flags)?;
    settings.node.scale_reservations.get_or_insert(true);
    let settings =
        node_ip::resolve(directory, with_runtime(directory, settings, flags), flags, kept.is_none())?;
    let mut settings = network_mode::resolve(directory, kept, settings)?;
    node_ips::check_kernel(settings.ranges)?;
    if settings.is_replicated() && settings.etcd.is_some() {
        bail!("--etcd-servers: this machine is one of several servers that replicate the built-in store");
    }
    // The present port may be held by the running cluster, which a restart is about to stop.
    if settings.role() == Role::Server && kept.is_some_and(|kept| kept.secure_port != settings.secure_port) {
        check_api_port(&settings)?;
    }
    let own_url = peers::peer_url(&settings);
    if let Some(replication) = settings.replication.as_mut().filter(|_| flags.joining.is_some()) {
        replication.peers.retain(|url| *url != own_url);
    }
    // A moved cluster takes a new ID, and leaves the old one to the next cluster at its old path, but not
    // while pods may run under it.
    let id = if crate::cgroups::has_cgroups(&settings) { settings.id.clone() } else { directory.id() };
    Ok(Settings { id, data_dir: directory.root.to_str().map(str::to_owned), ..settings })
}

/// Chooses the runtime of a node that has none. The choice is saved, since another one would restart the pods.
fn with_runtime(directory: &Directory, mut settings: Settings, flags: &Flags) -> Settings {
    if !settings.needs_own_runtime() {
        // Only one that this start asks for contradicts an external runtime.
        settings.node.runtime = flags.node.runtime;
    } else if settings.node.runtime.is_none() {
        settings.node.runtime =
            Some(crate::container_runtime::default_for_new_node(directory, &settings.node));
    }
    settings
}

/// The keys that the configuration file had at the last start, and that nothing sets now.
pub fn dropped_from_file(kept: &Settings, flags: &Flags) -> Vec<String> {
    kept.keys_from_file.iter().filter(|key| !flags.sources.settings.contains_key(*key)).cloned().collect()
}

/// The saved settings, without those that are reset.
fn remembered(kept: &Settings, flags: &Flags) -> Result<Settings> {
    let dropped = dropped_from_file(kept, flags);
    let mut forgotten = dropped.iter().chain(&flags.start.reset);
    let settings = forgotten.try_fold(kept.clone(), |kept, key| saved_settings::forget(kept, key))?;
    unchanged("--cluster-cidr", flags.cluster_cidr, Some(kept.ranges.pods))?;
    unchanged("--service-cluster-ip-range", flags.service_cluster_ip_range, Some(kept.ranges.services))?;
    let dns = k3s_rules::requested_dns(flags, kept.ranges);
    unchanged("--cluster-dns", dns, Some(kept.ranges.dns_address()))?;
    unchanged("--node-name", flags.node_name.as_ref(), Some(&kept.node_name))?;
    unchanged("--cluster-domain", flags.cluster_domain.as_ref(), Some(&kept.cluster_domain))?;
    Ok(settings)
}

/// Overlays the flags that are no options of a node or a control plane.
fn with_flags(below: Settings, flags: &Flags) -> Result<Settings> {
    let runtime = &flags.runtime;
    let secure_port = flags.secure_port.unwrap_or(below.secure_port);
    Ok(Settings {
        // Another cluster may have taken the port while this one was stopped. Changing it is safe: only the API
        // server uses it, and reads it from the Node.
        kubelet_port: free_kubelet_port(below.kubelet_port, secure_port)?,
        secure_port,
        address_given: flags.node_ip.is_some() || below.address_given,
        kubeconfig: kubeconfig(flags)?.or(below.kubeconfig),
        anonymous_auth: flags.anonymous_auth.unwrap_or(below.anonymous_auth),
        certificate_validity: validity(flags).or(below.certificate_validity),
        snapshot_schedule: flags.snapshot_schedule.clone().or(below.snapshot_schedule),
        snapshot_retention: flags.snapshot_retention.or(below.snapshot_retention),
        snapshot_dir: snapshot_dir(flags)?.or(below.snapshot_dir),
        eviction: eviction(flags, below.eviction)?,
        etcd: etcd(flags, below.etcd)?,
        encryption_provider_config: encryption(flags, below.encryption_provider_config)?,
        registry_mirrors: mirrors(flags)?.unwrap_or(below.registry_mirrors),
        allowed_unsafe_sysctls: list(&runtime.allowed_unsafe_sysctls).unwrap_or(below.allowed_unsafe_sysctls),
        container_runtime_endpoint: runtime
            .container_runtime_endpoint
            .clone()
            .or(below.container_runtime_endpoint),
        ..below
    })
}

/// A worker takes the settings that `corten join` takes. Any other would have no effect.
fn refuse_server_settings(worker: &Settings, flags: &Flags) -> Result<()> {
    let join = arguments::command::<join_flags::Flags>("join");
    let is_for_servers = |key: &&String| !join.get_arguments().any(|flag| flag.get_long() == Some(key));
    // AWS's variables may be meant for another program.
    let given = flags.sources.settings.iter().filter(|(_, setting)| setting.source != Source::Environment);
    let keys = Vec::from_iter(given.map(|(key, _)| key).filter(is_for_servers).map(|key| format!("--{key}")));
    if !keys.is_empty() {
        bail!(
            "this machine is a node of {}: give {} and the other control plane settings there",
            worker.api_server_url(),
            keys.join(", ")
        );
    }
    Ok(())
}

/// Overlays the options that may change at any start on the saved ones.
fn with_options(mut settings: Settings, flags: &Flags) -> Result<Settings> {
    let known = arguments::command::<Flags>("up");
    for key in &flags.start.reset {
        if !known.get_arguments().any(|flag| flag.get_long() == Some(key)) {
            bail!("--reset {key}: unknown key; the nearest known key is {}", arguments::nearest(&known, key));
        }
    }
    // Enabling one feature must not disable another that was enabled before.
    let enabled = std::mem::take(&mut settings.node.enable);
    settings.node = saved_settings::overlay(&settings.node, &flags.node)?;
    let earlier: Vec<Feature> =
        enabled.into_iter().filter(|feature| !flags.node.enable.contains(feature)).collect();
    if !flags.sources.is_from_file("enable") && !flags.sources.is_from_cluster("enable") {
        settings
            .node
            .enable
            .extend(earlier.into_iter().filter(|feature| !flags.node.disable.contains(feature)));
    }
    settings.control_plane = saved_settings::overlay(&settings.control_plane, &flags.control_plane)?;
    settings.own_server = saved_settings::overlay(&settings.own_server, &flags.own_server)?;
    let (node, acme_ca) = (&mut settings.node, &mut settings.control_plane.acme_ca_file);
    for path in [
        &mut node.resolv_conf,
        &mut node.default_local_storage_path,
        &mut node.private_registry,
        &mut node.image_credential_provider_config,
        &mut node.image_credential_provider_bin_dir,
        acme_ca,
        &mut settings.control_plane.backup_password_file,
    ] {
        *path = path.as_ref().map(std::path::absolute).transpose()?;
    }
    // A flag overrides the file, which overrides the cluster's settings, and those the saved ones.
    let rank = |key, given: &[Feature]| match (given.is_empty(), flags.sources.is_from_file(key)) {
        (true, _) => 0,
        _ if flags.sources.is_from_cluster(key) => 1,
        (false, true) => 2,
        (false, false) => 3,
    };
    node.resolve_switches(rank("enable", &flags.node.enable).cmp(&rank("disable", &flags.node.disable)))?;
    settings.disable_unless_enabled();
    settings.s3 = settings.s3.overlay(&flags.s3, |name| std::env::var(name).ok())?;
    if settings.role() == Role::Worker {
        refuse_server_settings(&settings, flags)?;
    }
    settings.config.clone_from(&flags.sources.config);
    let keys = flags.sources.settings.keys().filter(|key| flags.sources.is_from_file(key));
    let is_stored = |key: &&String| !["data-dir", "debug", "detach", "v"].contains(&key.as_str());
    settings.keys_from_file =
        keys.filter(is_stored).filter(|key| saved_settings::follows_the_file(key)).cloned().collect();
    Ok(settings)
}

/// The given name or else the host name, if it is valid for a node.
pub fn node_name(given: Option<&str>) -> Result<String> {
    let node_name = match given {
        Some(name) => name.to_owned(),
        None => nix::unistd::gethostname()
            .context("reading the host name")?
            .to_string_lossy()
            .trim()
            .to_lowercase(),
    };
    let problems = apimachinery::names::is_dns1123_subdomain(&node_name);
    if !problems.is_empty() {
        bail!("{node_name:?} cannot be a node's name: {}; choose one with --node-name", problems.join("; "));
    }
    Ok(node_name)
}

/// What a data directory without settings starts from. Only the flags that can never change apply here.
fn defaults(directory: &Directory, flags: &Flags) -> Result<Settings> {
    let taken: Vec<_> = routing::table().routes.iter().map(|route| route.range).collect();
    let stored = stored_cluster(directory, flags)?;
    let pods = unchanged("--cluster-cidr", flags.cluster_cidr, stored.pod_cidrs)?;
    let services =
        unchanged("--service-cluster-ip-range", flags.service_cluster_ip_range, stored.service_cidrs)?;
    let domain = unchanged("--cluster-domain", flags.cluster_domain.clone(), stored.domain)?;
    let ranges =
        ranges::plan(pods, services.or_else(|| k3s_rules::implied_service_cidr(flags, pods)), &taken)?;
    let stored_dns = stored.dns.filter(|address| ranges.with_dns(*address).is_ok());
    let dns = unchanged("--cluster-dns", k3s_rules::requested_dns(flags, ranges), stored_dns)?;
    let ranges = dns.map_or(Ok(ranges), |address| ranges.with_dns(address))?;
    let node_name = node_name(flags.node_name.as_deref().or(stored.node_name.as_deref()))?;
    let advertise_address =
        flags.joined_ip.or(flags.node_ip).map_or_else(|| node_address::first(ranges), |ips| ips.primary);
    Ok(Settings {
        id: directory.id(),
        cluster_domain: domain.unwrap_or_else(default_domain),
        control_plane: ControlPlaneOptions { pod_network: stored.pod_network, ..Default::default() },
        ..Settings::new(node_name, advertise_address, ranges)
    })
}

/// The cluster whose store is in a directory without settings, as after a restore on a new machine.
fn stored_cluster(directory: &Directory, flags: &Flags) -> Result<ClusterRecord> {
    if matches!(flags.joining, Some(Joining::Worker { .. })) || etcd(flags, None)?.is_some() {
        return Ok(ClusterRecord::default());
    }
    let stored = ClusterRecord::of_directory(directory)?;
    let has_keys =
        flags.encryption_provider_config.is_some() || encryption_file::copy_path(directory).exists();
    if stored.is_encrypted && !has_keys {
        bail!(
            "the Secrets in {} are encrypted: give the cluster's --encryption-provider-config",
            directory.store().display()
        );
    }
    Ok(stored)
}

/// The value of a setting that is fixed for the life of a cluster.
fn unchanged<T: PartialEq + std::fmt::Display>(
    flag: &str,
    requested: Option<T>,
    kept: Option<T>,
) -> Result<Option<T>> {
    match (requested, kept) {
        (Some(requested), Some(kept)) if requested != kept => bail!(
            "{flag} is {kept} in this cluster and cannot become {requested}; use a new --data-dir to create a new \
             cluster"
        ),
        (requested, kept) => Ok(requested.or(kept)),
    }
}

fn validity(flags: &Flags) -> Option<i64> {
    flags.certificate_validity_period.and_then(|period| i64::try_from(period.as_secs()).ok())
}

/// Absolute, since the next start may have a different working directory.
fn snapshot_dir(flags: &Flags) -> Result<Option<PathBuf>> {
    let absolute = |path| std::path::absolute(path).context("resolving --snapshot-dir");
    flags.snapshot_dir.as_ref().map(absolute).transpose()
}

/// Absolute, or a start in another directory would overwrite a file of that name there.
fn kubeconfig(flags: &Flags) -> Result<Option<PathBuf>> {
    let absolute = |path| std::path::absolute(path).context("resolving --write-kubeconfig");
    flags.write_kubeconfig.as_ref().map(absolute).transpose()
}

fn try_writing(file: &Path) -> std::io::Result<()> {
    if file.is_dir() {
        return Err(std::io::ErrorKind::IsADirectory.into());
    }
    let trial = file.with_added_extension("corten-trial");
    linux::file::create_anew(&trial, 0o600)?;
    std::fs::remove_file(&trial)
}

/// The external etcd, if any. An empty `--etcd-servers` returns to the built-in store.
fn etcd(flags: &Flags, kept: Option<EtcdFlags>) -> Result<Option<EtcdFlags>> {
    let given = flags.etcd.for_saving()?;
    Ok(given.or(kept).filter(EtcdFlags::is_external))
}

/// The path of the EncryptionConfiguration. It is parsed here, so that an invalid one is not saved.
fn encryption(flags: &Flags, kept: Option<PathBuf>) -> Result<Option<PathBuf>> {
    let Some(given) = &flags.encryption_provider_config else { return Ok(kept) };
    let check = || {
        let file = std::path::absolute(given)?;
        let text = process::text::read(&file)?;
        apiserver::encryption::configuration::read(&text).map(|_| file).map_err(anyhow::Error::msg)
    };
    (!given.is_empty())
        .then(check)
        .transpose()
        .with_context(|| format!("--encryption-provider-config {given}"))
}

/// The eviction flags. They are validated here, so that invalid ones are not saved.
fn eviction(flags: &Flags, kept: EvictionFlags) -> Result<EvictionFlags> {
    let all = flags.eviction.clone().or(kept);
    components::flags::eviction::merge_into(&all, &mut Default::default())?;
    Ok(all)
}

/// The non-empty values of a list flag; `None` if the flag is not set.
fn list(given: &[String]) -> Option<Vec<String>> {
    (!given.is_empty()).then(|| given.iter().filter(|item| !item.is_empty()).cloned().collect())
}

fn mirrors(flags: &Flags) -> Result<Option<Vec<String>>> {
    let given = list(&flags.runtime.registry_mirror);
    for mirror in given.iter().flatten() {
        let url = mirror.split_once('=').filter(|(registry, _)| !registry.is_empty()).map(|(_, url)| url);
        if !url.is_some_and(|url| url.starts_with("http://") || url.starts_with("https://")) {
            bail!(
                "--registry-mirror {mirror}: expected REGISTRY=URL, such as docker.io=http://127.0.0.1:5000"
            );
        }
    }
    Ok(given)
}

fn check_api_port(settings: &Settings) -> Result<()> {
    for address in settings.listen_addresses() {
        match TcpListener::bind(address) {
            // A `--bind-address` that has yet to come up. The start reports that.
            Err(error) if error.kind() != std::io::ErrorKind::AddrNotAvailable => bail!(
                "port {} for the API server cannot be used ({error}); choose another one with --secure-port",
                address.port()
            ),
            _ => {}
        }
    }
    Ok(())
}

/// The first free port at or above `start` that is not the API server's.
fn free_kubelet_port(start: u16, api_port: u16) -> Result<u16> {
    (start..start.saturating_add(1000))
        .filter(|port| *port != api_port)
        .find(|port| TcpListener::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, *port))).is_ok())
        .with_context(|| format!("no port from {start} on is free for the kubelet"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct UpCommand {
        #[command(flatten)]
        flags: Flags,
    }

    /// The settings that `corten up` resolves and saves in this directory.
    fn up(root: &Path, more: &[&str]) -> Settings {
        try_up(root, more).unwrap()
    }

    fn try_up(root: &Path, more: &[&str]) -> Result<Settings> {
        let fixed = ["up", "--node-name=a", "--data-dir", root.to_str().unwrap()];
        let words: Vec<_> = fixed[1..].iter().chain(more).map(Into::into).collect();
        // Port 0 is always free.
        let flags = Flags { secure_port: Some(0), ..Flags::parse(&words)? };
        std::fs::create_dir_all(root).unwrap();
        resolve_and_save(&flags.which.directory().unwrap(), &flags)
    }

    #[test]
    fn a_flag_is_remembered_and_a_key_follows_its_file() {
        let temporary = tempfile::tempdir().unwrap();
        let (root, file) = (temporary.path().join("d"), temporary.path().join("c.yaml"));
        let write = |text: &str| std::fs::write(&file, text).unwrap();
        let values = |more: &[&str]| {
            let settings = up(&root, more);
            (settings.node.max_pods, settings.control_plane.tls_san.join(","), settings.snapshot_retention)
        };
        assert_eq!(values(&["--max-pods=1", "--tls-san=a"]), (Some(1), "a".into(), None));
        assert_eq!(values(&[]), (Some(1), "a".into(), None));
        write("max-pods: 2\nsnapshot-retention: 7\netcd-servers: http://e");
        assert_eq!(values(&["--config", file.to_str().unwrap()]), (Some(2), "a".into(), Some(7)));
        assert_eq!(values(&["--max-pods=3"]), (Some(3), "a".into(), Some(7)));
        assert_eq!(values(&[]), (Some(2), "a".into(), Some(7)));
        write("");
        assert_eq!(values(&[]), (None, "a".into(), None));
        assert!(up(&root, &[]).etcd.is_some(), "the data stay where they are");
        assert_eq!(values(&["--reset=tls-san"]), (None, String::new(), None));

        std::fs::remove_file(&file).unwrap();
        for (flag, expect) in [
            ("--v=0", "is missing: restore it, or give --reset config"),
            ("--reset=config,max-pod", "the nearest known key is max-pods"),
            ("--reset=config,cluster-cidr", "cannot change in an existing cluster"),
        ] {
            let error = try_up(&root, &[flag]).unwrap_err().to_string();
            assert!(error.contains(expect), "{error}");
        }
        assert_eq!(up(&root, &["--reset=config"]).config, None);
    }

    #[test]
    fn every_flag_is_found_again_by_its_key_and_can_be_forgotten() {
        let flags = arguments::command::<Flags>("up");
        let mut all = serde_json::Map::new();
        for sample in [
            &include_bytes!("../../tests/golden/cluster-all.json")[..],
            include_bytes!("../../tests/golden/cluster-k3s.json"),
        ] {
            all.extend(serde_json::from_slice::<serde_json::Map<_, _>>(sample).unwrap());
        }
        let settings = settings::stored::decode(&all.into()).unwrap();
        for key in flags.get_arguments().filter_map(|flag| flag.get_long()) {
            if arguments::find(&arguments::command::<join_options::JoinOptions>("join"), key).is_some() {
                continue;
            }
            if ["debug", "detach", "reset", "v"].contains(&key) || settings::s3_secrets::is_secret(key) {
                continue;
            }
            assert!(saved_settings::values(&settings, key).is_some(), "{key} is not in the golden sample");
            if saved_settings::follows_the_file(key) && key != "data-dir" {
                assert_ne!(saved_settings::forget(settings.clone(), key).unwrap(), settings, "{key}");
            }
        }
    }

    #[test]
    fn the_s3_secret_is_remembered_apart_and_follows_its_file() {
        let temporary = tempfile::tempdir().unwrap();
        let (root, file) = (temporary.path().join("d"), temporary.path().join("c.yaml"));
        let flags =
            ["--etcd-s3", "--etcd-s3-bucket=b", "--etcd-s3-access-key=a", "--etcd-s3-secret-key=top-secret"];
        let secrets = up(&root, &flags).s3.secrets;
        assert!(!std::fs::read_to_string(root.join("cluster.json")).unwrap().contains("top-secret"));
        assert_eq!(up(&root, &["--reset=max-pods,etcd-s3-folder"]).s3.secrets, secrets);
        let service = Flags::parse(&flags.map(Into::into)).unwrap().sources.command_line().join(" ");
        assert!(service.contains("access-key") && !service.contains("top-secret"), "{service}");

        std::fs::write(&file, "etcd-s3: true\netcd-s3-bucket: c\netcd-s3-secret-key: other").unwrap();
        assert_ne!(up(&root, &["--config", file.to_str().unwrap()]).s3.secrets, secrets);
        std::fs::write(&file, "").unwrap();
        assert!(!up(&root, &[]).s3.is_on() && !root.join("s3-secrets.json").exists());
    }

    #[test]
    fn the_later_switch_wins_and_only_enable_undoes_a_migration() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path();
        let on = |more: &[&str]| {
            let settings = up(root, more);
            [Feature::Dns, Feature::Manifests].map(|feature| settings.is_enabled(feature))
        };
        assert_eq!(on(&["--disable=coredns,traefik"]), [false, true]);
        let directory = Directory::new(root).unwrap();
        let disabled_until_enabled = vec![Feature::Manifests, Feature::Ingress, Feature::LoadBalancer];
        directory.save(&Settings { disabled_until_enabled, ..up(root, &[]) }).unwrap();
        assert_eq!(on(&[]), [false, false]);
        assert_eq!(on(&["--enable=manifests"]), [false, true]);
        assert_eq!(on(&["--enable=dns"]), [true, true]);
        assert_eq!(on(&["--disable=manifests"]), [true, false]);
        let error = try_up(root, &["--enable=dns", "--disable=dns"]).unwrap_err();
        assert!(error.to_string().contains("both name dns"));
        let traffic = [Feature::Ingress, Feature::LoadBalancer, Feature::NetworkPolicy];
        let settings = up(root, &["--enable=traefik"]);
        assert_eq!(traffic.map(|feature| settings.is_enabled(feature)), [true, false, true]);
    }

    #[test]
    fn a_directory_has_one_path_however_it_is_spelled() {
        let temporary = tempfile::tempdir().unwrap();
        let [root, link, moved] = ["d", "link", "moved"].map(|name| temporary.path().join(name));
        up(&root, &[]);
        std::os::unix::fs::symlink(&root, &link).unwrap();
        for given in [root.join(""), root.join("../d"), link] {
            assert_eq!(up(&given, &[]).data_dir.as_deref(), root.to_str(), "{given:?}");
        }
        std::fs::rename(&root, &moved).unwrap();
        assert_eq!(up(&moved, &[]).data_dir.as_deref(), moved.to_str());
    }

    #[test]
    fn a_cluster_that_was_moved_aside_does_not_share_the_id_of_the_next() {
        let temporary = tempfile::tempdir().unwrap();
        let [root, moved] = ["d", "d.old"].map(|name| temporary.path().join(name));
        let id = up(&root, &[]).id;
        std::fs::rename(&root, &moved).unwrap();
        let old = || Directory::new(&moved).unwrap().settings().unwrap().unwrap().id;
        assert_eq!(old(), id);
        assert_eq!(up(&root, &[]).id, id);
        assert_ne!(old(), id);
    }

    #[test]
    fn a_cluster_that_was_moved_and_started_does_not_share_the_id_of_the_next() {
        let temporary = tempfile::tempdir().unwrap();
        let [root, moved] = ["d", "moved"].map(|name| temporary.path().join(name));
        up(&root, &[]);
        std::fs::rename(&root, &moved).unwrap();
        let id = up(&moved, &[]).id;
        assert_ne!(up(&root, &[]).id, id);
        assert_eq!(up(&moved, &[]).id, id);
    }

    #[test]
    fn the_kubeconfig_stays_where_it_was_asked_for() {
        let temporary = tempfile::tempdir().unwrap();
        for name in ["first", "again"] {
            up(temporary.path(), &["--write-kubeconfig", name]);
            assert_eq!(up(temporary.path(), &[]).kubeconfig, std::path::absolute(name).ok());
        }
    }

    #[test]
    fn an_address_that_was_given_stays_though_no_interface_has_it() {
        let temporary = tempfile::tempdir().unwrap();
        for address in ["203.0.113.77", "2001:db8::77"] {
            up(temporary.path(), &["--node-ip", address]);
            assert_eq!(up(temporary.path(), &[]).advertise_address.to_string(), address);
        }
    }

    #[test]
    fn a_service_with_a_lost_address_in_its_flags_stays_at_the_new_one() {
        let temporary = tempfile::tempdir().unwrap();
        let (root, lost) = (temporary.path(), "--node-ip=203.0.113.77");
        let moved = Settings {
            advertise_address: [127, 0, 0, 1].into(),
            replaced_address: Some([203, 0, 113, 77].into()),
            ..up(root, &[lost])
        };
        Directory::new(root).unwrap().save(&moved).unwrap();
        for (flags, expect, is_replaced) in [
            (&[lost][..], "127.0.0.1", true),
            (&[], "127.0.0.1", true),
            (&["--node-ip=203.0.113.78"], "203.0.113.78", false),
        ] {
            let settings = up(root, flags);
            assert_eq!(settings.advertise_address.to_string(), expect, "{flags:?}");
            assert_eq!(node_address::outdated_setting(&settings).is_some(), is_replaced, "{flags:?}");
        }
    }

    #[test]
    fn a_dual_stack_cluster_keeps_its_families() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path();
        let first =
            up(root, &["--cluster-cidr=10.42.0.0/16,fd00:42::/56", "--node-ip=2001:db8::77,203.0.113.77"]);
        let again = up(root, &[]);
        assert_eq!((again.ranges, again.node_ips()), (first.ranges, first.node_ips()));
        assert_eq!(saved_settings::values(&again, "node-ip").unwrap(), ["203.0.113.77,2001:db8::77"]);
        let error = try_up(root, &["--cluster-cidr=10.42.0.0/16"]).unwrap_err().to_string();
        assert!(error.contains("is 10.42.0.0/16,fd00:42::/56 in this cluster"), "{error}");
    }

    #[test]
    fn a_new_api_port_must_be_usable() {
        let temporary = tempfile::tempdir().unwrap();
        let (kept, directory) = (up(temporary.path(), &[]), Directory::new(temporary.path()).unwrap());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = listener.local_addr().unwrap().port();
        let next = |kept: &Settings, port: u16| {
            let flags = UpCommand::try_parse_from(["up", &format!("--secure-port={port}")])?.flags;
            resolve(&directory, Some(kept), &flags)
        };
        assert!(next(&kept, taken).unwrap_err().to_string().contains("for the API server cannot be used"));
        assert!(next(&kept, 0).unwrap_err().to_string().contains("invalid value '0'"));
        // As while the cluster runs.
        next(&Settings { secure_port: taken, ..kept.clone() }, taken).unwrap();

        let shared = kept.kubelet_port;
        assert_ne!(next(&Settings { secure_port: shared, ..kept }, shared).unwrap().kubelet_port, shared);
    }

    #[test]
    fn a_kubeconfig_that_cannot_be_written_is_not_kept() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path();
        for place in [root.join("none/config"), root.to_owned()] {
            try_up(root, &["--write-kubeconfig", place.to_str().unwrap()]).unwrap_err();
            assert_eq!(up(root, &[]).kubeconfig, None);
        }
    }

    #[test]
    fn resolving_the_settings_touches_no_file() {
        let temporary = tempfile::tempdir().unwrap();
        let [file, trial] = ["config", "config.new"].map(|name| temporary.path().join(name));
        std::fs::write(&trial, "mine").unwrap();
        let flags =
            UpCommand::parse_from(["up", "--node-name=a", "--write-kubeconfig", file.to_str().unwrap()])
                .flags;
        resolve(&Directory::new(temporary.path()).unwrap(), None, &flags).unwrap();
        assert_eq!(std::fs::read_to_string(&trial).unwrap(), "mine");
    }

    #[test]
    fn an_address_that_has_gone_stays_only_for_other_nodes() {
        let temporary = tempfile::tempdir().unwrap();
        let (root, gone) = (temporary.path(), [203, 0, 113, 77].into());
        let stays = || {
            Directory::new(root)
                .unwrap()
                .save(&Settings {
                    advertise_address: gone,
                    address_interface: Some("unplugged".into()),
                    ..up(root, &[])
                })
                .unwrap();
            up(root, &[]).advertise_address == gone
        };
        assert!(!stays());
        std::fs::create_dir_all(root.join("nodes/second")).unwrap();
        assert!(stays());
    }
}
