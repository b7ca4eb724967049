//! A data directory of each format version that there has been: every later build must open it.
//!
//! `CORTEN_WRITE_GOLDEN=1 cargo nextest run -p etcd golden` writes the directory of the current version.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use etcd::disk::RealDisk;
use etcd::*;

use super::model::Request;
use super::random::Random;
use super::world::{ask, long_value, poll, put, small};

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden")
}

/// Formats all readable data.
fn dump(store: &Store) -> String {
    let mut text = format!("{:?}\nleases {:?}\n", store.hash(), store.leases());
    for revision in store.compact_revision().max(1)..=store.revision() {
        let read = store.range(&Range::new(KeyRange::all()).revision(revision)).expect("a revision");
        writeln!(text, "revision {revision}").expect("a string");
        for kv in read.kvs {
            let KeyValue { key, value, create_revision, mod_revision, version, lease, .. } = &*kv;
            writeln!(text, "  {key:?} {value:?} {create_revision} {mod_revision} {version} {lease}")
                .expect("a string");
        }
    }
    text
}

/// Writes data of every kind.
fn make(path: &Path, spare_files: usize) -> String {
    let (store, mut writer) =
        Store::open(Config { spare_files, ..small() }, Arc::new(RealDisk::new(path))).expect("opens");
    let request = |writer: &mut Writer, request: Request| {
        let mut pending = ask(&store, &request);
        assert!(poll(&mut pending).is_none());
        while writer.step(Duration::ZERO).busy {}
        poll(&mut pending).expect("answered").expect("done");
    };
    request(&mut writer, Request::Grant(0, 100));
    request(&mut writer, Request::Grant(77, 1000));
    for n in 0..90 {
        let success = vec![
            Op::Put(Put::new(format!("/{}", n % 6), format!("value {n:010}")).lease(if n % 3 == 0 {
                77
            } else {
                0
            })),
            Op::delete(format!("/gone/{}", n - 1)),
            Op::put(format!("/gone/{n}"), ""),
        ];
        request(&mut writer, Request::Txn(Txn { success, ..Txn::default() }));
        if n % 40 == 25 {
            request(&mut writer, Request::Compact(n - 10));
        }
    }
    request(&mut writer, Request::Revoke(1));
    put(&store, &mut writer, "/binary", &b"\0\xff\x80"[..]).expect("put");
    for seed in 0..8 {
        put(&store, &mut writer, "/long", long_value(&mut Random(seed))).expect("put");
    }
    let text = dump(&store);
    writer.finish(Duration::ZERO);
    fs::remove_file(path.join("LOCK")).expect("the lock file");
    text
}

/// The segment format version of a store that defers no renewals.
const VERSION: u32 = 2;
/// The directories of each version, and how many spare files their stores kept. The second has padded and
/// recycled files.
const DIRECTORIES: [(&str, usize); 2] = [("", 0), ("-spares", 10)];

#[test]
fn golden_directories_open() {
    for version in 1..=VERSION {
        DIRECTORIES.into_iter().for_each(|directory| opens(version, directory));
    }
}

fn opens(version: u32, (ending, spare_files): (&str, usize)) {
    let (directory, dumped) =
        (golden().join(format!("v{version}{ending}")), golden().join(format!("v{version}.txt")));
    if version == VERSION && std::env::var_os("CORTEN_WRITE_GOLDEN").is_some() {
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).expect("a directory");
        fs::write(&dumped, make(&directory, spare_files)).expect("writes");
        // The directories stay as they were before there were end marks, which is still valid.
        fs::rename(directory.join(END_MARK), end_mark(ending)).expect("the end mark");
    }
    let expected = fs::read_to_string(dumped).expect("the dump");
    let copy = copy_of(&directory);
    let (store, mut writer) = Store::open(small(), Arc::new(RealDisk::new(copy.path()))).expect("opens");
    assert_eq!(dump(&store), expected);
    let revision = store.revision();
    assert_eq!(put(&store, &mut writer, "/new", "").expect("put"), revision + 1);
}

