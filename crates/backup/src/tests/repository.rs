//! Writing, reading and locking a repository.

use rustic_core::jiff::SignedDuration;
use serde_json::json;

use super::*;

#[test]
fn every_kind_of_file_survives_and_restic_agrees() {
    if !prerequisites::has_root() {
        return;
    }
    let fixture = Fixture::new();
    create_every_kind_of_file(&fixture.volume);
    let backup = fixture.back_up();
    assert!(!backup.is_partial);
    let (restored, mut expected) = (fixture.restore(&backup).unwrap(), inventory(&fixture.volume));
    assert_eq!(inventory(&restored), expected);
    assert!(restored.join("sparse").metadata().unwrap().blocks() < 64);
    let (reader, sent) =
        (Reader::new(&fixture.repository, &backup).unwrap(), fixture.dir.path().join("sent"));
    reader.send(VOLUME.as_ref(), &mut draft(&sent)).unwrap();
    assert_eq!(inventory(&sent), expected);
    assert!(sent.join("sparse").metadata().unwrap().blocks() < 64);
    drop(reader);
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
fn a_backup_reads_only_what_has_changed_and_has_the_state_of_the_capture() {
    let fixture = Fixture::new();
    let write = |name, content: &[u8]| write(&fixture.volume, name, content);
    let large = noise(4_000_000);
    write("large", &large);
    ["changed", "deleted", "one/file", "two/file"].iter().for_each(|name| write(name, name.as_bytes()));
    let (first, before) = (fixture.back_up(), inventory(&fixture.volume));

    let unstored = |writer: &Writer, volume: &OpenVolume| {
        let names = writer
            .unstored(volume)
            .into_iter()
            .map(|index| volume.list[index].path.escape_ascii().to_string());
        Vec::from_iter(names).join(" ")
    };
    write("early", b"early");
    let (mut writer, mut volume) = (fixture.writer(), scanned(&fixture.volume));
    assert_eq!(unstored(&writer, &volume), "early");
    write("changed", b"CHANGED");
    write("shifted", &[b"inserted", &large[..]].concat());
    fs::remove_file(fixture.volume.join("deleted")).unwrap();
    // Its file keeps its times.
    fs::remove_dir_all(fixture.volume.join("two")).unwrap();
    fs::rename(fixture.volume.join("one"), fixture.volume.join("two")).unwrap();
    let (agent, at_capture) = (volume.agent().clone(), inventory(&fixture.volume));
    let capture = agent.capture(&mut [&mut volume], |it| writer.unstored(it), vec![], Duration::MAX).unwrap();
    assert!(!capture.stays_frozen && capture.scans[0].is_ok() && !volume.has_changed);
    assert_eq!(unstored(&writer, &volume), "changed early shifted two/file");
    ["changed", "early", "shifted"].iter().for_each(|name| write(name, b"after the thaw"));
    assert_eq!(writer.store(&[&volume]).unwrap(), [[""; 0]]);
    let second = writer.commit(vec![volume], false).unwrap();

    assert!(!second.is_partial && first.added_bytes > 4_000_000);
    assert_eq!(inventory(&fixture.restore(&second).unwrap()), at_capture);
    assert_eq!(inventory(&fixture.restore(&first).unwrap()), before);
    assert_eq!(fixture.files("snapshots").len(), 2);
    restic(&fixture.root, &["check"]);
}

#[test]
fn a_file_that_cannot_be_read_makes_the_backup_partial() {
    let fixture = Fixture::new();
    for (name, bytes) in [("a", 32), ("b", 32), ("c", 600_000), ("d", 600_032), ("e", 600_064)] {
        write(&fixture.volume, name, noise(bytes));
    }
    let (mut writer, volume) = (fixture.writer(), scanned(&fixture.volume));
    ["a", "d"].iter().for_each(|name| fs::remove_file(fixture.volume.join(name)).unwrap());
    let problems = writer.store(&[&volume]).unwrap().concat();
    assert!(problems.len() == 2 && problems[1].starts_with(r#""d": No such file"#), "{problems:?}");
    let partial = writer.commit(vec![volume], false).unwrap();
    assert!(partial.is_partial);
    assert_eq!(inventory(&fixture.restore(&partial).unwrap()).len(), 4);
    assert!(error_of(fixture.repository.list().unwrap().choose(None)).contains("is partial"));
    assert_eq!(fixture.repository.list().unwrap().choose(Some(partial.short_id())).unwrap().id, partial.id);
}

#[test]
fn a_restore_stays_in_its_directory_whatever_the_backup_has() {
    let fixture = Fixture::new();
    let outside = fixture.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    symlink(&outside, fixture.volume.join("a")).unwrap();
    write(&fixture.volume, "b/file", "");
    // A directory with the name of the link before it.
    let mut volume = scanned(&fixture.volume);
    (volume.list[2].path, volume.list[3].path) = (b"a"[..].into(), b"a/file"[..].into());
    let backup = fixture.save(volume);
    fixture.restore(&backup).unwrap_err();
    let reader = Reader::new(&fixture.repository, &backup).unwrap();
    reader.send(VOLUME.as_ref(), &mut draft(&fixture.dir.path().join("draft"))).unwrap_err();
    assert_eq!(outside.read_dir().unwrap().count(), 0);
}

#[test]
fn a_wrong_password_and_damage_are_noticed_and_change_nothing() {
    let fixture = Fixture::new();
    write(&fixture.volume, "large", noise(100_000));
    let backup = fixture.back_up();
    let (storage, before) = (|| Storage::Directory(fixture.root.clone()), fixture.files(""));
    assert!(error_of(Repository::create(storage(), "wrong")).contains("the password is wrong"));

    let pack = fixture.files("data").into_iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let whole = fs::read(&pack).unwrap();
    fs::write(&pack, [&whole[..500], &[!whole[500]], &whole[501..]].concat()).unwrap();
    assert!(error_of(fixture.repository.verify()).contains("it is damaged"));
    assert!(error_of(fixture.restore(&backup)).contains("large"));
    let reader = Reader::new(&fixture.repository, &backup).unwrap();
    assert!(error_of(reader.check(VOLUME.as_ref())).contains("large"));
    assert!(
        error_of(reader.send(VOLUME.as_ref(), &mut draft(&fixture.dir.path().join("d")))).contains("large")
    );
    drop(reader);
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
        let opened = scanned(&volume);
        fixture.writer().store(&[&opened]).unwrap();
        let mut writer = Writer::begin(&fixture.repository, cluster, "node").unwrap();
        writer.store(&[&opened]).unwrap();
        let backup = writer.commit(vec![opened], false).unwrap();
        assert!(backup.added_bytes < 5000, "{backup:?}");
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

    let writer = fixture.writer();
    let mut prune = Command::new("restic");
    prune.env("RESTIC_PASSWORD", PASSWORD).args(["--no-cache", "prune", "--repo"]).arg(&fixture.root);
    let refusal = String::from_utf8(prune.output().unwrap().stderr).unwrap();
    assert!(refusal.contains(&format!("already locked by PID {}", std::process::id())), "{refusal}");
    fixture.files("locks").iter().for_each(|file| fs::remove_file(file).unwrap());
    assert!(error_of(writer.commit(Vec::new(), false)).contains("lock has expired or was removed"));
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
    let backup = fixture.back_up();
    exclusive(29);
    assert!(error_of(Writer::begin(&fixture.repository, "c", "n")).contains("locked it for maintenance"));
    assert!(error_of(fixture.restore(&backup)).contains("locked it for maintenance"));
}
