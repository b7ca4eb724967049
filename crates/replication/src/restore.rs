//! `corten snapshot restore`: builds a new store beside the old one, checks that it belongs to the keys, and then
//! sets the old one aside.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use clap::Args;
use components::datastore;
use etcd::bbolt::{Checksum, Contents, Restore, checksum};
use etcd::disk::{Disk as _, RealDisk};
use linux::file::rename_durably;
use machine::certificates::succession::retired_cas;
use machine::cgroups::has_cgroups;
use machine::cluster_record::ClusterRecord;
use machine::{encryption_file, encryption_keys, snapshots};
use pki::encoding::signing_key;
use pki::file::write_file;
use pki::identity::{Identity, certificates};
use pki::issue::CertKeyPair;
use process::text;
use process::world::World;
use settings::data_dir::kept::KeptFolder;
use settings::data_dir::pid_file;
use settings::ip::ranges;
use settings::options::ControlPlaneOptions;
use settings::{Directory, Role, Settings, join_token};

use crate::admission::{PEER_FILES, ROTATED_FILES, SERVER_FILES};
use crate::peer_tls;
use crate::rotation_record::Rotation;
use crate::snapshot::save;

/// The bump that upstream advises for `--bump-revision`.
const SKIP_REVISIONS: i64 = 1_000_000_000;
/// More than any cluster keeps up. Revisions stay exact in JavaScript for 2,800 years.
const REVISIONS_PER_MILLISECOND: i64 = 100;
/// 2026-01-01, in Unix milliseconds.
const REVISION_EPOCH: i64 = 1_767_225_600_000;

#[derive(Args, Default)]
pub struct KeyFlags {
    /// Take the CA and the service account key from this copy of the cluster's pki folder [default: D/pki]
    #[arg(long, value_name = "DIR")]
    keys: Option<PathBuf>,
    /// Create a new CA and service account key, which locks out every kubeconfig, token and joined node
    #[arg(long, conflicts_with = "keys")]
    new_keys: bool,
}

impl KeyFlags {
    /// Takes the keys from `folder`, unless a flag says otherwise.
    pub fn or_from(self, folder: PathBuf) -> KeyFlags {
        KeyFlags { keys: self.keys.or((!self.new_keys).then_some(folder)), ..self }
    }
}

