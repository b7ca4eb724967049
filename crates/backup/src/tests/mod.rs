//! Backups and copies of real directories, through a real volume stream. Debian's restic checks the repositories too.

mod guard;
mod repository;
mod stream;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use api::core::v1::Pod;
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use crate::manifest::Volume;
use crate::pause::Pause;
use crate::*;

const PASSWORD: &str = "correct hörse";
const VOLUME: &str = "/volumes/v";

/// A node without pods, whose volumes and drafts are at their paths.
struct PlainHost;

impl Host for PlainHost {
    fn locate(&self, volume: &Volume) -> Result<PathBuf> {
        Ok(volume.path.clone())
    }

    fn create_draft(&self, volume: &Volume) -> Result<PathBuf> {
        fs::create_dir_all(&volume.path)?;
        self.locate(volume)
    }

    fn commit(&self, volume: &Volume) -> Result<Placement> {
        Ok(Placement { path: volume.path.clone(), kept: None })
    }

    fn discard_draft(&self, volume: &Volume) -> Result<()> {
        Ok(fs::remove_dir_all(&volume.path)?)
    }

    fn remove(&self, _: &Volume) -> Result<bool> {
        bail!("it keeps its volumes")
    }

    fn pause(&self, _: &[Pod], _: Duration, _: &mut Vec<String>) -> Result<Option<Pause>> {
        Ok(None)
    }
}

fn volume_at(path: &Path) -> Volume {
    Volume { name: "v".into(), path: path.to_owned(), ..Volume::default() }
}

/// Scans a directory as [`VOLUME`], once the ctimes of its files can be trusted.
pub fn scanned(path: &Path) -> OpenVolume {
    std::thread::sleep(Duration::from_millis(60));
    let mut volume = Agent::local(PlainHost).unwrap().open(&volume_at(path)).unwrap();
    volume.scan().unwrap();
    volume
}

fn draft(path: &Path) -> OpenVolume {
    Agent::local(PlainHost).unwrap().open_draft(&volume_at(path)).unwrap()
}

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

    fn writer(&self) -> Writer<'_> {
        Writer::begin(&self.repository, "cluster", "node").unwrap()
    }

    fn save(&self, volume: OpenVolume) -> Backup {
        let mut writer = self.writer();
        writer.store(&[&volume]).unwrap();
        writer.commit(vec![volume], false).unwrap()
    }

    fn back_up(&self) -> Backup {
        self.save(scanned(&self.volume))
    }

    fn restore(&self, backup: &Backup) -> Result<PathBuf> {
        let destination = TempDir::new_in(&self.dir).unwrap().keep();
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

fn error_of<T>(result: Result<T>) -> String {
    format!("{:#}", result.err().expect("it must fail"))
}

fn write(volume: &Path, name: &str, content: impl AsRef<[u8]>) {
    let path = volume.join(name);
    fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, content)).unwrap();
}

/// It needs root.
fn create_every_kind_of_file(volume: &Path) {
    let at = |name: &str| volume.join(name);
    for name in [
        "empty",
        "dir/sub/deep",
        "dir.txt",
        "dir-2/x",
        "a \"b\"\\n\n\t\u{1}é\u{2028}",
        "-rf",
        &"n".repeat(255),
    ] {
        write(volume, name, name.strip_prefix("empty").unwrap_or(name));
    }
    write(volume, "large", noise(2_500_000));
    write(volume, "program", "secret text");
    let not_utf8 = OsStr::from_bytes(b"\xff\xfe");
    fs::write(volume.join(not_utf8), "x").unwrap();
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
}
