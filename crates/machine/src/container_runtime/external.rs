//! The settings that do not apply to the runtime of `--container-runtime-endpoint`.

use anyhow::{Result, bail};
use settings::options::NodeOptions;
use settings::problems::Problem;
use settings::{Directory, Settings};

use super::config::{drop_in_files, given};
use super::registries;

pub fn refuse_containerd_flags(node: &NodeOptions) -> Result<()> {
    for (flag, is_given) in [
        ("--snapshotter", given(&node.snapshotter).is_some()),
        ("--runtime", node.runtime.is_some()),
        ("--runtime-handler", node.runtime_handler.iter().any(|flag| !flag.is_empty())),
        ("--default-runtime", given(&node.default_runtime).is_some()),
        ("--pause-image", given(&node.pause_image).is_some()),
        ("--private-registry", node.private_registry.as_ref().is_some_and(|it| !it.as_os_str().is_empty())),
    ] {
        if is_given {
            bail!(
                "{flag} configures Corten's own runtime, and cannot be used with --container-runtime-endpoint; \
                 set it in that runtime's configuration (--reset {} forgets it)",
                flag.trim_start_matches('-')
            );
        }
    }
    Ok(())
}

/// Warns about settings that have no effect with an external runtime. They are not errors, since earlier
/// versions accepted them or they apply by default.
pub fn unused_settings(directory: &Directory, settings: &Settings) -> Option<Problem> {
    let files = registries::file(directory, &settings.node)
        .unwrap_or_default()
        .into_iter()
        .chain(drop_in_files(directory).unwrap_or_default());
    let mut unused: Vec<String> = files.map(|file| file.display().to_string()).collect();
    unused.extend((!settings.registry_mirrors.is_empty()).then(|| "--registry-mirror".to_owned()));
    (!unused.is_empty()).then(|| {
        Problem::warning(
            "containerd configuration",
            format!("not used with --container-runtime-endpoint: {}", unused.join(", ")),
            "move these settings into that runtime's configuration",
        )
    })
}
