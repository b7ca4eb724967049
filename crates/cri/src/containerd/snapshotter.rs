//! Snapshotter detection: which one works on a file system, and which one holds a containerd's images.

use std::fs;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::MsFlags;

use super::Config;
use super::config::value_at;
use super::drop_in::SNAPSHOTTER;

/// This prefix and a snapshotter's name form its plugin ID and its directory below containerd's root.
pub(super) const PLUGIN_PREFIX: &str = "io.containerd.snapshotter.v1.";

/// The snapshotters that are built into some version of containerd.
pub const BUILT_IN: [&str; 8] =
    ["overlayfs", "native", "btrfs", "zfs", "devmapper", "blockfile", "erofs", "aufs"];

fn directory(config: &Config, name: &str) -> PathBuf {
    config.root.join(format!("{PLUGIN_PREFIX}{name}"))
}

/// The snapshotter that holds the images: the one used at the last start, unless it has stored nothing.
pub fn in_use(config: &Config) -> Option<String> {
    let file: Option<toml::Table> = fs::read_to_string(config.path()).ok().and_then(|text| text.parse().ok());
    let last = file.as_ref().and_then(|file| value_at(file, &SNAPSHOTTER)?.as_str());
    let has_snapshots = |name: &&str| match fs::read_dir(directory(config, name).join("snapshots")) {
        Ok(mut snapshots) => snapshots.next().is_some(),
        // zfs and devmapper store their snapshots elsewhere.
        Err(_) => directory(config, name).join("metadata.db").exists(),
    };
    last.into_iter().chain(["overlayfs", "native"]).find(has_snapshots).map(str::to_owned)
}

/// Tries to mount an overlay where the overlayfs snapshotter would, and returns the kernel's error. Also
/// returns `None` if the test is inconclusive: without root, or on a full or read-only disk.
pub fn overlay_failure(config: &Config) -> Option<String> {
    let place = directory(config, "overlayfs");
    let existing = place.ancestors().find(|path| path.is_dir()).filter(|_| linux::is_root())?;
    let scratch = existing.join(format!(".corten-overlay-probe-{}", nix::unistd::gettid()));
    let failure = try_overlay(&scratch);
    if let Err(error) = fs::remove_dir_all(&scratch)
        && scratch.exists()
    {
        tracing::warn!("removing {}: {error}", scratch.display());
    }
    failure.map(|errno| format!("an overlay cannot be mounted in {}: {}", existing.display(), errno.desc()))
}

fn try_overlay(scratch: &Path) -> Option<Errno> {
    let [lower, upper, work, merged] = ["lower", "upper", "work", "merged"].map(|name| scratch.join(name));
    [&lower, &upper, &work, &merged].into_iter().try_for_each(fs::create_dir_all).ok()?;
    let options =
        format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    let mount = |options: &str| linux::mount::mount("overlay", &merged, "overlay", MsFlags::empty(), options);
    // Without `volatile` (Linux 5.10 and later), unmounting waits for all dirty data of the file system.
    match mount(&format!("{options},volatile")).or_else(|_| mount(&options)) {
        Ok(()) => {
            let _ = linux::mount::unmount_lazily(&merged);
            None
        }
        Err(error) => {
            error.errno().map(Errno::from_raw).filter(|errno| !matches!(errno, Errno::ENOSPC | Errno::EDQUOT))
        }
    }
}

/// The snapshotter that owns the directory which the CRI reports as its image file system.
pub(super) fn of_image_filesystem(mountpoint: &str) -> Option<&str> {
    mountpoint.rsplit('/').next()?.strip_prefix(PLUGIN_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshotter_in_use_has_snapshots() {
        let temporary = tempfile::tempdir().unwrap();
        let config = Config { snapshotter: "native".into(), ..Config::below(temporary.path()) };
        fs::write(config.path(), config.toml()).unwrap();
        fs::create_dir_all(directory(&config, "native").join("snapshots")).unwrap();
        assert_eq!(in_use(&config), None);
        for name in ["overlayfs", "native"] {
            fs::create_dir_all(directory(&config, name).join("snapshots/1")).unwrap();
            assert_eq!(in_use(&config).as_deref(), Some(name));
        }
    }
}
