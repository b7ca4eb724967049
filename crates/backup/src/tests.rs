//! Backups of real directories, which Debian's restic checks too.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustic_core::jiff::SignedDuration;
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use crate::pause::{self, PausePlan, PausedPod};
use crate::*;

const PASSWORD: &str = "correct hörse";
const VOLUME: &str = "/volumes/v";

struct Fixture {
    dir: TempDir,
    volume: PathBuf,
    root: PathBuf,
    repository: Repository,
}

fn restic(root: &Path, arguments: &[&str]) -> String {
    prerequisites::require_programs(&["restic"]);
    let mut command = Command::new("restic");
    command.env("RESTIC_PASSWORD", PASSWORD).arg("--no-cache").arg("--repo").arg(root).args(arguments);
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "restic {arguments:?}: {text}");
    text
}

impl Fixture {
    fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let [volume, root] = ["volume", "repository"].map(|name| dir.path().join(name));
        fs::create_dir(&volume).unwrap();
        let repository = Repository::create(Storage::Directory(root.clone()), PASSWORD).unwrap();
        Fixture { dir, volume, root, repository }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.volume.join(name);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, content)).unwrap();
    }

    /// Takes every file as settled.
    fn walk(&self) -> Walk {
        Walk::new(&self.volume, VOLUME.as_ref(), Timestamp::MAX).0
    }

    fn writer(&self) -> Writer<'_> {
        Writer::begin(&self.repository, "cluster", "node").unwrap()
    }

    fn back_up(&self, entries: impl Iterator<Item = Entry> + Send + 'static) -> Backup {
        let mut writer = self.writer();
        writer.add(entries, ()).unwrap();
        writer.commit(false).unwrap()
    }

    fn restore(&self, backup: &Backup) -> anyhow::Result<PathBuf> {
        let destination = TempDir::new_in(&self.dir).unwrap().keep().join("v");
        Reader::new(&self.repository, backup)?.extract(VOLUME.as_ref(), &destination).map(|()| destination)
    }

    fn files(&self, folder: &str) -> Vec<PathBuf> {
        let folder = self.root.join(folder);
        inventory(&folder).into_keys().map(|path| folder.join(path)).filter(|path| path.is_file()).collect()
    }
}

/// All that a restore must keep, by path.
fn inventory(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut all, mut left) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = left.pop() {
        let found = path.symlink_metadata().unwrap();
        if found.is_dir() {
            left.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        }
        let content = found.is_file().then(|| hex::encode(Sha256::digest(fs::read(&path).unwrap())));
        let xattrs = ["user.a", "trusted.b", "security.capability"].map(|name| {
            let mut value = [0; 32];
            rustix::fs::lgetxattr(&path, name, &mut value[..]).ok().map(|length| value[..length].to_vec())
        });
        let numbers =
            (found.mode(), found.uid(), found.gid(), found.nlink(), found.rdev(), found.modified().unwrap());
        let text = format!("{numbers:?} {content:?} {:?} {xattrs:?}", path.read_link().ok());
        all.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    all
}

fn noise(bytes: usize) -> Vec<u8> {
    (0..bytes / 32).flat_map(|block| Sha256::digest(block.to_le_bytes())).collect()
}

fn error_of<T>(result: anyhow::Result<T>) -> String {
    format!("{:#}", result.err().expect("it must fail"))
}

struct Unreadable;

impl Read for Unreadable {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("bad sector"))
    }
}

