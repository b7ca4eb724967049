//! Finishes the new configuration, and tries it as a start would.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use machine::resolve::up_flags::Flags;

use crate::draft::Draft;
use crate::files::Content;

pub const FILE: &str = "config.yaml";

/// Points the settings at copies of the files that they name, and adds `config.yaml` to the files.
pub fn add_config_file(draft: &mut Draft, source: &str) -> Result<()> {
    // Its folder stays when the log is rotated away.
    let log = draft.config.argument("kube-apiserver-arg", "audit-log-path").map(PathBuf::from);
    if log.is_some_and(|log| draft.files.is_doomed(&log)) {
        draft.config.take_argument("kube-apiserver-arg", "audit-log-path");
        let path = draft.directory.logs().join("audit.log");
        draft.config.add("kube-apiserver-arg", format!("audit-log-path={}", path.display()));
        draft.report.differs(format!("the audit log is {}", path.display()));
    }
    for item in draft.config.items.iter_mut().filter(|item| !item.is_left_out) {
        item.value = draft.files.relocate(&item.value, true)?;
    }
    // The file that has made it the default is replaced.
    if draft.directory.is_default()
        && draft.directory.root != Path::new(settings::config_file::DEFAULT_DATA_DIR)
    {
        draft.config.set("data-dir", draft.directory.root.to_string_lossy());
    }
    draft.files.add(draft.config_dir.join(FILE), draft.config.render(source), 0o600);
    Ok(())
}

/// The arguments of `corten up` that select the data directory and the configuration in `config_dir`.
pub fn arguments(draft: &Draft, config_dir: &Path) -> Vec<OsString> {
    if draft.directory.is_default() && config_dir == draft.config_dir {
        return Vec::new();
    }
    vec![
        "--data-dir".into(),
        draft.directory.root.clone().into(),
        "--config".into(),
        config_dir.join(FILE).into(),
    ]
}

/// Runs `check` on the flags of a temporary copy of the new configuration, with the user's drop-ins.
pub fn with_flags<T>(draft: &Draft, check: impl FnOnce(Flags) -> Result<T>) -> Result<T> {
    let temporary = tempfile::Builder::new().prefix("corten-import").tempdir()?;
    let (real, copy) = (&draft.config_dir, &temporary.path().join("config"));
    let in_copy = |path: &Path| path.strip_prefix(real).ok().map(|rest| copy.join(rest));
    for (path, content) in &draft.files.list {
        let Some(path) = in_copy(path) else { continue };
        match content {
            Content::File(bytes, mode) if let Ok(text) = str::from_utf8(bytes) => {
                let named =
                    draft.files.named.iter().filter_map(|path| Some((path.to_str()?, in_copy(path)?)));
                let text =
                    named.fold(text.to_owned(), |text, (from, to)| text.replace(from, &to.to_string_lossy()));
                Content::File(text.into_bytes(), *mode).write(&path)?;
            }
            _ => content.write(&path)?,
        }
    }
    let drop_ins = format!("{FILE}.d");
    Content::Link(real.join(&drop_ins)).write(&copy.join(drop_ins))?;
    let checked = Flags::parse(&arguments(draft, copy)).and_then(check);
    checked.map_err(|error| {
        anyhow!(format!("{error:#}").replace(&*copy.to_string_lossy(), &real.to_string_lossy()))
    })
}
