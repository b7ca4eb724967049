//! The cluster's CNI configuration, copied to where an external runtime looks for it.
//!
//! It is a copy and not a link, since the runtime notices changes in its own directory only. Other files
//! there are never touched; the runtime uses the first by name.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use linux::inotify::FileWatch;
use machine::preflight;
use ordered::StableSort;
use pki::file::write_file;
use serde::{Deserialize, Serialize};
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;

/// For a runtime that does not report it: the default of containerd, CRI-O and cri-dockerd.
pub const DEFAULT_CONF_DIR: &str = "/etc/cni/net.d";
/// The file name prefix that all clusters share.
const PREFIX: &str = "10-corten";
const CONFIGURATION: &str = "CNI configuration";
const PLUGINS: &str = "CNI plugins of the runtime";
/// Catches what inotify misses: plugins that were installed meanwhile.
const RECHECK: Duration = Duration::from_secs(30);
const RECHECK_WITHOUT_INOTIFY: Duration = Duration::from_secs(1);
const RECORD_VERSION: u32 = 1;

/// Where the copy is, for `down`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    version: u32,
    file: PathBuf,
}

/// The directories in which a runtime looks for CNI configuration and plugins.
#[derive(Debug, PartialEq, Eq)]
struct CniDirectories {
    conf_dir: PathBuf,
    /// Empty if the runtime does not report them.
    bin_dirs: Vec<PathBuf>,
}

impl CniDirectories {
    fn of(configuration: &tree::Value) -> CniDirectories {
        let cni = &configuration["cni"];
        let path = |value: &tree::Value| value.as_str().filter(|path| !path.is_empty()).map(PathBuf::from);
        // containerd 2.1 has a list.
        let bin_dirs = cni["binDirs"].as_array().into_iter().flatten().chain([&cni["binDir"]]);
        CniDirectories {
            conf_dir: path(&cni["confDir"]).unwrap_or_else(|| DEFAULT_CONF_DIR.into()),
            bin_dirs: bin_dirs.filter_map(path).collect(),
        }
    }
}

/// Where a runtime may have its CNI plugins: the directories that it reports, and then the usual ones.
pub fn plugin_directories(configuration: &tree::Value) -> Vec<PathBuf> {
    let usual = preflight::CNI_DIRECTORIES.iter().map(PathBuf::from);
    CniDirectories::of(configuration).bin_dirs.into_iter().chain(usual).collect()
}

/// Keeps the copy current until the shutdown. Conflicts are reported before this returns.
pub fn maintain(directory: &Directory, configuration: &tree::Value, tasks: &Tasks) -> Result<()> {
    let CniDirectories { conf_dir, bin_dirs } = CniDirectories::of(configuration);
    let source = directory.cni();
    for folder in [&source, &conf_dir] {
        std::fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
    }
    // The runtime may have been pointed at the data directory.
    let needs_copy = source.canonicalize()? != conf_dir.canonicalize()?;
    let copy = conf_dir.join(format!("{PREFIX}-{}.conflist", directory.id()));
    if read_record(directory)?.is_none_or(|record| record.file != copy) {
        remove(directory)?;
        let record = Record { version: RECORD_VERSION, file: copy.clone() };
        write_file(&record_path(directory), &serde_json::to_vec(&record)?, 0o644)?;
    }
    let watch = FileWatch::open().ok().filter(|watch| watch.add(&source).and(watch.add(&conf_dir)).is_ok());
    let problems = Problems::of(directory);
    let reconcile = move || {
        let conflict = needs_copy.then(|| update_copy(&source, &copy)).flatten();
        for (subject, problem) in [(CONFIGURATION, conflict), (PLUGINS, missing_plugins(&bin_dirs))] {
            match problem {
                Some(problem) => problems.report(&problem),
                None => problems.clear(subject),
            }
        }
    };
    reconcile();
    tasks.vital("cni-configuration", async move {
        loop {
            match &watch {
                Some(watch) => drop(tokio::time::timeout(RECHECK, configuration_changed(watch)).await),
                None => tokio::time::sleep(RECHECK_WITHOUT_INOTIFY).await,
            }
            reconcile();
        }
    });
    Ok(())
}

/// Ignores other file names: a write that keeps failing would trigger itself through its temporary file.
async fn configuration_changed(watch: &FileWatch) {
    while !watch
        .changed()
        .await
        .iter()
        .any(|name| name.as_ref().is_none_or(|name| is_configuration(name.as_ref())))
    {}
}

fn is_configuration(path: &Path) -> bool {
    path.extension().is_some_and(|end| ["conf", "conflist", "json"].iter().any(|it| end == *it))
}

/// Removes the copy, if there is one. The runtime needs it until the cluster's last sandbox is gone.
pub fn remove(directory: &Directory) -> Result<()> {
    let Some(record) = read_record(directory)? else { return Ok(()) };
    for file in [record.file, record_path(directory)] {
        match std::fs::remove_file(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.with_context(|| format!("removing {}", file.display()))?,
        }
    }
    Ok(())
}

fn record_path(directory: &Directory) -> PathBuf {
    directory.state().join("runtime-cni.json")
}

fn read_record(directory: &Directory) -> Result<Option<Record>> {
    let path = record_path(directory);
    let read = || -> Result<Record> {
        let record: Record = serde_json::from_slice(&std::fs::read(&path)?)?;
        ensure!(
            record.version == RECORD_VERSION,
            "it has version {}, which is not supported",
            record.version
        );
        Ok(record)
    };
    path.exists().then(read).transpose().with_context(|| format!("reading {}", path.display()))
}