/// The entries, of which only these files can be read.
fn reading_only(walk: Walk, names: &'static [&str]) -> impl Iterator<Item = Entry> + Send + 'static {
    walk.map(|mut entry| {
        if entry.content.is_some() && !names.iter().any(|name| entry.path.ends_with(name)) {
            entry.content = Some(Box::new(Unreadable));
        }
        entry
    })
}

#[test]
fn every_kind_of_file_survives_and_restic_agrees() {
    if !prerequisites::has_root() {
        return;
    }
    let fixture = Fixture::new();
    let at = |name: &str| fixture.volume.join(name);
    for name in [
        "empty",
        "dir/sub/deep",
        "dir.txt",
        "dir-2/x",
        "a \"b\"\\n\n\t\u{1}é\u{2028}",
        "-rf",
        &"n".repeat(255),
    ] {
        fixture.write(name, name.strip_prefix("empty").unwrap_or(name));
    }
    fixture.write("large", noise(1_500_000));
    fixture.write("program", "secret text");
    let not_utf8 = OsStr::from_bytes(b"\xff\xfe");
    fs::write(fixture.volume.join(not_utf8), "x").unwrap();
    let sparse = File::create(at("sparse")).unwrap();
    sparse.write_all_at(b"middle", 1 << 20).and_then(|()| sparse.set_len(3 << 20)).unwrap();
    sparse.set_modified(std::time::UNIX_EPOCH - Duration::from_millis(1500)).unwrap();
    fs::create_dir(at("closed")).unwrap();
    symlink("/etc/passwd", at("link")).and_then(|()| symlink(not_utf8, at("odd-link"))).unwrap();
    fs::hard_link(at("dir/sub/deep"), at("hard")).unwrap();
    // Nothing opens these. The devices have a number for local use, which no driver has.
    let kinds = [FileType::Fifo, FileType::Socket, FileType::CharacterDevice, FileType::BlockDevice];
    for (name, kind) in ["fifo", "socket", "char", "block"].into_iter().zip(kinds) {
        rustix::fs::mknodat(CWD, at(name), kind, Mode::RUSR, rustix::fs::makedev(60, 1)).unwrap();
    }
    for (name, mode) in [("program", 0o6755), ("closed", 0), ("dir", 0o3777), ("fifo", 0o666), ("", 0o770)] {
        lchown(at(name), Some(1234), Some(70_000)).unwrap();
        fs::set_permissions(at(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    lchown(at("link"), Some(5), Some(6)).unwrap();
    let capability = [&[1, 0, 0, 2, 0, 4][..], &[0; 14]].concat();
    for (name, key, value) in [
        ("dir", "user.a", &b"\0\xff"[..]),
        ("empty", "user.a", b""),
        ("link", "trusted.b", b"b"),
        ("program", "security.capability", &capability),
    ] {
        rustix::fs::lsetxattr(at(name), key, value, XattrFlags::empty()).unwrap();
    }

    let (walk, findings) = Walk::new(&fixture.volume, VOLUME.as_ref(), Timestamp::MIN);
    let backup = fixture.back_up(std::iter::once(Entry::folder("/volumes".as_ref())).chain(walk));
    assert!(findings.problems().is_empty() && !backup.is_partial, "{:?}", findings.problems());
    let (restored, mut expected) = (fixture.restore(&backup).unwrap(), inventory(&fixture.volume));
    assert_eq!(inventory(&restored), expected);
    assert!(restored.join("sparse").metadata().unwrap().blocks() < 64);
    let has_plain_text =
        |file: &PathBuf| fs::read(file).unwrap().windows(11).any(|text| text == b"secret text");
    assert!(!fixture.files("").iter().any(has_plain_text));
    fixture.repository.verify().unwrap();

    restic(&fixture.root, &["check", "--read-data"]);
    let target = fixture.dir.path().join("by-restic");
    restic(&fixture.root, &["restore", backup.short_id(), "--target", target.to_str().unwrap()]);
    let mut by_restic = inventory(&target.join("volumes/v"));
    // restic creates no sockets. Before 0.17, it mishandles symlinks' attributes, and targets that are not UTF-8.
    for name in ["socket", "odd-link", "link"] {
        by_restic.remove(Path::new(name));
        expected.remove(Path::new(name));
    }
    assert_eq!(by_restic, expected);
}

#[test]
fn a_pass_reads_only_what_may_have_changed() {
    let fixture = Fixture::new();
    fixture.write("large", noise(300_000));
    ["changed", "deleted", "one/file", "two/file"].iter().for_each(|name| fixture.write(name, name));
    let first = fixture.back_up(fixture.walk());
    let before = inventory(&fixture.volume);

    let mut writer = fixture.writer();
    fixture.write("early", "early");
    writer.prefill(reading_only(fixture.walk(), &["early"])).unwrap();
    fixture.write("changed", "longer than before");
    fixture.write("copy", noise(300_000));
    fs::remove_file(fixture.volume.join("deleted")).unwrap();
    writer.add(reading_only(fixture.walk(), &["changed", "copy"]), ()).unwrap();
    writer
        .add(Walk::new(&fixture.volume.join("one"), "/volumes/other".as_ref(), Timestamp::MAX).0, ())
        .unwrap();
    let second = writer.commit(false).unwrap();
    assert!(!second.is_partial && first.added_bytes > 300_000 && second.added_bytes < 20_000, "{second:?}");
    assert_eq!(inventory(&fixture.restore(&second).unwrap()), inventory(&fixture.volume));
    assert_eq!(inventory(&fixture.restore(&first).unwrap()), before);
    let reader = Reader::new(&fixture.repository, &second).unwrap();
    assert_eq!(reader.read("/volumes/other/file".as_ref()).unwrap(), b"one/file");
    assert_eq!(fixture.files("snapshots").len(), 2);

    // A renamed directory can bring another file with the same size and times.
    let other_inodes = reading_only(fixture.walk(), &[]).map(|mut entry| {
        entry.node.meta.inode += 1;
        entry
    });
    let partial = fixture.back_up(other_inodes);
    assert!(partial.is_partial);
    assert!(error_of(fixture.repository.list().unwrap().choose(None)).contains("is partial"));
    assert_eq!(fixture.repository.list().unwrap().choose(Some(partial.short_id())).unwrap().id, partial.id);

    // A file that was stored just after it changed may have changed again within the same tick.
    fixture
        .back_up(Walk::new(&fixture.volume, VOLUME.as_ref(), settle([&*fixture.volume]).min(first.time)).0);
    assert!(fixture.back_up(reading_only(fixture.walk(), &["large", "file", "early", "copy"])).is_partial);
}

#[test]
fn a_walk_stays_in_its_directory_and_notices_changes() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    for folder in ["outside", "volume/a", "volume/b"] {
        fs::create_dir_all(at(folder)).unwrap();
        fs::write(at(folder).join("file"), &folder[..6]).unwrap();
    }
    ["volume/c", "volume/d", "volume/e"].iter().for_each(|name| fs::write(at(name), "volume").unwrap());
    let replace = |name: &str, target: &str| {
        fs::rename(at(name), at(&name.replace('/', "-")))
            .and_then(|()| symlink(at(target), at(name)))
            .unwrap();
    };
    let start = Timestamp::now() - SignedDuration::from_secs(2);
    let (walk, findings) = Walk::new(&at("volume"), "/v".as_ref(), start);
    let mut found = Vec::new();
    for entry in walk {
        match entry.path.to_str().unwrap() {
            "/v/a" => ["volume/a", "volume/b"].iter().for_each(|name| replace(name, "outside")),
            "/v/c" => {
                replace("volume/c", "outside/file");
                fs::remove_file(at("volume/d")).unwrap();
            }
            "/v/e" => fs::write(at("volume/e"), "vol").unwrap(),
            _ => {}
        }
        let content = entry.content.map(|content| io::read_to_string(content).unwrap());
        found.push(format!("{} {}", entry.path.display(), content.unwrap_or_default()));
    }
    assert_eq!(found, ["/v ", "/v/a ", "/v/a/file volume", "/v/b ", "/v/c volume", "/v/e vol\0\0\0"]);
    assert!(findings.problems().is_empty() && findings.has_changed_since(start));
    assert!(!findings.has_changed_since(Timestamp::now()));

    fs::create_dir_all(at("deep").join("d/".repeat(300))).unwrap();
    for (name, expected) in [("deep", "directories deep"), ("none", "No such file")] {
        let (walk, findings) = Walk::new(&at(name), "/v".as_ref(), start);
        walk.for_each(drop);
        assert!(findings.problems()[0].contains(expected), "{:?}", findings.problems());
    }
}

#[test]
fn a_restore_stays_in_its_directory_whatever_the_backup_has() {
    let fixture = Fixture::new();
    let outside = fixture.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    symlink(outside.join("file"), fixture.volume.join("a")).unwrap();
    fixture.write("b", "x");
    for name in ["a", "..", "../../outside/file", outside.join("file").to_str().unwrap()].map(str::to_owned) {
        let backup = fixture.back_up(fixture.walk().map(move |mut entry| {
            if entry.content.is_some() {
                entry.node.name.clone_from(&name);
            }
            entry
        }));
        fixture.restore(&backup).unwrap_err();
        assert_eq!(outside.read_dir().unwrap().count(), 0);
    }
}

#[test]
fn a_wrong_password_and_damage_are_noticed_and_change_nothing() {
    let fixture = Fixture::new();
    fixture.write("large", noise(100_000));
    let backup = fixture.back_up(fixture.walk());
    let (storage, before) = (|| Storage::Directory(fixture.root.clone()), fixture.files(""));
    assert!(error_of(Repository::create(storage(), "wrong")).contains("the password is wrong"));

    let pack = fixture.files("data").into_iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let whole = fs::read(&pack).unwrap();
    fs::write(&pack, [&whole[..500], &[!whole[500]], &whole[501..]].concat()).unwrap();
    assert!(error_of(fixture.repository.verify()).contains("it is damaged"));
    assert!(error_of(fixture.restore(&backup)).contains("large"));
    fs::write(&pack, &whole[..500]).unwrap();
    assert!(error_of(Writer::begin(&fixture.repository, "cluster", "node")).contains("missing or cut off"));
    assert!(error_of(fixture.restore(&backup)).contains("cut off"));
    fs::write(&pack, whole).unwrap();
    assert_eq!(fixture.files(""), before);

    fs::write(fixture.root.join("snapshots").join("0".repeat(64)), [0; 100]).unwrap();
    let listing = fixture.repository.list().unwrap();
    assert!(error_of(listing.choose(None)).contains("may be damaged"));
    fixture.restore(listing.choose(Some(&backup.id)).unwrap()).unwrap();

    fs::remove_file(fixture.root.join("config")).unwrap();
    assert!(error_of(Repository::create(storage(), PASSWORD)).contains("config is missing"));
    let unmounted = Storage::Directory(fixture.dir.path().join("disk/backups"));
    assert!(error_of(Repository::create(unmounted, PASSWORD)).contains("No such file"));
}

#[test]
fn backups_run_at_once_and_again_after_a_cut() {
    // A creation that was cut off has left only its key.
    let Fixture { dir, volume, root, .. } = Fixture::new();
    fs::remove_file(root.join("config")).unwrap();
    fs::write(volume.join("file"), noise(50_000)).unwrap();
    let back_up = |cluster: &str| {
        let repository = Repository::create(Storage::Directory(root.clone()), PASSWORD).unwrap();
        let fixture = Fixture {
            dir: TempDir::new_in(&dir).unwrap(),
            volume: volume.clone(),
            root: root.clone(),
            repository,
        };
        fixture.writer().prefill(fixture.walk()).unwrap();
        let mut writer = Writer::begin(&fixture.repository, cluster, "node").unwrap();
        writer.add(fixture.walk(), ()).unwrap();
        let backup = writer.commit(false).unwrap();
        assert_eq!(backup.added_bytes, 0);
        assert_eq!(inventory(&fixture.restore(&backup).unwrap()), inventory(&volume));
        fixture
    };
    let fixture = std::thread::scope(|scope| {
        scope.spawn(|| back_up("one"));
        back_up("two")
    });
    assert_eq!(["keys", "snapshots", "locks"].map(|folder| fixture.files(folder).len()), [1, 2, 0]);
    assert!(error_of(fixture.repository.list().unwrap().choose(None)).contains("several clusters"));
    restic(&root, &["check", "--read-data"]);
}

#[test]
fn locks_are_shared_with_restic() {
    // restic's own key is quicker to open, and shows that its repositories work.
    let dir = tempfile::tempdir().unwrap();
    let [volume, root] = ["volume", "repository"].map(|name| dir.path().join(name));
    fs::create_dir(&volume).unwrap();
    restic(&root, &["init"]);
    let repository = Repository::open(Storage::Directory(root.clone()), PASSWORD).unwrap();
    let fixture = Fixture { dir, volume, root, repository };
    let locks = fixture.repository.lock_files();

    let mut writer = fixture.writer();
    writer.add(fixture.walk(), ()).unwrap();
    let mut prune = Command::new("restic");
    prune.env("RESTIC_PASSWORD", PASSWORD).args(["--no-cache", "prune", "--repo"]).arg(&fixture.root);
    let refusal = String::from_utf8(prune.output().unwrap().stderr).unwrap();
    assert!(refusal.contains(&format!("already locked by PID {}", std::process::id())), "{refusal}");
    fixture.files("locks").iter().for_each(|file| fs::remove_file(file).unwrap());
    assert!(error_of(writer.commit(false)).contains("lock has expired or was removed"));
    assert!(fixture.files("snapshots").is_empty());

    // It holds a shared lock until its input ends, and leaves that behind when it is killed.
    let mut other = Command::new("restic");
    other
        .env("RESTIC_PASSWORD", PASSWORD)
        .args(["--no-cache", "backup", "--stdin", "--repo"])
        .arg(&fixture.root);
    let mut other =
        other.stdin(std::process::Stdio::piped()).stdout(std::process::Stdio::null()).spawn().unwrap();
    while !fixture.files("locks").iter().any(|file| file.file_name().unwrap().len() == 64) {
        assert!(other.try_wait().unwrap().is_none());
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(fixture.writer());
    assert_eq!(fixture.files("locks").len(), 1);
    other.kill().and_then(|()| other.wait()).unwrap();
    drop(fixture.writer());
    assert!(fixture.files("locks").is_empty());

    let exclusive = |age| {
        let time = (Timestamp::now() - SignedDuration::from_mins(age)).to_string();
        locks.write(&json!({"time": time, "exclusive": true, "hostname": "elsewhere", "pid": 7})).unwrap();
    };
    exclusive(31);
    let backup = fixture.back_up(fixture.walk());
    exclusive(29);
    assert!(error_of(Writer::begin(&fixture.repository, "c", "n")).contains("locked it for maintenance"));
    assert!(error_of(fixture.restore(&backup)).contains("locked it for maintenance"));
}

#[test]
fn the_guard_is_dropped_only_when_all_is_read() {
    struct Guard(Arc<AtomicBool>);
    impl Drop for Guard {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    struct WhileGuarded(Arc<AtomicBool>, Box<dyn Read + Send>);
    impl Read for WhileGuarded {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if self.0.load(Ordering::SeqCst) { Unreadable.read(buffer) } else { self.1.read(buffer) }
        }
    }
    let (fixture, is_dropped) = (Fixture::new(), Arc::new(AtomicBool::new(false)));
    fixture.write("last", noise(1_000_000));
    let flag = is_dropped.clone();
    let entries = fixture.walk().map(move |entry| Entry {
        content: entry.content.map(|content| Box::new(WhileGuarded(flag.clone(), content)) as _),
        ..entry
    });
    let mut writer = fixture.writer();
    writer.add(entries, Guard(is_dropped.clone())).unwrap();
    assert!(is_dropped.load(Ordering::SeqCst) && !writer.commit(false).unwrap().is_partial);
}

#[test]
fn a_cgroup_is_thawed_in_every_case() {
    if !prerequisites::has_root() {
        return;
    }
    let roots = ["/sys/fs/cgroup/freezer", "/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
    let roots = Vec::from_iter(roots.into_iter().filter(|root| root.join("cgroup.procs").exists()));
    assert!(!roots.is_empty());
    for root in roots {
        let (dir, cgroup) =
            (tempfile::tempdir().unwrap(), root.join(format!("backup-test-{}", std::process::id())));
        fs::create_dir(&cgroup).unwrap();
        let [record, file] = ["record", "probes"].map(|name| dir.path().join(name));
        let pod = |cgroup| PausedPod {
            name: "n/p".into(),
            cgroup,
            probe_pause_file: file.clone(),
            pre_hook: None,
            post_hook: None,
        };
        let pods = vec![pod(cgroup.clone()), pod(root.join("backup-test-stopped"))];
        let plan = PausePlan { pods, timeout: Duration::from_secs(3600), runtime: String::new(), record };
        let is_probed = || file.metadata().unwrap().modified().unwrap().elapsed().is_ok();
        let state = || (pause::is_frozen(&cgroup).unwrap(), is_probed());
        for is_in_time in [true, false] {
            let problems = pause::hold(&plan, |_| {
                pause::thaw_abandoned(&plan.record);
                assert_eq!(state(), (true, false));
                is_in_time
            });
            assert_eq!((problems.unwrap().is_empty(), state()), (is_in_time, (false, true)));
        }
        std::panic::catch_unwind(|| pause::hold(&plan, |_| panic!("the guard dies"))).unwrap_err();
        assert!(state().0);
        pause::thaw_abandoned(&plan.record);
        assert!(!state().0);
        fs::remove_dir(cgroup).unwrap();
    }
}
