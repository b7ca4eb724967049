//! `cargo xtask release`: the signed packages of both architectures, and an apt and an rpm repository.
//!
//! The output is a directory for a web server. It has a directory for each version, and the repositories are written
//! anew from all of those.
//!
//! **Invariant.** The files of a version that is in the output never change.

pub mod build;
mod glibc;
mod openpgp;
mod repositories;
mod sources;
pub mod test_tools;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use self::openpgp::OpenPgpKey;
use crate::packaging::reproducible::{self, tool};
use crate::packaging::{
    self, CHECKSUMS, Compression, Debian, Program, SigningKey, debian, layout, node_tools,
};
use crate::run::{output, remove_directory, root, step, target};
use crate::{cross, packages};

const HELP: &str = "\
cargo xtask release --sign-key FILE --gpg-key ID [OPTION...]
cargo xtask release --unsigned [OPTION...]

  --sign-key FILE        the minisign key, for install.sh and corten upgrade
  --gpg-key ID           a key in your GnuPG keyring, for the apt and rpm repositories
  --unsigned             no signatures and no repositories: to compare with a published release
  --output DIR           default: target/releases. The versions that are there stay in the repositories
  --debian-packages DIR  put into the images the same Debian packages as the release in DIR, not today's
  --program FILE         pack this program instead of building; once for each architecture
  --quick                for a trial: compress quickly, and leave out Debian's source packages";

/// The archive of the `.deb` files from which the images were made.
const DEBIAN_PACKAGES: &str = "corten-debian-packages";
const STAGE: &str = ".release-";

#[derive(Default)]
struct Options {
    /// The minisign key's file and the OpenPGP key's ID.
    keys: Option<(PathBuf, String)>,
    output: Option<PathBuf>,
    debian_packages: Option<PathBuf>,
    programs: Vec<PathBuf>,
    is_quick: bool,
}

impl Options {
    fn parse(args: &[String]) -> Result<Options> {
        let (mut options, mut args) = (Options::default(), args.iter());
        let (mut minisign, mut openpgp, mut is_unsigned) = (None, None, false);
        while let Some(flag) = args.next() {
            let mut value = || args.next().with_context(|| format!("{flag} needs a value"));
            match flag.as_str() {
                "--sign-key" => minisign = Some(value()?.into()),
                "--gpg-key" => openpgp = Some(value()?.clone()),
                "--output" => options.output = Some(value()?.into()),
                "--debian-packages" => options.debian_packages = Some(value()?.into()),
                "--program" => options.programs.push(value()?.into()),
                "--unsigned" => is_unsigned = true,
                "--quick" => options.is_quick = true,
                _ => bail!("unknown option {flag}\n\n{HELP}"),
            }
        }
        options.keys = match (minisign, openpgp, is_unsigned) {
            (Some(minisign), Some(openpgp), false) => Some((minisign, openpgp)),
            (None, None, true) => None,
            _ => bail!("give both --sign-key and --gpg-key, or --unsigned\n\n{HELP}"),
        };
        Ok(options)
    }
}

struct Keys {
    minisign: SigningKey,
    openpgp: OpenPgpKey,
}

pub fn run(args: &[String]) -> Result<()> {
    if args.iter().any(|arg| arg == "--help") {
        println!("{HELP}");
        return Ok(());
    }
    let options = Options::parse(args)?;
    step("release tools", || {
        packages::install(&[packages::PACKAGING, packages::MINISIGN, packages::RELEASE])
    })?;
    // Before the builds, which take long.
    let read_keys = |(file, id): &(PathBuf, String)| {
        anyhow::Ok(Keys { minisign: SigningKey::read(file)?, openpgp: OpenPgpKey::find(id)? })
    };
    let keys = options.keys.as_ref().map(read_keys).transpose()?;
    let mut paths = options.programs.clone();
    if paths.is_empty() {
        build::require_committed(&root())?;
        for triple in [cross::X86_64, cross::ARM64] {
            let build = build::Build { package: "corten", profile: "release", triple };
            paths.push(step(&format!("build ({triple})"), || {
                build.run(&root(), &target().join("reproducible"))
            })?);
        }
    }
    let programs = paths.iter().map(|path| Program::inspect(path)).collect::<Result<Vec<_>>>()?;
    check_programs(&programs)?;
    let mut inputs = Vec::new();
    for program in programs {
        let debian = step(&format!("Debian's packages for {}", program.architecture), || {
            match &options.debian_packages {
                Some(release) => debian_packages_of(release, &program),
                None => Debian::download(program.machine, "release", debian::RELEASED),
            }
        })?;
        glibc::check(&debian.select().extract(node_tools::RUNC)?, "the runc of this distribution")?;
        inputs.push((program, debian));
    }
    let output = std::path::absolute(options.output.unwrap_or_else(|| target().join("releases")))?;
    let compression = if options.is_quick { Compression::Quick } else { Compression::Small };
    if keys.is_some() && !options.is_quick {
        let packages = inputs.iter().flat_map(|(_, debian)| &debian.packages);
        step("Debian's source packages", || sources::add(packages, &output.join(sources::DIRECTORY)))?;
    }
    let directory = write(&inputs, keys.as_ref(), compression, &output)?;
    print!("{}", std::fs::read_to_string(directory.join(CHECKSUMS))?);
    println!("the release is in {}", directory.display());
    if let Some(keys) = keys {
        println!("publish all of {}, and elsewhere the keys:", output.display());
        println!("  minisign {}\n  OpenPGP  {}", keys.minisign.public(), keys.openpgp.fingerprint);
    }
    Ok(())
}

