//! Unpacks a new program beside the installed one, and later installs it in the way in which that one was installed.
//!
//! The trial always runs the archive's program, so going back needs no package of the earlier version.

use std::fs::File;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use client::Client;
use linux::file::{Draft, rename_durably};
use linux::program::command;
use linux::run_blocking;
use settings::Directory;
use settings::data_dir::trial::ProgramTrial;

use super::model::Upgrade;
use super::packages;
use super::preview::{Preview, run};
use super::release::{CHECKSUMS, Format, INSTALLER, Release, sha256};

/// Keeps `install.sh` and the packages' scripts from restarting the service, whose own process runs them.
const NO_RESTART: &str = "CORTEN_NO_RESTART";
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(3600);

/// How a program was installed. `None` for a file that was only copied into place.
async fn format_of(program: &Path) -> Option<Format> {
    if program == Path::new("/usr/bin/corten") {
        for (format, tool, query) in [(Format::Deb, "dpkg-query", "--search"), (Format::Rpm, "rpm", "-qf")] {
            let owner = run(command(tool).arg(query).arg(program), QUERY_TIMEOUT).await;
            if owner.is_ok_and(|owner| owner.starts_with("corten")) {
                return Some(format);
            }
        }
    }
    prefix_of(program).filter(|prefix| prefix.join("lib/corten/bin").is_dir()).map(|_| Format::Archive)
}

fn prefix_of(program: &Path) -> Option<&Path> {
    program.ancestors().nth(2).filter(|_| program.ends_with("bin/corten"))
}

/// The path from which this process was started, also if another file is there now.
fn installed_path() -> Result<PathBuf> {
    let path = std::env::current_exe().context("finding this program")?;
    Ok(path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map_or(path.clone(), PathBuf::from))
}

/// Beside the installed program, since the data directory may be mounted `noexec`.
fn trial_folder(directory: &Directory, installed: &Path) -> PathBuf {
    installed.with_file_name(format!(".corten-upgrade-{}", directory.id()))
}

pub fn remove_trial_program(directory: &Directory) {
    // There may be none.
    let _ = installed_path().map(|installed| std::fs::remove_dir_all(trial_folder(directory, &installed)));
}

/// Verifies, downloads and unpacks this machine's files. Returns `None` if it runs that very program already.
pub async fn prepare(
    directory: &Directory,
    arguments: &[String],
    client: &Client,
    rollout: &str,
    upgrade: &Upgrade,
) -> Result<Option<ProgramTrial>> {
    let running = env!("CARGO_PKG_VERSION");
    // From the configuration as it is now, so that adding a key takes no restart.
    let keys = Preview::of(&process::environment::own_program(), arguments, None).await?.upgrade_keys;
    let release = Release::verify(&upgrade.checksums, &upgrade.signature, &keys, running)?;

    let (installed_path, machine) = (installed_path()?, std::env::consts::ARCH);
    let archive = release.package(Format::Archive, machine);
    let mut files = vec![archive.clone()];
    if let Some(format) = format_of(&installed_path).await {
        files.extend([release.package(format, machine), INSTALLER.to_owned()]);
        files.dedup();
    }
    let folder = packages::own_folder(directory, rollout);
    std::fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
    pki::file::write_file(&folder.join(CHECKSUMS), upgrade.checksums.as_bytes(), 0o600)?;
    for file in &files {
        packages::download(directory, client, rollout, upgrade, file).await?;
    }

    let (path, version) =
        (trial_folder(directory, &installed_path).join("corten"), release.version.to_string());
    let program = path.clone();
    let is_running = run_blocking(move || {
        files.iter().try_for_each(|file| release.check_file(&folder, file))?;
        unpack(&folder.join(archive), &program)
            .with_context(|| format!("unpacking {}", program.display()))?;
        let own = Path::new("/proc/self/exe");
        anyhow::Ok(program.metadata()?.len() == own.metadata()?.len() && sha256(&program)? == sha256(own)?)
    });
    if is_running.await? {
        return Ok(None);
    }
    let own = Preview::of(&path, arguments, None).await.context("the new program would not start")?.version;
    ensure!(own == version, "the archive of {version} has a program of version {own}");
    Ok(Some(ProgramTrial { path, version, installed_path, installed_version: running.to_owned() }))
}

fn unpack(archive: &Path, program: &Path) -> Result<()> {
    program.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(File::open(archive)?));
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() && entry.path()?.iter().skip(1).eq(["bin", "corten"]) {
            let draft = Draft::create(&program.with_extension("new"), 0o755)?;
            // Whatever the umask is: it may become the installed program.
            draft.file().set_permissions(std::fs::Permissions::from_mode(0o755))?;
            std::io::copy(&mut entry, &mut draft.file())?;
            return Ok(draft.commit(program)?);
        }
    }
    bail!("the archive has no bin/corten")
}

