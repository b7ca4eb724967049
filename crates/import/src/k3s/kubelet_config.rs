//! k3s's kubelet reads a folder of drop-ins, into which k3s also copies those of `config` and `config-dir`. Corten's
//! reads one file.

use std::path::Path;

use anyhow::{Context, Result};
use apimachinery::codec::yaml;
use ordered::StableSort;
use settings::data_dir::kept::entries;

use crate::draft::Draft;
use crate::files::MAX_DEPTH;

/// Merges all but k3s's defaults, in upstream's order.
pub fn merge_drop_ins(folder: &Path, draft: &mut Draft) -> Result<()> {
    let (mut left, mut files) = (entries(folder)?, Vec::new());
    while let Some(path) = left.pop() {
        if path.is_dir() && path.strip_prefix(folder)?.iter().count() < MAX_DEPTH {
            left.extend(entries(&path)?);
        } else if path.extension().is_some_and(|it| it == "conf") && !path.ends_with("00-k3s-defaults.conf") {
            files.push(path);
        }
    }
    files.stable_sort();
    draft.config.take_argument("kubelet-arg", "config-dir");
    // The user's own file stays in use.
    let has_file = draft.config.argument("kubelet-arg", "config").is_some();
    if files.iter().all(|path| has_file && path.ends_with("10-cli-config.conf")) {
        return Ok(());
    }
    let mut merged = tree::json!({});
    for file in &files {
        let reading = || format!("reading {}", file.display());
        let drop_in = yaml::parse_file(&process::text::read(file)?, 0).with_context(reading)?;
        if !drop_in.is_null() {
            merged = apimachinery::patch::merge::apply(merged, drop_in).with_context(reading)?;
        }
    }
    let (path, text) = (draft.config_dir.join("kubelet.yaml"), yaml::to_string(&merged));
    let text = draft.files.relocate(&text, false)?;
    draft.files.add(path.clone(), text, 0o600);
    draft.config.take_argument("kubelet-arg", "config");
    draft.config.add("kubelet-arg", format!("config={}", path.display()));
    draft.report.step(format!("merge the kubelet's drop-ins into {}", path.display()));
    draft.files.named.insert(path);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Content;

    #[test]
    fn the_users_drop_ins_become_one_file() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("kubelet.conf.d");
        let mut draft = Draft::new(settings::Directory::new(&root.path().join("d")).unwrap()).unwrap();
        let write =
            |name: &str, text: &str| Content::File(text.into(), 0o600).write(&folder.join(name)).unwrap();
        write("00-k3s-defaults.conf", "cgroupDriver: systemd");
        write("10-cli-config.conf", "maxPods: 1\nfeatureGates: {A: true}");
        draft.config.add("kubelet-arg", "config=/mine.yaml");
        merge_drop_ins(&folder, &mut draft).unwrap();
        assert_eq!(draft.config.argument("kubelet-arg", "config"), Some("/mine.yaml"));

        write("20-cli-config-dir/a.conf", "maxPods: 2");
        write("30-mine.conf", "\u{feff}maxPods: 3\r\nfeatureGates: {B: true}\r\n");
        write("40-mine.conf.bak", "maxPods: 4");
        draft.config.add("kubelet-arg", "config-dir=/mine");
        merge_drop_ins(&folder, &mut draft).unwrap();
        let path = draft.config_dir.join("kubelet.yaml");
        assert_eq!(
            Vec::from_iter(draft.config.values("kubelet-arg")),
            [format!("config={}", path.display())]
        );
        let expected = "featureGates:\n  A: true\n  B: true\nmaxPods: 3\n";
        assert_eq!(draft.files.list[&path], Content::File(expected.into(), 0o600));
    }
}