fn check_programs(programs: &[Program]) -> Result<()> {
    for (index, program) in programs.iter().enumerate() {
        let version = &programs[0].version;
        ensure!(
            program.version == *version,
            "the programs have the versions {version} and {}",
            program.version
        );
        let is_repeated = programs[..index].iter().any(|other| other.machine == program.machine);
        ensure!(!is_repeated, "two programs are for {}", program.architecture);
        glibc::check(&program.path, &program.path.display().to_string())?;
    }
    Ok(())
}

fn debian_packages_of(release: &Path, program: &Program) -> Result<Debian> {
    let end = format!("-linux-{}.tar", program.architecture);
    let name =
        layout::names(release)?.into_iter().find(|it| it.starts_with(DEBIAN_PACKAGES) && it.ends_with(&end));
    let name =
        name.with_context(|| format!("{} has no {DEBIAN_PACKAGES}-VERSION{end}", release.display()))?;
    let scratch = tempfile::tempdir()?;
    let mut tar = tool("tar", &["--no-same-owner", "--strip-components=1", "-xf"]);
    output(tar.arg(release.join(name)).arg("-C").arg(scratch.path()))?;
    Debian::read(program.machine, scratch.path())
}

/// Adds a version to `top`, and returns its directory.
fn write(
    inputs: &[(Program, Debian)],
    keys: Option<&Keys>,
    compression: Compression,
    top: &Path,
) -> Result<PathBuf> {
    let version = &inputs.first().context("there is no program")?.0.version;
    ensure!(
        keys.is_some() || !top.join(repositories::APT).exists(),
        "{} has signed releases; give --unsigned another --output",
        top.display()
    );
    std::fs::create_dir_all(top).with_context(|| format!("creating {}", top.display()))?;
    // A run that was cut off has left its own.
    for name in layout::names(top)?.iter().filter(|name| name.starts_with(STAGE)) {
        remove_directory(&top.join(name))?;
    }
    let stage = tempfile::TempDir::with_prefix_in(STAGE, top)?;
    let (staged, directory) = (stage.path().join(version), top.join(version));
    for (program, debian) in inputs {
        packaging::write_all(program, debian, compression, &staged)?;
        reproducible::write_tar(&staged.join(program.file_name(DEBIAN_PACKAGES, ".tar")), |top| {
            debian
                .packages
                .iter()
                .try_for_each(|it| layout::write(&top.join(format!("{}.deb", it.name)), &it.deb))
        })?;
    }
    step("checksums and offline archives", || packaging::seal(&staged, keys.map(|keys| &keys.minisign)))?;
    output(tool("chmod", &["-R", "u=rwX,go=rX"]).arg(&staged))?;
    if directory.exists() {
        ensure!(
            std::fs::read(directory.join(CHECKSUMS)).ok() == Some(std::fs::read(staged.join(CHECKSUMS))?),
            "{} has other files of this version, which machines may have installed. Raise the version in Cargo.toml, \
             or delete that directory if it was never published",
            directory.display()
        );
    } else {
        std::fs::rename(&staged, &directory)?;
    }
    if let Some(keys) = keys {
        step("repositories", || repositories::write(top, keys, stage.path()))?;
    }
    Ok(directory)
}