pub fn restore(directory: &Directory, file: &Path, flags: &KeyFlags) -> Result<()> {
    check_target(directory)?;
    let snapshot =
        snapshots::compression::open(file).with_context(|| format!("opening {}", file.display()))?;
    if let Checksum::Wrong { .. } =
        checksum(&*snapshot).with_context(|| format!("reading {}", file.display()))?
    {
        bail!("{} is damaged: its checksum does not match its content", file.display());
    }
    let contents = Contents::open(snapshot).with_context(|| format!("reading {}", file.display()))?;
    let keys = flags.keys.clone().unwrap_or_else(|| directory.pki());
    let ca = (!flags.new_keys).then(|| read_ca(&keys)).transpose()?;
    directory.create()?;
    let _claim = match pid_file::claim(&directory.pid_file())? {
        Ok(claim) => claim,
        Err(pid) => bail!("the cluster is running, as process {pid}: corten down stops it"),
    };
    // `corten etcd` may be running on it, and would keep writing to the renamed directory. An empty directory
    // is not locked: no process uses it, and locking would leave a file in it.
    let (store, fresh) = (directory.store(), directory.restored_store());
    let old = RealDisk::new(&store);
    let used = !snapshots::list(&store)?.is_empty();
    if used && !old.lock().with_context(|| format!("locking {}", store.display()))? {
        bail!("another process has {} open", store.display());
    }
    let was_interrupted = fresh.exists() && !directory.has_store();
    let prepare = || {
        let (revision, record, rotation) = build_store(&fresh, &contents)?;
        if let Some((own, recorded)) = ca.as_ref().zip(record.ca.as_ref())
            && !is_same_ca(own, recorded)
            && !pki::bundle::has_key_of(&retired_cas(&keys), recorded)
        {
            bail!(
                "the keys in {} are another cluster's, or from before a rotation: {KEYS_REMEDY}",
                keys.display()
            );
        }
        check_added_keys(&record, &keys, directory)?;
        let kept = directory.settings()?;
        // Without settings, the first start asks for the file.
        if let Some(kept) = kept.as_ref().filter(|_| record.is_encrypted && !flags.new_keys)
            && encryption_file::file(directory, kept).is_none()
            && !keys.join(encryption_file::COPY).exists()
        {
            bail!(
                "its Secrets are encrypted: copy the file of its --encryption-provider-config to {}; nothing was \
                 changed",
                keys.join(encryption_file::COPY).display()
            );
        }
        let settings = kept.map(|kept| settings_for(kept, &record, ca.as_deref(), directory));
        anyhow::Ok((revision, settings.transpose()?, record, rotation))
    };
    let prepared = prepare();
    // What an interrupted restore has left keeps `corten up` from creating an empty cluster.
    if prepared.is_err() && !was_interrupted {
        let _ = remove(&fresh);
    }
    let (revision, settings, record, rotation) =
        prepared.with_context(|| format!("restoring {}", file.display()))?;
    let is_member = directory.settings()?.is_some_and(|kept| kept.is_replicated());
    replace(directory, settings.as_ref(), flags).with_context(|| format!("restoring {}", file.display()))?;
    println!("restored {}, at revision {revision}; corten up starts the cluster", file.display());
    if !record.users.is_empty() {
        let users = record.users.join(", ").replace(char::is_control, " ");
        println!("it brings back these users with their tokens, even if they were removed since: {users}");
    }
    if ca.zip(record.ca.as_ref()).is_some_and(|(own, recorded)| !is_same_ca(&own, recorded)) {
        println!(
            "its CA has been replaced since: after the start, corten certificate rotate --ca renews the tokens in its Secrets"
        );
    }
    if let Some(Rotation { scope, .. }) = rotation {
        println!(
            "it was taken during a key rotation, which does not go on: after the start, {} replaces the keys again",
            scope.command()
        );
    }
    let unknown = record.unknown_flags().join(", ");
    if settings.is_none() && !unknown.is_empty() {
        println!("the snapshot does not show {unknown}: give the old values to corten up");
    } else if !unknown.is_empty() {
        println!("the snapshot does not show {unknown}: this machine's values stay");
    }
    if is_member {
        println!(
            "this is now the only server. Stop the others, or they go on as a second cluster. Then join them again with \
             corten join --control-plane, or remove them with corten node remove"
        );
    }
    Ok(())
}

fn check_target(directory: &Directory) -> Result<()> {
    if let Some(settings) = directory.settings()? {
        match settings.role() {
            Role::Worker => {
                bail!("this machine is a node of another machine's cluster, which holds the state")
            }
            Role::Witness => bail!("this machine is a witness: restore the snapshot on a server"),
            Role::Server => {}
        }
        if settings.etcd.is_some() {
            bail!(
                "the state is in the etcd of --etcd-servers: restore its members with `corten etcdutl \
                 snapshot restore`. To restore into the built-in store, run corten up --reset etcd-servers first"
            );
        }
    } else if !directory.has_store() && snapshots::list(&directory.store())?.iter().any(|name| name != "LOCK")
    {
        bail!("{} is not a cluster's store; is --data-dir right?", directory.store().display());
    }
    can_be_set_aside(&directory.store())
}

/// A mount point cannot be renamed.
fn can_be_set_aside(store: &Path) -> Result<()> {
    if !store.is_symlink() && linux::mount::is_mount_point(store)? {
        bail!(
            "{} is a mount: unmount it, restore, and put the new files on that disk in place of the old ones; \
             nothing was changed",
            store.display()
        );
    }
    Ok(())
}

const KEYS_REMEDY: &str = "give --keys with a copy of the pki folder of the snapshot's cluster. If that is lost, \
    --new-keys creates new keys, which locks out every kubeconfig, token and joined node; nothing was changed";