/// Leaves a store with packs and a write-off in its log, and with a reservation. Returns what it holds once that is
/// written off too.
fn make_with_renewals(path: &Path) -> String {
    let open = || {
        let config = Config { reserved_revisions: 4, ..small() };
        Store::open(config, Arc::new(RealDisk::new(path))).expect("opens")
    };
    for _ in 0..2 {
        let (store, mut writer) = open();
        let mut revision = put(&store, &mut writer, "/lease", "taken").expect("put");
        for second in 1..=8 {
            let (store, value) = (store.clone(), format!("renewed at {second}").into());
            let mut renewal: Pin<Box<dyn Future<Output = _>>> =
                Box::pin(async move { store.renew("/lease".into(), value, revision).await });
            assert!(poll(&mut renewal).is_none());
            while writer.step(Duration::from_secs(second)).busy {}
            revision = poll(&mut renewal).expect("done").expect("no error").expect("no conflict").revision;
        }
    }
    fs::remove_file(path.join("LOCK")).expect("the lock file");
    dump_with_losses(path)
}

fn dump_with_losses(directory: &Path) -> String {
    let copy = copy_of(directory);
    let (store, _writer) = Store::open(small(), Arc::new(RealDisk::new(copy.path()))).expect("opens");
    let mut text = format!("{:?}\nrewrites {:?}\n", store.hash(), store.rewrites());
    for revision in 2..=store.revision() {
        let read = store.range(&Range::key("/lease").revision(revision));
        let read =
            read.map(|read| (read.kvs[0].value.clone(), read.kvs[0].mod_revision, read.kvs[0].version));
        writeln!(text, "revision {revision}: {read:?}").expect("a string");
    }
    text
}

/// The bytes are not compared, because they depend on the compressor.
#[test]
fn the_golden_directory_with_renewals_opens() {
    let (directory, dumped) = (golden().join("v3"), golden().join("v3.txt"));
    if std::env::var_os("CORTEN_WRITE_GOLDEN").is_some() {
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).expect("a directory");
        fs::write(&dumped, make_with_renewals(&directory)).expect("writes");
    }
    let expected = fs::read_to_string(dumped).expect("the dump");
    assert_eq!(dump_with_losses(&directory), expected);
    assert_eq!(make_with_renewals(tempfile::tempdir().expect("a directory").path()), expected);
}

fn copy_of(directory: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().expect("a directory");
    for entry in fs::read_dir(directory).expect("the golden directory") {
        let entry = entry.expect("an entry");
        fs::copy(entry.path(), copy.path().join(entry.file_name())).expect("copies");
    }
    copy
}

/// The end mark, in its format 1, of a directory with segments of format 2.
fn end_mark(ending: &str) -> PathBuf {
    golden().join(format!("v2{ending}.end-of-log-v1"))
}

#[test]
fn golden_end_marks_are_honoured() {
    for (ending, _) in DIRECTORIES {
        for is_whole in [true, false] {
            let copy = copy_of(&golden().join(format!("v2{ending}")));
            fs::copy(end_mark(ending), copy.path().join(END_MARK)).expect("copies");
            if !is_whole {
                fs::remove_file(copy.path().join("log-0000000000000006")).expect("the last segment");
            }
            let opened = Store::open(small(), Arc::new(RealDisk::new(copy.path())));
            assert_eq!(opened.is_ok(), is_whole);
        }
    }
}

/// The bytes written must not change within a format version.
#[test]
fn writes_its_format() {
    DIRECTORIES.into_iter().for_each(writes);
}

fn writes((ending, spare_files): (&str, usize)) {
    let golden = golden().join(format!("v{VERSION}{ending}"));
    let directory = tempfile::tempdir().expect("a directory");
    make(directory.path(), spare_files);
    let ours = fs::read(directory.path().join(END_MARK)).expect("the end mark");
    assert_eq!(ours, fs::read(end_mark(ending)).expect("the golden end mark"));
    for entry in fs::read_dir(&golden).expect("the golden directory") {
        let name = entry.expect("an entry").file_name();
        let (ours, theirs) = (fs::read(directory.path().join(&name)), fs::read(golden.join(&name)));
        assert!(ours.expect("the file") == theirs.expect("the golden file"), "{name:?} differs");
    }
}