/// Makes the program on trial the installed one. It can be repeated.
pub async fn install(directory: &Directory, rollout: &str, program: &ProgramTrial) -> Result<()> {
    let (installed, folder) = (&program.installed_path, packages::own_folder(directory, rollout));
    let mut installer = command("sh");
    // The script and the checksums were verified with this machine's own keys, and the folder has no signature.
    installer.arg(folder.join(INSTALLER)).arg("--unsigned").env(NO_RESTART, "1");
    match (format_of(installed).await, prefix_of(installed)) {
        (Some(Format::Deb), _) => installer.arg("--format=deb"),
        (Some(Format::Rpm), _) => installer.arg("--format=rpm"),
        (Some(Format::Archive), Some(prefix)) => installer.arg("--prefix").arg(prefix),
        _ => {
            let link = installed.with_added_extension("new");
            // There may be none.
            let _ = std::fs::remove_file(&link);
            let replaced =
                std::fs::hard_link(&program.path, &link).and_then(|()| rename_durably(&link, installed));
            // A rename between two links to one file leaves both.
            let _ = std::fs::remove_file(&link);
            return replaced.with_context(|| format!("replacing {}", installed.display()));
        }
    };
    run(installer.arg(folder), INSTALL_TIMEOUT).await.context("installing the package")?;
    // The next start may write new formats, which the earlier program must not meet after a power cut.
    let paths = [installed.clone(), installed.with_file_name(".")];
    run_blocking(move || paths.iter().try_for_each(|path| File::open(path)?.sync_all())).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_does_not_fit_on_the_disk_is_not_unpacked() {
        if !prerequisites::has_root() {
            return;
        }
        let temporary = tempfile::tempdir().unwrap();
        let (archive, disk) = (temporary.path().join("corten.tar.gz"), temporary.path().join("disk"));
        let content = vec![1; 100 << 10];
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        let compressed = flate2::write::GzEncoder::new(File::create(&archive).unwrap(), Default::default());
        let mut builder = tar::Builder::new(compressed);
        builder.append_data(&mut header, "corten-2/bin/corten", &content[..]).unwrap();
        builder.into_inner().unwrap().finish().unwrap();
        std::fs::create_dir(&disk).unwrap();

        for (capacity, expected) in [(64 << 10, None), (128 << 10, Some(content))] {
            linux::mount::tmpfs(&disk, Some(capacity), 0o700).unwrap();
            let is_unpacked = unpack(&archive, &disk.join("corten")).is_ok();
            let program = std::fs::read(disk.join("corten")).ok();
            linux::mount::unmount_lazily(&disk).unwrap();
            assert_eq!(is_unpacked, expected.is_some());
            assert!(program == expected, "{:?} bytes", program.map(|bytes| bytes.len()));
        }
    }

    #[tokio::test]
    async fn a_program_from_the_archive_is_installed_by_the_script_and_a_bare_one_is_replaced() {
        let temporary = tempfile::tempdir().unwrap();
        let (top, directory) = (temporary.path(), Directory::new(temporary.path()).unwrap());
        let installed_path = top.join("the prefix/bin/corten");
        let path = trial_folder(&directory, &installed_path).join("corten");
        let script = packages::own_folder(&directory, "1f").join(INSTALLER);
        for (file, text) in [
            (&installed_path, "old"),
            (&path, "new"),
            (&script, r#"printf %s "$CORTEN_NO_RESTART $1 $2 ${4##*/}" > "$3/bin/corten""#),
        ] {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        let program =
            ProgramTrial { path, version: "2".into(), installed_path, installed_version: "1".into() };
        let after_installation = async || {
            install(&directory, "1f", &program)
                .await
                .map(|()| std::fs::read_to_string(&program.installed_path).unwrap())
        };
        for _ in 0..2 {
            assert_eq!(after_installation().await.unwrap(), "new");
            assert_eq!(top.join("the prefix/bin").read_dir().unwrap().count(), 2);
        }
        std::fs::create_dir_all(top.join("the prefix/lib/corten/bin")).unwrap();
        assert_eq!(after_installation().await.unwrap(), "1 --unsigned --prefix own");
        std::fs::write(&script, "echo locked >&2; exit 1").unwrap();
        assert_eq!(
            format!("{:#}", after_installation().await.unwrap_err()),
            "installing the package: locked"
        );
    }
}