/// The CA certificate in a folder that has all the keys that clients depend on.
fn read_ca(keys: &Path) -> Result<String> {
    let files = ["ca.crt", "ca.key", "sa.key", "sa.pub"].map(|name| keys.join(name));
    if let Some(file) = files.iter().find(|file| !file.exists()) {
        bail!(
            "{} is missing, and a snapshot does not contain the cluster's keys: {KEYS_REMEDY}",
            file.display()
        );
    }
    let pair = CertKeyPair { certificate: text::read(&files[0])?, key: text::read(&files[1])? };
    Identity::new(&pair).with_context(|| format!("reading the CA in {}", keys.display()))?;
    // Otherwise the restore would succeed, and every start fail.
    for file in ["ca.key", "front-proxy-ca.key"].map(|name| keys.join(name)).iter().filter(|it| it.exists()) {
        signing_key(&text::read(file)?).with_context(|| format!("reading {}", file.display()))?;
    }
    Ok(pair.certificate)
}

/// The file of `keys` takes the place of this machine's, if there is one.
fn check_added_keys(record: &ClusterRecord, keys: &Path, directory: &Directory) -> Result<()> {
    let folder = if keys.join(encryption_keys::FILE).exists() { keys } else { &directory.pki() };
    let added = encryption_keys::load(folder)?;
    if let Some(name) = record.added_keys.iter().find(|name| added.iter().all(|key| key.name != **name)) {
        bail!(
            "its Secrets are encrypted with the key {name}, which is not in {}: copy that file from after the \
             rotation; nothing was changed",
            keys.join(encryption_keys::FILE).display()
        );
    }
    Ok(())
}

/// CAs are compared by key, since their certificates are renewed.
fn is_same_ca(own: &str, bundle: &str) -> bool {
    let keys = |pem| {
        Vec::from_iter(
            certificates(pem).unwrap_or_default().iter().filter_map(|der| join_token::ca_hash(der)),
        )
    };
    keys(own).first().is_some_and(|key| keys(bundle).contains(key))
}

/// A restored store continues above every revision that a client can have seen, or that client's watches would miss
/// changes. A fixed distance from the snapshot is not enough: a second restore would repeat the revisions of the first.
/// The clock is what two restores have in common, also on two machines. `now` is in Unix milliseconds.
pub fn revisions_to_skip(snapshot_revision: i64, now: i64) -> i64 {
    let by_clock = (now - REVISION_EPOCH) * REVISIONS_PER_MILLISECOND;
    let is_clock_set = by_clock > snapshot_revision.max(SKIP_REVISIONS);
    if is_clock_set { by_clock - snapshot_revision } else { SKIP_REVISIONS }
}

/// Returns the new store's revision, what it says about its cluster, and the rotation that the snapshot was taken in.
fn build_store(fresh: &Path, contents: &Contents) -> Result<(i64, ClusterRecord, Option<Rotation>)> {
    remove(fresh)?;
    datastore::make_directory(fresh)?;
    let now = World::real().clock.now().as_millisecond();
    let restore = Restore {
        cluster_id: datastore::new_id(&World::real()),
        settings: Vec::new(),
        skip_revisions: Some(revisions_to_skip(contents.meta().revision, now)),
    };
    let revision = contents.restore(&(Arc::new(RealDisk::new(fresh)) as _), restore)?;
    let read = |store: &etcd::Store| Ok((ClusterRecord::read(store)?, Rotation::discard(store)?));
    let (record, rotation) = datastore::read_stopped(fresh, read)?.unwrap_or_default();
    Ok((revision, record, rotation))
}

