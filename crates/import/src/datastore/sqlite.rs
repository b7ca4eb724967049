//! kine's table: a log with one row for each write. Its `id` is the revision, and the last row of a name counts.
//! Compaction deletes only rows that are superseded or deletions.

use std::collections::HashSet;
use std::path::Path;

use anyhow::{Result, ensure};
use bytes::Bytes;
use etcd::KeyValue;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::Contents;

/// A killed k3s leaves its last writes in the WAL. To read that, SQLite would rebuild its index in the file `-shm`, and
/// merge it into the database at the end. Without locks and in exclusive mode, the index stays in memory.
fn open(path: &Path, is_in_use: bool) -> Result<Connection> {
    let path = path.canonicalize()?;
    let mut wal = path.clone().into_os_string();
    wal.push("-wal");
    let parameters = match (Path::new(&wal).exists(), is_in_use) {
        (true, true) => "mode=ro",
        (true, false) => "vfs=unix-none",
        (false, _) => "immutable=1",
    };
    let escaped: String =
        path.as_os_str().as_encoded_bytes().iter().map(|byte| format!("%{byte:02x}")).collect();
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let database = Connection::open_with_flags(format!("file:{escaped}?{parameters}"), flags)?;
    database.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    if !is_in_use {
        database.pragma_update(None, "locking_mode", "exclusive")?;
    }
    Ok(database)
}

pub fn read(path: &Path, is_in_use: bool) -> Result<Contents> {
    let database = open(path, is_in_use)?;
    let verdict: String = database.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    ensure!(verdict == "ok", "the database is damaged: {}", verdict.replace('\n', " "));

    let mut query = database
        .prepare("SELECT id, name, deleted, create_revision, lease, value FROM kine ORDER BY id DESC")?;
    let (mut rows, mut seen) = (query.query([])?, HashSet::new());
    let mut contents = Contents { keys: Vec::new(), revision: 0 };
    while let Some(row) = rows.next()? {
        let number = |column: usize| row.get::<_, Option<i64>>(column).map(Option::unwrap_or_default);
        let bytes = |column: usize| {
            anyhow::Ok(Bytes::copy_from_slice(row.get_ref(column)?.as_bytes_or_null()?.unwrap_or_default()))
        };
        let (id, key) = (number(0)?, bytes(1)?);
        contents.revision = contents.revision.max(id);
        if seen.insert(key.clone()) && number(2)? == 0 {
            contents.keys.push(KeyValue {
                key,
                value: bytes(5)?,
                // The row that creates a key has none.
                create_revision: Some(number(3)?).filter(|created| (1..=id).contains(created)).unwrap_or(id),
                mod_revision: id,
                version: 1,
                lease: number(4)?,
                ..KeyValue::default()
            });
        }
    }
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use super::*;

    /// A database whose last rows are only in its WAL, with the files that a killed k3s leaves.
    fn killed(folder: &Path) -> std::path::PathBuf {
        let live = tempfile::tempdir().unwrap();
        let database = Connection::open(live.path().join("state.db")).unwrap();
        let script = "
            PRAGMA journal_mode = WAL;
            CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name INTEGER, created INTEGER, deleted INTEGER,
                create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
            INSERT INTO kine VALUES (1, 'compact_rev_key', 1, 0, 0, 4, 0, x'', NULL), (4, '/compacted', 0, 0, 2, 2, 0, 'b', 'a'),
                (5, '/deleted', 1, 0, 0, 4, 0, 'a', NULL), (6, '/again', 1, 0, 0, 5, 0, 'a', NULL),
                (7, '/again', 0, 1, 6, 6, 0, 'a', 'a');
            PRAGMA wal_checkpoint(TRUNCATE);
            INSERT INTO kine VALUES (8, '/deleted', 0, 1, 5, 5, 0, 'a', 'a'), (9, '/again', 1, 0, 0, 7, 3660, 'c', NULL),
                (10, 'gap-10', 0, 1, 0, 0, 0, NULL, NULL);";
        database.execute_batch(script).unwrap();
        for name in ["state.db", "state.db-wal", "state.db-shm"] {
            fs::copy(live.path().join(name), folder.join(name)).unwrap();
        }
        folder.join("state.db")
    }

    fn files(folder: &Path) -> BTreeMap<std::path::PathBuf, Vec<u8>> {
        fs::read_dir(folder)
            .unwrap()
            .map(|it| it.unwrap().path())
            .map(|it| (it.clone(), fs::read(it).unwrap()))
            .collect()
    }

    #[test]
    fn the_last_row_counts_also_in_the_wal_and_no_file_changes() {
        let folder = tempfile::Builder::new().prefix("a b?%").tempdir().unwrap();
        let path = killed(folder.path());
        let with_wal = ["/again c 9 9 3660", "/compacted b 2 4 0", "compact_rev_key  1 1 0"];
        let without_wal = ["/deleted a 5 5 0", "/compacted b 2 4 0", "compact_rev_key  1 1 0"];
        for (lost, revision, expected) in
            [("", 10, with_wal), ("state.db-shm", 10, with_wal), ("state.db-wal", 7, without_wal)]
        {
            let _ = fs::remove_file(folder.path().join(lost));
            let before = files(folder.path());
            let contents = crate::datastore::read(&path, false).unwrap();
            let line = |kv: &KeyValue| {
                let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
                format!("{key} {value} {} {} {}", kv.create_revision, kv.mod_revision, kv.lease)
            };
            assert_eq!(
                (contents.revision, Vec::from_iter(contents.keys.iter().map(line))),
                (revision, expected.map(String::from).into())
            );
            assert!(files(folder.path()) == before, "without {lost}");
        }
    }

    #[test]
    fn a_damaged_database_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = killed(folder.path());
        fs::remove_file(folder.path().join("state.db-wal")).unwrap();
        let whole = fs::read(&path).unwrap();
        let overwritten = [&whole[..4096], &vec![0xff; whole.len() - 4096]].concat();
        for damaged in [&whole[..5000], &overwritten, &whole[20..], &[]] {
            fs::write(&path, damaged).unwrap();
            assert!(crate::datastore::read(&path, false).is_err(), "{} bytes", damaged.len());
        }
    }
}
