//! `etcdutl snapshot restore`.

use std::path::Path;
use std::sync::Arc;

use etcd::bbolt::{Checksum, Contents, Restore, checksum};
use etcd::disk::RealDisk;
use etcd::proto::etcdserverpb;
use etcd::{Member, ReplayError, replay_upstream_requests};
use prost::Message;

use super::flags::Restore as Flags;
use super::{BAD_ARGS, ERROR, Failure, cluster, data, open, upstream};

pub(super) fn run(flags: &Flags) -> Result<(), Failure> {
    let [from] = flags.files.as_slice() else {
        return Err(Failure::new(BAD_ARGS, "snapshot restore requires exactly one argument"));
    };
    if flags.mark_compacted != (flags.bump_revision > 0) {
        return Err(Failure::new(BAD_ARGS, "--mark-compacted required if --revision-bump > 0"));
    }
    let initial = (&flags.initial_cluster, &flags.initial_cluster_token);
    let cluster = cluster::parse(initial.0, initial.1, &flags.name, &flags.initial_advertise_peer_urls)
        .map_err(|text| Failure::new(ERROR, text))?;
    if flags.wal_dir.is_some() {
        eprintln!("--wal-dir is ignored: the WAL is stored in the data directory");
    }
    let mut later = Vec::new();
    let contents = if from.is_dir() {
        let contents = Contents::open(open(&upstream::database(from))?)?;
        later = upstream::unapplied(from, contents.meta().consistent_index)?;
        contents
    } else {
        let file = open(from)?;
        if !flags.skip_hash_check {
            match checksum(&*file)? {
                Checksum::Right => {}
                Checksum::Missing => {
                    return Err(Failure::new(ERROR, "snapshot missing hash but --skip-hash-check=false"));
                }
                Checksum::Wrong { expected, got } => {
                    // As Go prints bytes.
                    let bytes = |hash: [u8; 32]| hash.map(|byte| byte.to_string()).join(" ");
                    let text = format!("expected sha256 [{}], got [{}]", bytes(expected), bytes(got));
                    return Err(Failure::new(ERROR, text));
                }
            }
        }
        Contents::open(file)?
    };
    data::make_empty(&flags.data_dir)?;
    let skip = i64::try_from(flags.bump_revision)
        .map_err(|_| Failure::new(BAD_ARGS, "--bump-revision is too large"))?;
    let restore = Restore {
        cluster_id: cluster.id,
        settings: cluster.members.iter().map(setting).collect(),
        skip_revisions: flags.mark_compacted.then_some(skip),
    };
    let mut revision = contents.restore(&(Arc::new(RealDisk::new(&flags.data_dir)) as _), restore)?;
    if !later.is_empty() {
        revision = replay(&later, from, &flags.data_dir).inspect_err(|_| {
            // Remove the partial result. The replay's error is the one to report.
            let _ = std::fs::remove_dir_all(&flags.data_dir);
        })?;
        eprintln!("the log of {} had {} requests that its database lacked", from.display(), later.len());
    }
    eprintln!("restored revision {revision} into {}", flags.data_dir.display());
    Ok(())
}

/// Replays `requests` in the new data directory `into`. `from` is used only in error messages.
fn replay(requests: &[Vec<u8>], from: &Path, into: &Path) -> Result<i64, Failure> {
    replay_upstream_requests(requests, Arc::new(RealDisk::new(into))).map_err(|error| {
        let ReplayError::Refused(why) = error else { return error.into() };
        let text = format!(
            "the log of {from:?} has {} requests that its database lacks, since its etcd did not stop cleanly, and {why}: \
             start and stop that etcd once more, or give up those changes by restoring member/snap/db with \
             --skip-hash-check",
            requests.len()
        );
        Failure::new(ERROR, text)
    })
}

/// Encodes a member as a setting of a replicated store.
fn setting(member: &Member) -> (bytes::Bytes, bytes::Bytes) {
    let stored = etcdserverpb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: Vec::new(),
        is_learner: false,
    };
    (format!("member/{:016x}", member.id).into(), stored.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use etcd::Config;

    const KILLED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/killed-3.5");

    fn flags(from: &Path, data_dir: PathBuf) -> Flags {
        let url = "http://localhost:2380".to_owned();
        Flags {
            files: vec![from.into()],
            data_dir,
            wal_dir: None,
            initial_cluster: format!("default={url}"),
            initial_cluster_token: "etcd-cluster".into(),
            initial_advertise_peer_urls: url,
            name: "default".into(),
            skip_hash_check: false,
            initial_memory_map_size: None,
            bump_revision: 0,
            mark_compacted: false,
        }
    }

    /// etcd 3.5.30 was killed before it had written five of nine requests to its database, one of which it
    /// had refused. The hash is the one that it reported after a restart.
    #[test]
    fn nothing_is_lost_of_an_etcd_that_was_killed() {
        let temporary = tempfile::tempdir().expect("a directory");
        let into = temporary.path().join("new");
        run(&flags(Path::new(KILLED), into.clone())).expect("restores");
        let (store, _writer) = data::open_store(&into, Config::default()).expect("opens");
        assert_eq!((store.revision(), store.leases()), (9, vec![77]));
        assert_eq!(store.hash_kv(0).expect("hashes").hash, 2_726_636_590);
    }

    /// A torn last write is skipped. Other damage is refused, and nothing is created.
    #[test]
    fn a_damaged_log() {
        let log = "member/wal/0000000000000000-0000000000000000.wal";
        let whole = std::fs::read(Path::new(KILLED).join(log)).expect("reads");
        let end = whole.iter().rposition(|byte| *byte != 0).expect("something");
        let check = |change: &dyn Fn(&mut Vec<u8>), expect: Result<i64, &str>| {
            let temporary = tempfile::tempdir().expect("a directory");
            let (from, into) = (temporary.path().join("old"), temporary.path().join("new"));
            for directory in ["member/snap", "member/wal"] {
                std::fs::create_dir_all(from.join(directory)).expect("makes");
            }
            std::fs::copy(Path::new(KILLED).join("member/snap/db"), from.join("member/snap/db"))
                .expect("copies");
            let mut bytes = whole.clone();
            change(&mut bytes);
            std::fs::write(from.join(log), bytes).expect("writes");
            match (run(&flags(&from, into.clone())), expect) {
                (Ok(()), Ok(revision)) => {
                    let (store, _writer) = data::open_store(&into, Config::default()).expect("opens");
                    assert_eq!(store.revision(), revision);
                }
                (Err(failure), Err(text)) => {
                    assert!(failure.text.contains(text), "{}", failure.text);
                    assert!(!into.exists(), "something was made");
                }
                (done, expect) => panic!("{done:?} and not {expect:?}"),
            }
        };
        check(&|bytes| bytes.truncate(end - 60), Ok(8));
        check(&|bytes| bytes[end - 60..].fill(0), Ok(8));
        check(&|bytes| bytes[end / 2] ^= 1, Err("is damaged in the middle"));
    }
}