/// The settings of the restored cluster, whose CA is `ca` or a new one. It has one server.
fn settings_for(
    kept: Settings,
    record: &ClusterRecord,
    ca: Option<&str>,
    directory: &Directory,
) -> Result<Settings> {
    let (pods, services) = (record.pod_cidrs, record.service_cidrs);
    let ranges = ranges::plan(pods.or(Some(kept.ranges.pods)), services.or(Some(kept.ranges.services)), &[])?;
    let dns = record.dns.or(kept.ranges.dns);
    let ranges = dns.and_then(|address| ranges.with_dns(address).ok()).unwrap_or(ranges);
    let cluster_domain = record.domain.clone().unwrap_or_else(|| kept.cluster_domain.clone());
    // The snapshot's local volumes are tied to its node's name. One of several servers is known by its own.
    let node_name = record.node_name.clone().filter(|_| !kept.is_replicated());
    let node_name = node_name.unwrap_or_else(|| kept.node_name.clone());
    let differs =
        ranges != kept.ranges || cluster_domain != kept.cluster_domain || node_name != kept.node_name;
    if differs && has_cgroups(&kept) {
        bail!(
            "the snapshot has other CIDRs, another domain or another node name than the pods that may still run: \
             run corten down{} first; nothing was changed",
            directory.as_flag()
        );
    }
    // Another cluster takes this one's place, and must not delete its snapshots.
    let present = text::read(&directory.authority()).unwrap_or_default();
    let is_same_cluster = ca.is_some_and(|ca| is_same_ca(ca, &present));
    let cluster_id = kept.cluster_id.clone().filter(|_| is_same_cluster);
    let pod_network = record.pod_network.filter(|_| !is_same_cluster).or(kept.control_plane.pod_network);
    let control_plane = ControlPlaneOptions { pod_network, ..kept.control_plane };
    Ok(Settings { node_name, ranges, cluster_domain, cluster_id, control_plane, replication: None, ..kept })
}

/// The old store goes first and the new one comes last: in between, `corten up` refuses to start.
fn replace(directory: &Directory, settings: Option<&Settings>, flags: &KeyFlags) -> Result<()> {
    let (store, replaces_keys) = (directory.store(), flags.new_keys || flags.keys.is_some());
    let was_link = store.is_symlink();
    if store.symlink_metadata().is_ok() || (replaces_keys && directory.pki().exists()) {
        let kept = KeptFolder::create(directory, "restore", World::real().clock.now())?;
        kept.take_store()?;
        println!("the previous state is kept in {}", kept.path.display());
    }
    if was_link {
        println!("{} was a link and becomes a directory: move it if it belongs elsewhere", store.display());
    }
    // Before the keys, by which a repeated restore tells whether the cluster's ID stays.
    settings.map_or(Ok(()), |settings| directory.save(settings))?;
    replace_keys(directory, flags)?;
    let fresh = directory.restored_store();
    rename_durably(&fresh, &store).with_context(|| format!("moving {}", fresh.display()))
}

/// The peer CA always goes: a new one keeps the former members out. The next start reissues the certificates.
fn replace_keys(directory: &Directory, flags: &KeyFlags) -> Result<()> {
    let pki = pki::store::Store::open(&directory.pki())?;
    for name in PEER_FILES.into_iter().chain(SERVER_FILES).chain(ROTATED_FILES).chain([encryption_file::COPY])
    {
        let (file, is_peer_ca) = (directory.pki().join(name), name.starts_with(peer_tls::CA));
        let source = flags.keys.as_ref().map(|keys| keys.join(name)).filter(|it| it.exists() && !is_peer_ca);
        let decrypts = [encryption_file::COPY, encryption_keys::FILE].contains(&name);
        let is_replaced = (flags.new_keys || flags.keys.is_some()) && !decrypts;
        if let Some(source) = source {
            let mode = if name.ends_with(".crt") || name.ends_with(".pub") { 0o644 } else { 0o600 };
            write_file(&file, text::read(&source)?.as_bytes(), mode)?;
        } else if (is_peer_ca || is_replaced) && file.exists() {
            std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
        }
    }
    if flags.new_keys {
        pki.authority("ca", "kubernetes", World::real().clock.now())?;
        pki.service_account_key()?;
        println!("created a new CA: hand out new kubeconfigs, and join the other nodes again");
    }
    Ok(())
}

