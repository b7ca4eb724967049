//! Migrates the files of a data directory, once: when its settings are first saved in the present format.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use crate::{Directory, stored};

/// Migrates the files beside `cluster.json`, whose text is `earlier`. It can be repeated after a crash.
pub(super) fn migrate_files(directory: &Directory, format: u64, earlier: &[u8]) -> Result<()> {
    // The way back to the release that wrote it. A full disk must not keep the cluster from starting.
    let copy = directory.state().join(format!("cluster.format-{format}.json"));
    if let Err(error) = pki::file::write_file(&copy, earlier, 0o644) {
        tracing::warn!("keeping a copy of the earlier settings: {error:#}");
    }
    // A worker of 0.2.0 kept its DNS records there. They are a cache, so one that stays does no harm.
    let _ = std::fs::remove_file(directory.root.join("dns.json"));
    // Damaged settings that are being replaced name no mirrors.
    let mirrors = stored::parse(earlier).map(|settings| settings.registry_mirrors);
    remove_unmarked_mirror_files(directory, &mirrors.unwrap_or_default())
}

/// 0.1.0 wrote `hosts.toml` without the header that marks a generated file, so it would pass for the user's. It is
/// recognised by its exact text, and one that the user has changed stays. The start writes the present form.
fn remove_unmarked_mirror_files(directory: &Directory, mirrors: &[String]) -> Result<()> {
    let mut texts: BTreeMap<&str, String> = BTreeMap::new();
    for (registry, endpoint) in mirrors.iter().filter_map(|flag| flag.split_once('=')) {
        let text = texts.entry(registry).or_insert_with(|| match registry {
            "_default" => String::new(),
            "docker.io" => "server = \"https://registry-1.docker.io\"\n".to_owned(),
            other => format!("server = \"https://{other}\"\n"),
        });
        text.push_str(&format!("\n[host.{endpoint:?}]\n  capabilities = [\"pull\", \"resolve\"]\n"));
    }
    for (registry, generated) in texts {
        let folder = directory.root.join("containerd/certs.d").join(registry);
        let file = folder.join("hosts.toml");
        if std::fs::read_to_string(&file).is_ok_and(|text| text == generated) {
            std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
            // containerd does not look at `_default` for a registry that has a directory. Other files keep it.
            let _ = std::fs::remove_dir(folder);
        }
    }
    Ok(())
}