/// The network configurations in a directory, in the order in which a runtime takes them.
pub fn configurations(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(|path| is_configuration(path) && !path.is_dir()).collect();
    files.stable_sort();
    files
}

fn update_copy(source: &Path, copy: &Path) -> Option<Problem> {
    let (may_copy, conflict) = plan(copy, &configurations(copy.parent()?));
    // There is none until the Node has its pod CIDR.
    let expected = configurations(source).first().and_then(|file| std::fs::read(file).ok());
    let outdated =
        expected.filter(|expected| may_copy && std::fs::read(copy).ok().as_ref() != Some(expected));
    match outdated.map(|expected| write_file(copy, &expected, 0o644)) {
        Some(Err(error)) => Some(Problem::blocking(
            CONFIGURATION,
            format!("{error:#}"),
            "make the runtime's CNI directory writable",
        )),
        _ => conflict,
    }
}

/// Whether `copy` may be written beside the files that are `present`, and what the user has to know.
fn plan(copy: &Path, present: &[PathBuf]) -> (bool, Option<Problem>) {
    let others = || present.iter().filter(|file| *file != copy);
    let is_of_cluster =
        |file: &&PathBuf| file.file_name().is_some_and(|it| it.to_string_lossy().starts_with(PREFIX));
    // The first cluster stays as it is, and the second one waits.
    if let Some(other) = others().find(is_of_cluster).filter(|_| !present.iter().any(|file| file == copy)) {
        let message = format!(
            "another cluster uses this runtime, and a runtime has one pod network: {}",
            other.display()
        );
        let remedy = "run `corten down` for that cluster, or remove the file if the cluster is gone";
        return (false, Some(Problem::error(CONFIGURATION, message, remedy)));
    }
    let problem = others().next().map(|other| {
        let remedy =
            format!("move {} out of its directory, unless another program needs it", other.display());
        let (ours, theirs) = (copy.display(), other.display());
        if other.as_path() < copy {
            let message =
                format!("the runtime gives pods the network of {theirs}, which sorts before {ours}");
            Problem::error(CONFIGURATION, message, remedy)
        } else {
            let message =
                format!("until `corten down`, the runtime uses {ours} in place of {theirs} for all its pods");
            Problem::warning(CONFIGURATION, message, remedy)
        }
    });
    (true, problem)
}

fn missing_plugins(bin_dirs: &[PathBuf]) -> Option<Problem> {
    let first = bin_dirs.first()?.display();
    let is_missing = |plugin: &&str| !bin_dirs.iter().any(|folder| folder.join(plugin).is_file());
    let missing: Vec<&str> = preflight::CNI_PLUGINS.iter().copied().filter(is_missing).collect();
    if missing.is_empty() {
        return None;
    }
    let remedy = match preflight::cni_directory() {
        Some(found) => {
            let files: Vec<String> =
                missing.iter().map(|plugin| found.join(plugin).display().to_string()).collect();
            format!("mkdir -p {first} && ln -s {} {first}", files.join(" "))
        }
        None => format!("install the CNI reference plugins into {first}"),
    };
    Some(Problem::blocking(
        PLUGINS,
        format!("{first} lacks {}, so pods get no network", missing.join(", ")),
        remedy,
    ))
}

#[cfg(test)]
mod tests {
    use settings::problems::Severity;

    use super::*;

    #[test]
    fn the_runtime_says_where_it_looks() {
        for (configuration, conf_dir, bin_dirs) in [
            (tree::json!({"cni": {"binDir": "/b", "confDir": "/c"}}), "/c", vec!["/b"]),
            (
                tree::json!({"cni": {"binDir": "", "binDirs": ["/a", "/b"], "confDir": "/c"}}),
                "/c",
                vec!["/a", "/b"],
            ),
            (tree::Value::Null, DEFAULT_CONF_DIR, vec![]),
        ] {
            let bin_dirs = bin_dirs.into_iter().map(PathBuf::from).collect();
            assert_eq!(
                CniDirectories::of(&configuration),
                CniDirectories { conf_dir: conf_dir.into(), bin_dirs }
            );
        }
    }

    #[test]
    fn no_other_network_is_overridden_in_silence() {
        let ours = "10-corten-b.conflist";
        let table: [(&[&str], bool, Option<Severity>); 5] = [
            (&[], true, None),
            (&[ours], true, None),
            (&["05-cilium.conflist", ours], true, Some(Severity::Error)),
            (&["10-flannel.conflist"], true, Some(Severity::Warning)),
            (&["10-corten-c.conflist"], false, Some(Severity::Error)),
        ];
        for (present, may_copy, severity) in table {
            let present: Vec<PathBuf> = present.iter().map(PathBuf::from).collect();
            let (allowed, problem) = plan(Path::new(ours), &present);
            assert_eq!((allowed, problem.map(|it| it.severity)), (may_copy, severity), "{present:?}");
        }
    }

    #[test]
    fn a_record_of_version_1_is_read() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        std::fs::create_dir(directory.state()).unwrap();
        std::fs::write(record_path(&directory), r#"{"version":1,"file":"/c/10-corten-a.conflist"}"#).unwrap();
        let expect = Record { version: 1, file: "/c/10-corten-a.conflist".into() };
        assert_eq!(read_record(&directory).unwrap(), Some(expect));
    }
}
