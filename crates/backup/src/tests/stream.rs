//! Scans, and copies from node to node.

use std::os::unix::net::UnixStream;

use super::*;
use crate::stream::connection::Frame;
use crate::volume::entry::Entry;
use crate::volume::file_list::Change;

fn paths(volume: &OpenVolume) -> String {
    Vec::from_iter(volume.list.iter().map(|entry| entry.path.escape_ascii().to_string())).join(" ")
}

fn content(volume: &OpenVolume, index: usize) -> Result<Vec<u8>> {
    volume.request_files(vec![index], None)?;
    let mut left = volume.list[index].size;
    std::iter::from_fn(|| volume.next_block(&mut left).transpose())
        .collect::<Result<Vec<_>>>()
        .map(|it| it.concat())
}

#[test]
fn a_node_reads_nothing_outside_the_volume() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    for name in ["outside/file", "volume/a/file", "volume/b", "volume/c"] {
        write(dir.path(), name, &name[..6]);
    }
    let mut volume = scanned(&at("volume"));
    assert_eq!(paths(&volume), " a a/file b c");
    for (name, target) in [("volume/a", "outside"), ("volume/b", "outside/file")] {
        fs::rename(at(name), at(&name.replace('/', "-")))
            .and_then(|()| symlink(at(target), at(name)))
            .unwrap();
    }
    fs::write(at("volume/c"), "vol").unwrap();
    assert!(error_of(content(&volume, 2)).contains("Not a directory"));
    assert!(error_of(content(&volume, 3)).contains("has been replaced"));
    assert_eq!(content(&volume, 4).unwrap(), b"vol\0\0\0");
    volume.scan().unwrap();
    assert_eq!(paths(&volume), " a b c");
    assert!(error_of(volume.checksums(&[&volume.list[3]])).contains("only a draft"));

    fs::create_dir_all(at("deep").join("d/".repeat(300))).unwrap();
    let mut deep = scanned(&at("deep"));
    deep.scan().unwrap();
    assert!(deep.problems[0].contains("directories deep"), "{:?}", deep.problems);
    fs::remove_dir_all(at("volume")).unwrap();
    assert!(error_of(volume.scan()).contains("has been removed"));
}

#[test]
fn a_server_refuses_paths_and_contents_that_it_has_not_asked_for() {
    let entry =
        |path: &str, mode, size| Entry { path: path.as_bytes().into(), mode, size, ..Entry::default() };
    let file = |path| entry(path, 0o100_600, 3);
    for (entries, data, expected) in [
        (vec![file("a")], &b"abc"[..], "abc"),
        (vec![file("a")], b"abcd", "does not have the file's size"),
        (vec![file("../../cluster/pki/ca.crt")], b"abc", "not within the volume"),
        (vec![file("/etc/passwd")], b"abc", "not within the volume"),
        (vec![file("b"), file("a")], b"abc", "not sorted"),
        (vec![entry("a", 0o120_777, 0), file("a/b")], b"abc", "only  a"),
    ] {
        let (own, other) = UnixStream::pair().unwrap();
        let (mut node, mut changes) = (Connection::new(other).unwrap(), Vec::new());
        [entry("", 0o040_700, 0)]
            .into_iter()
            .chain(entries)
            .for_each(|it| Change::Put(it).encode(&mut changes));
        node.send_message(&(0, "/path")).and_then(|()| node.send(Frame::Changes, &changes)).unwrap();
        node.send_message(&serde_json::json!({"problems": [], "has_changed": false})).unwrap();
        node.send(Frame::Data, data)
            .and_then(|()| node.send(Frame::End, &[0; 32]))
            .and_then(|()| node.flush())
            .unwrap();
        let mut volume = Agent::new(Connection::new(own).unwrap()).open(&volume_at("/v".as_ref())).unwrap();
        let read = volume.scan().and_then(|()| {
            anyhow::ensure!(volume.list[1].is_file(), "only {}", paths(&volume));
            Ok(String::from_utf8(content(&volume, 1)?)?)
        });
        let found = read.unwrap_or_else(|error| format!("{error:#}"));
        assert!(found.ends_with(expected), "{found}");
    }
}

#[test]
fn a_copy_sends_only_what_the_draft_lacks_also_after_a_cut() {
    if !prerequisites::has_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [source, copy] = ["source", "copy"].map(|name| dir.path().join(name));
    create_every_kind_of_file(&source);
    let mut mirror = Mirror::new(scanned(&source), draft(&copy)).unwrap();
    assert!(mirror.copy().unwrap().bytes > 2_500_000);
    assert_eq!(inventory(&copy), inventory(&source));
    let second = Agent::local(PlainHost).unwrap().open_draft(&volume_at(&copy));
    assert!(error_of(second).contains("another command is writing"));

    let large = File::options().write(true).open(source.join("large")).unwrap();
    large.write_all_at(&[0; 8192], 1 << 20).unwrap();
    rustix::fs::removexattr(source.join("empty"), "user.a").unwrap();
    let transfer = mirror.finish().unwrap();
    assert_eq!((transfer.files, transfer.bytes), (2, 1 << 20));
    assert_eq!(inventory(&copy), inventory(&source));
    assert!(copy.join("sparse").metadata().unwrap().blocks() < 64);

    drop(mirror);
    while File::open(&copy).unwrap().try_lock().is_err() {
        std::thread::yield_now();
    }
    fs::write(copy.join("program"), "SECRET TEXT").unwrap();
    write(&copy, "left/over", "x");
    let mut mirror = Mirror::new(scanned(&source), draft(&copy)).unwrap();
    assert!(mirror.copy().unwrap().bytes < 100);
    assert_eq!(inventory(&copy), inventory(&source));
    fs::remove_file(copy.join("-rf")).unwrap();
    assert!(error_of(mirror.finish()).contains(r#"differs from the source at "-rf""#));
}

#[test]
fn a_copy_follows_any_sequence_of_changes() {
    for seed in 0..4_u32 {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let [source, copy] = ["source", "copy"].map(|name| dir.path().join(name));
        fs::create_dir(&source).unwrap();
        let mut mirror = Mirror::new(scanned(&source), draft(&copy)).unwrap();
        for step in 0..400_u32 {
            let random = Sha256::digest([seed, step].map(u32::to_be_bytes).concat());
            let path = |byte: u8| {
                source.join(["a", "b", "c", "a/a", "a/b", "b/a", "b/b", "a/a/a"][usize::from(byte % 8)])
            };
            let (one, other) = (path(random[1]), path(random[2]));
            // Most of them fail, such as a write to a directory.
            let _ = match random[0] % 9 {
                0 | 1 => fs::write(one, &random[..usize::from(random[3] % 4)]),
                2 | 3 => fs::create_dir(one),
                4 => fs::rename(one, other),
                5 | 6 => fs::hard_link(one, other),
                7 => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
                _ => symlink("missing/target", one),
            };
            if random[4] % 8 == 0 {
                // So that some files count as unchanged.
                std::thread::sleep(Duration::from_millis(if random[5] % 4 == 0 { 60 } else { 0 }));
                mirror.copy().unwrap();
                assert_eq!(inventory(&copy), inventory(&source), "seed {seed}, step {step}");
            }
        }
        mirror.finish().unwrap();
        assert_eq!(inventory(&copy), inventory(&source), "seed {seed}");
    }
}