fn remove(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Restores the state in a folder of `D/corten.kept`, by a temporary snapshot of it.
pub fn restore_kept(directory: &Directory, folder: &Path, keys: KeyFlags) -> Result<()> {
    let kept = Directory { root: folder.to_owned() };
    if !kept.has_store() || !kept.settings_path().exists() {
        bail!("{} is neither a snapshot nor a state that a restore has kept", folder.display());
    }
    let file = save(&kept, Some(folder.join("corten.snapshot.db")))?;
    let restored = restore(directory, &file, &keys.or_from(kept.pki()));
    let _ = std::fs::remove_file(file);
    restored
}

#[cfg(test)]
mod tests {
    use machine::cluster_record::establish;
    use machine::cluster_store;
    use machine::resolve::{resolve, resolve_and_save, up_flags};
    use settings::data_dir::kept::entries;
    use settings::example as settings;

    use super::*;

    const NEW_KEYS: KeyFlags = KeyFlags { keys: None, new_keys: true };

    /// A stopped cluster with the domain `NAME.test` and the pod CIDR `10.SUBNET.0.0/16`, and its snapshot.
    async fn cluster(parent: &Path, name: &str, subnet: u8) -> (Directory, PathBuf) {
        let (directory, file) =
            (Directory::new(&parent.join(name)).unwrap(), parent.join(format!("{name}.db")));
        replace_keys(&directory, &NEW_KEYS).unwrap();
        let ranges = ranges::plan(format!("10.{subnet}.0.0/16").parse().ok(), None, &[]).unwrap();
        let settings =
            Settings { ranges, node_name: name.into(), cluster_domain: format!("{name}.test"), ..settings() };
        directory.save(&settings).unwrap();
        let opened = datastore::open(&directory.store(), &World::real()).unwrap();
        establish(&directory, &settings, &opened.store, &ca(&directory)).await;
        snapshots::save(&opened.store, &file).unwrap();
        opened.close();
        (directory, file)
    }

    fn ca(directory: &Directory) -> String {
        text::read(&directory.authority()).unwrap()
    }

    fn refusal(directory: &Directory, file: &Path) -> String {
        format!("{:#}", restore(directory, file, &KeyFlags::default()).unwrap_err())
    }

    #[tokio::test]
    async fn each_restore_keeps_the_state_that_it_replaces() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, file) = cluster(temporary.path(), "a", 1).await;
        let before = directory.settings().unwrap();
        for name in ["first", "second"] {
            std::fs::write(directory.store().join("note"), name).unwrap();
            restore(&directory, &file, &KeyFlags::default()).unwrap();
        }
        let note = |folder: &PathBuf| std::fs::read_to_string(folder.join("store/note")).unwrap();
        assert_eq!(Vec::from_iter(entries(&directory.kept()).unwrap().iter().map(note)), ["first", "second"]);
        assert_eq!(directory.settings().unwrap(), before);
    }

    #[test]
    fn a_later_restore_continues_above_all_revisions_of_an_earlier_one() {
        let restored = |snapshot, now| snapshot + revisions_to_skip(snapshot, now);
        let (now, minute) = (REVISION_EPOCH + 400 * 86_400_000, 60_000);
        let first = restored(500, now);
        let second = restored(first + 100, now + minute);
        assert!(second > first + 1_000_000);
        for snapshot in [1, 500, SKIP_REVISIONS + 500, first + 100, second + 100] {
            assert!(restored(snapshot, now + 2 * minute) > second + 1_000_000, "{snapshot}");
        }
        // A clock that is not set, or is behind.
        assert_eq!(restored(500, 0), 500 + SKIP_REVISIONS);
        assert_eq!(restored(second, now), second + SKIP_REVISIONS);
    }

    #[test]
    fn a_rotation_in_the_snapshot_does_not_go_on() {
        use crate::rotation_record::{PREFIX, RECORD, example};
        let (temporary, world) = (tempfile::tempdir().unwrap(), World::real());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (directory, _) = runtime.block_on(cluster(temporary.path(), "a", 1));
        let record = serde_json::to_vec(&example()).unwrap();
        let keys =
            [format!("{PREFIX}{RECORD}"), "/registry/configmaps/kube-system/corten-key-rotation".to_owned()];
        let (opened, file) =
            (datastore::open(&directory.store(), &world).unwrap(), temporary.path().join("b.db"));
        for key in &keys {
            runtime.block_on(opened.store.put(etcd::Put::new(key.clone(), record.clone()))).unwrap();
        }
        snapshots::save(&opened.store, &file).unwrap();
        opened.close();

        restore(&directory, &file, &KeyFlags::default()).unwrap();
        let has_any = |store: &etcd::Store| Ok(keys.iter().any(|key| store.get(key.as_bytes()).is_some()));
        assert_eq!(datastore::read_stopped(&directory.store(), has_any).unwrap(), Some(false));
    }

    #[tokio::test]
    async fn a_kept_state_comes_back_with_its_keys_and_settings() {
        let temporary = tempfile::tempdir().unwrap();
        let (a, file) = cluster(temporary.path(), "a", 1).await;
        let (b, _) = cluster(temporary.path(), "b", 2).await;
        let own_ca = ca(&b);
        restore(&b, &file, &KeyFlags::default().or_from(a.pki())).unwrap();
        let kept = entries(&b.kept()).unwrap().remove(0);
        restore_kept(&b, &kept, KeyFlags::default()).unwrap();
        assert_eq!((ca(&b), b.settings().unwrap().unwrap().cluster_domain), (own_ca, "b.test".to_owned()));
        assert_eq!(ClusterRecord::of_directory(&b).unwrap().domain.as_deref(), Some("b.test"));
        assert!(Directory { root: kept }.has_store());
    }

    #[tokio::test]
    async fn another_clusters_snapshot_needs_its_keys_and_brings_its_settings() {
        let temporary = tempfile::tempdir().unwrap();
        let (a, file) = cluster(temporary.path(), "a", 1).await;
        let (b, _) = cluster(temporary.path(), "b", 2).await;
        let (own_ca, before) = (ca(&b), b.settings().unwrap());
        assert!(refusal(&b, &file).contains("are another cluster's"));
        assert!(b.has_store() && !b.restored_store().exists() && !b.kept().exists());
        assert_eq!(b.settings().unwrap(), before);

        restore(&b, &file, &KeyFlags { keys: Some(a.pki()), new_keys: false }).unwrap();
        let after = b.settings().unwrap().unwrap();
        assert_eq!((ca(&b), after.cluster_domain.as_str(), after.cluster_id), (ca(&a), "a.test", None));
        assert_eq!((after.ranges.pods.to_string().as_str(), after.node_name.as_str()), ("10.1.0.0/16", "a"));
        assert_eq!(ca(&Directory { root: entries(&b.kept()).unwrap().remove(0) }), own_ca);

        restore(&b, &file, &NEW_KEYS).unwrap();
        assert!(!is_same_ca(&ca(&b), &ca(&a)));
    }

    #[tokio::test]
    async fn a_new_machine_needs_the_keys_and_starts_with_the_snapshots_settings() {
        let temporary = tempfile::tempdir().unwrap();
        let (_, file) = cluster(temporary.path(), "a", 1).await;
        let new = Directory::new(&temporary.path().join("new")).unwrap();
        assert!(refusal(&new, &file).contains("ca.crt is missing"));
        restore(&new, &temporary.path().join("none.db"), &NEW_KEYS).unwrap_err();
        assert!(!new.root.exists());

        restore(&new, &file, &NEW_KEYS).unwrap();
        let start = |flag: &str| {
            let words = ["--data-dir".into(), new.root.clone().into(), flag.into()];
            resolve(&new, None, &up_flags::Flags::parse(&words).unwrap())
        };
        let first = start("--detach").unwrap();
        assert_eq!((first.node_name.as_str(), first.cluster_domain.as_str()), ("a", "a.test"));
        assert_eq!(first.ranges.pods.to_string(), "10.1.0.0/16");
        let error = start("--cluster-cidr=10.9.0.0/16").unwrap_err().to_string();
        assert!(error.contains("is 10.1.0.0/16 in this cluster"), "{error}");
    }

    #[tokio::test]
    async fn encrypted_secrets_need_their_configuration() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, file) = cluster(temporary.path(), "a", 1).await;
        let opened = datastore::open(&directory.store(), &World::real()).unwrap();
        opened.store.put(etcd::Put::new("/registry/secrets/a/b", "k8s:enc:aesgcm:v1:one:")).await.unwrap();
        snapshots::save(&opened.store, &file).unwrap();
        opened.close();
        assert!(refusal(&directory, &file).contains("Secrets are encrypted"));

        let new = Directory::new(&temporary.path().join("new")).unwrap();
        restore(&new, &file, &KeyFlags::default().or_from(directory.pki())).unwrap();
        let flags = up_flags::Flags::parse(&["--data-dir".into(), new.root.clone().into()]).unwrap();
        assert!(resolve(&new, None, &flags).unwrap_err().to_string().contains("are encrypted"));

        std::fs::write(encryption_file::copy_path(&directory), "").unwrap();
        restore(&directory, &file, &KeyFlags::default()).unwrap();
    }

    #[tokio::test]
    async fn a_cluster_returns_from_an_external_etcd_by_a_restore() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, file) = cluster(temporary.path(), "a", 1).await;
        std::fs::remove_dir_all(directory.store()).unwrap();
        let start = |flag: &str| {
            let words = ["--data-dir".into(), directory.root.clone().into(), flag.into()];
            // Port 0 is always free.
            let flags = up_flags::Flags { secure_port: Some(0), ..up_flags::Flags::parse(&words).unwrap() };
            resolve_and_save(&directory, &flags)
        };
        start("--etcd-servers=http://127.0.0.1:2379").unwrap();
        assert!(refusal(&directory, &file).contains("--reset etcd-servers"));
        assert!(start("--reset=etcd-servers").unwrap_err().to_string().contains("store is missing"));
        restore(&directory, &file, &KeyFlags::default()).unwrap();
        assert_eq!(start("--detach").unwrap().etcd, None);
    }

    #[tokio::test]
    async fn a_store_that_is_open_and_an_unrelated_directory_stay() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, file) = cluster(temporary.path(), "a", 1).await;
        let opened = datastore::open(&directory.store(), &World::real()).unwrap();
        assert!(refusal(&directory, &file).starts_with("another process"));
        opened.close();

        let other = Directory::new(&temporary.path().join("o")).unwrap();
        std::fs::create_dir_all(other.store().join("mine")).unwrap();
        assert!(refusal(&other, &file).contains("is not a cluster's store"));
    }

    #[tokio::test]
    async fn a_restore_that_fails_leaves_the_old_store_in_use() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, file) = cluster(temporary.path(), "a", 1).await;
        // Nothing can be set aside while a file has that name.
        std::fs::write(directory.kept(), "").unwrap();
        assert!(refusal(&directory, &file).contains("creating a folder"));
        let settings = directory.settings().unwrap().unwrap();
        let opened = cluster_store::of_cluster(&directory, &settings, &World::real()).await.unwrap();
        assert!(opened.store.revision() < SKIP_REVISIONS);
        opened.close();
    }

    #[tokio::test]
    async fn a_ca_key_in_kubeadms_form_works_and_an_unusable_one_is_refused() {
        use base64::prelude::{BASE64_STANDARD, Engine as _};
        let temporary = tempfile::tempdir().unwrap();
        let (directory, file) = cluster(temporary.path(), "a", 1).await;
        let path = directory.pki().join("ca.key");
        let pem = text::read(&path).unwrap();
        let pkcs8 =
            BASE64_STANDARD.decode(String::from_iter(pem.lines().filter(|line| !line.starts_with('-'))));
        // A P-256 key in PKCS #8 is the SEC 1 key after a header of this length.
        let sec1 = BASE64_STANDARD.encode(&pkcs8.unwrap()[29..]);
        std::fs::write(
            path,
            format!("-----BEGIN EC PRIVATE KEY-----\n{sec1}\n-----END EC PRIVATE KEY-----\n"),
        )
        .unwrap();
        restore(&directory, &file, &KeyFlags::default()).unwrap();
        let now = World::real().clock.now();
        let ca =
            pki::store::Store::open(&directory.pki()).unwrap().authority("ca", "kubernetes", now).unwrap();
        ca.sign(&pki::issue::Subject::client("a", &[]), now).unwrap();

        std::fs::write(directory.pki().join("front-proxy-ca.key"), "no key").unwrap();
        assert!(refusal(&directory, &file).contains("front-proxy-ca.key: it is neither an RSA nor"));
    }

    #[test]
    fn a_store_that_is_a_mount_is_refused() {
        assert!(can_be_set_aside(Path::new("/proc")).unwrap_err().to_string().contains("is a mount"));
        let temporary = tempfile::tempdir().unwrap();
        can_be_set_aside(temporary.path()).unwrap();
    }
}
