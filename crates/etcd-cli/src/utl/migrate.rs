//! `etcdutl migrate`. Upstream's etcd opens a directory only if its storage version is not newer than the
//! server.

use std::path::Path;

use etcd::Config;
use etcd::bbolt::{Contents, set_storage_version};

use super::{BAD_ARGS, ERROR, Failure, data, open, upstream};

/// Migrates an upstream data directory to the storage version `target`.
pub(super) fn run(directory: &Path, target: &str, force: bool) -> Result<(), Failure> {
    let minor = minor(target)?;
    let database = upstream::database(directory);
    if !database.exists() {
        data::open_store(directory, Config::default())?;
        eprintln!("a data directory of this etcd is the same for every version: there is nothing to migrate");
        return Ok(());
    }
    let _lock = data::lock(&database)?;
    let meta = Contents::open(open(&database)?)?.meta();
    let current = meta.storage_version.or((meta.term > 0).then_some(5));
    let refused = match current {
        None => Some("cannot detect storage schema version: missing term information".to_owned()),
        Some(current) if current == minor => {
            eprintln!("the storage version is {target} already");
            return Ok(());
        }
        _ if minor > NEWEST => {
            Some(format!("cannot create migration plan: version \"{target}.0\" is not supported"))
        }
        Some(current) if minor < current && upstream::needed(directory)? > minor => Some(format!(
            "cannot downgrade storage, WAL contains newer entries, as the target version ({target}.0) is lower than the \
             version (3.{}.0) detected from WAL logs",
            upstream::needed(directory)?
        )),
        Some(_) => None,
    };
    match refused {
        Some(text) if !force => return Err(Failure::new(ERROR, text)),
        Some(text) => eprintln!("continuing because of --force: {text}"),
        None => {}
    }
    let version = format!("{target}.0");
    // Before 3.6 there was no such field.
    let version = (minor >= 6).then_some(version.as_str());
    data::write_file(&database, |out| Ok(set_storage_version(open(&database)?, version, out)?))?;
    eprintln!("the storage version is {target} now");
    Ok(())
}

/// The newest minor version of etcd 3 whose storage is known.
const NEWEST: u64 = 6;

/// Parses the minor version from `X.Y`.
fn minor(target: &str) -> Result<u64, Failure> {
    let bad = |text: String| Failure::new(BAD_ARGS, text);
    let (major, minor) = target
        .split_once('.')
        .filter(|(_, minor)| !minor.contains('.'))
        .ok_or_else(|| bad(format!("wrong target version format, expected \"X.Y\", got {target:?}")))?;
    match (major.parse::<u64>(), minor.parse::<u64>()) {
        (Ok(3), Ok(minor @ 5..)) => Ok(minor),
        (Ok(..3), Ok(_)) | (Ok(3), Ok(_)) => {
            Err(bad(format!("target version {target:?} not supported. Minimal \"3.5\"")))
        }
        (Ok(_), Ok(_)) => Err(bad("changing major storage version is not supported".to_owned())),
        _ => Err(bad(format!("failed to parse target version: {target:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions() {
        let check = |target: &str, expected: Result<u64, &str>| {
            assert_eq!(
                minor(target).map_err(|failure| failure.text),
                expected.map_err(str::to_owned),
                "{target}"
            );
        };
        check("3.5", Ok(5));
        check("3.10", Ok(10));
        check("3.4", Err("target version \"3.4\" not supported. Minimal \"3.5\""));
        check("3.6.1", Err("wrong target version format, expected \"X.Y\", got \"3.6.1\""));
        check("3", Err("wrong target version format, expected \"X.Y\", got \"3\""));
        check("4.0", Err("changing major storage version is not supported"));
        check("3.x", Err("failed to parse target version: \"3.x\""));
    }
}
