//! The apt and the rpm repository, with the packages of every version in the output.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::Keys;
use super::openpgp::OpenPgpKey;
use crate::packaging::reproducible::{date, epoch, normalize, tool};
use crate::packaging::{CHECKSUMS, OFFLINE, layout};
use crate::run::{output, run};

pub const APT: &str = "apt";
const RPM: &str = "rpm";
const OPENPGP_KEY: &str = "corten.asc";
const MINISIGN_KEY: &str = "minisign.pub";
const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];

/// Writes them in `stage`, and then replaces those in `top`.
pub fn write(top: &Path, keys: &Keys, stage: &Path) -> Result<()> {
    let mut files = Vec::new();
    for name in layout::names(top)? {
        let directory = top.join(&name);
        if name.starts_with(|first: char| first.is_ascii_digit()) && directory.is_dir() {
            files.extend(verified_files(&directory, keys)?);
        }
    }
    let with_extension = |extension: &str| {
        Vec::from_iter(files.iter().filter(|it| it.extension() == Some(extension.as_ref())))
    };
    let new = stage.join("new");
    write_apt(&with_extension("deb"), &keys.openpgp, &new.join(APT))?;
    write_rpm(&with_extension("rpm"), &keys.openpgp, &new.join(RPM))?;
    layout::write(&new.join(OPENPGP_KEY), keys.openpgp.export()?)?;
    layout::write(
        &new.join(MINISIGN_KEY),
        format!("untrusted comment: Corten\n{}\n", keys.minisign.public()),
    )?;
    // Not the times: a web server would tell clients that an index is as they have it.
    run(tool("chmod", &["-R", "u=rwX,go=rX"]).arg(&new))?;
    for name in layout::names(&new)? {
        if top.join(&name).is_dir() {
            std::fs::rename(top.join(&name), stage.join(&name))?;
        }
        std::fs::rename(new.join(&name), top.join(&name))?;
    }
    Ok(())
}

/// The output may have come back from a web server, and what was changed there must not get a signature.
fn verified_files(directory: &Path, keys: &Keys) -> Result<Vec<PathBuf>> {
    let verify = || {
        keys.minisign.verify(&directory.join(CHECKSUMS))?;
        // The checksums cannot list these.
        for name in layout::names(directory)?.iter().filter(|it| it.starts_with(OFFLINE)) {
            keys.minisign.verify(&directory.join(name.trim_end_matches(".minisig")))?;
        }
        output(tool("sha256sum", &["--check", CHECKSUMS]).current_dir(directory))
    };
    let checked = verify().with_context(|| {
        format!(
            "{0} is not as this key has signed it, so the repositories stay as they are. Restore or remove it; after \
             a change of keys, verify it with the old key, and run cargo xtask package --checksums {0} --sign-key FILE",
            directory.display()
        )
    })?;
    Ok(checked.lines().filter_map(|line| Some(directory.join(line.strip_suffix(": OK")?))).collect())
}

fn write_apt(packages: &[&PathBuf], key: &OpenPgpKey, top: &Path) -> Result<()> {
    for package in packages {
        layout::copy(package, &top.join("pool/main").join(package.file_name().unwrap_or_default()))?;
    }
    let suite = top.join("dists/stable");
    let ftparchive = |args: &[&str]| {
        let weak_hashes = ["-o", "APT::FTPArchive::MD5=false", "-o", "APT::FTPArchive::SHA1=false"];
        output(tool("apt-ftparchive", &weak_hashes).args(args).current_dir(top))
    };
    for architecture in ARCHITECTURES {
        let index = ftparchive(&["--arch", architecture, "packages", "pool"])?;
        // They come in the file system's order.
        let mut stanzas = Vec::from_iter(index.split_inclusive("\n\n"));
        stanzas.sort_unstable();
        let file = suite.join(format!("main/binary-{architecture}/Packages"));
        layout::write(&file, stanzas.concat())?;
        run(tool("gzip", &["-9n", "--keep"]).arg(file))?;
    }
    let fields = [
        "Origin=Corten".to_owned(),
        "Label=Corten".to_owned(),
        "Suite=stable".to_owned(),
        "Codename=stable".to_owned(),
        "Components=main".to_owned(),
        format!("Architectures={}", ARCHITECTURES.join(" ")),
        format!("Date={}", date("--rfc-email")?),
    ];
    let options = fields.map(|field| format!("--option=APT::FTPArchive::Release::{field}"));
    let args = Vec::from_iter(options.iter().map(String::as_str).chain(["release", "dists/stable"]));
    let release = suite.join("Release");
    layout::write(&release, ftparchive(&args)?)?;
    key.sign("--clearsign", &release, &suite.join("InRelease"), epoch())?;
    key.sign("--detach-sign", &release, &suite.join("Release.gpg"), epoch())
}

/// An rpm has its signature inside, so these copies differ from the files that `SHA256SUMS` lists.
fn write_rpm(packages: &[&PathBuf], key: &OpenPgpKey, top: &Path) -> Result<()> {
    let database = tempfile::tempdir()?;
    for package in packages {
        let copy = top.join(package.file_name().unwrap_or_default());
        layout::copy(package, &copy)?;
        // With its own time, so that a later release leaves it as it is.
        let mut query = tool("rpm", &["--query", "--queryformat=%{BUILDTIME}", "--dbpath"]);
        key.sign_rpm(&copy, output(query.arg(database.path()).arg("--package").arg(&copy))?.parse()?)?;
    }
    // The index has the files' times.
    normalize(top)?;
    let flags = [
        "--quiet",
        "--no-database",
        "--workers=1",
        "--general-compress-type=gz",
        "--set-timestamp-to-revision",
    ];
    output(tool("createrepo_c", &flags).arg(format!("--revision={}", epoch())).arg(top))?;
    let index = top.join("repodata/repomd.xml");
    key.sign("--detach-sign", &index, &index.with_added_extension("asc"), epoch())
}
