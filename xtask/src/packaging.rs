//! `cargo xtask package`: the `.deb`, the `.rpm`, the archives, the images, the SBOM and their checksums.
//!
//! [`layout`] puts the files into a directory, and [`formats`] packs it. The packages' metadata and scripts are in
//! `packaging/`.
//!
//! **Invariant.** The same commit, program and Debian packages give the same bytes ([`reproducible`]).

mod checksums;
pub mod debian;
mod formats;
pub mod images;
pub mod layout;
pub mod node_tools;
mod program;
pub mod reproducible;
mod sbom;
mod selection;
mod signing;
mod test_cluster_image;
#[cfg(test)]
pub mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};

pub use self::checksums::{CHECKSUMS, OFFLINE, seal};
pub use self::debian::Debian;
pub use self::formats::{Compression, write_deb};
pub use self::layout::COMPONENTS;
pub use self::program::Program;
#[cfg(test)]
pub use self::selection::loader;
pub use self::signing::SigningKey;
use crate::run::{command, remove_directory, step, target};
use crate::{budgets, cross, dist, packages};

const USAGE: &str = "cargo xtask package takes [--profile NAME] [--target TRIPLE], or --program FILE, or \
                     --checksums DIRECTORY; and --sign-key FILE";

pub fn run(args: &[String]) -> Result<()> {
    let [mut profile, mut triple, mut program, mut checksums, mut key] = [None; 5];
    for pair in args.chunks(2) {
        let (option, value) = match (pair[0].as_str(), pair.get(1)) {
            ("--profile", Some(value)) => (&mut profile, value),
            ("--target", Some(value)) => (&mut triple, value),
            ("--program", Some(value)) => (&mut program, value),
            ("--checksums", Some(value)) => (&mut checksums, value),
            ("--sign-key", Some(value)) => (&mut key, value),
            _ => bail!(USAGE),
        };
        ensure!(option.replace(value.as_str()).is_none(), USAGE);
    }
    ensure!([profile.or(triple), program, checksums].iter().flatten().count() <= 1, USAGE);
    // First, so that a wrong password wastes no build.
    let key = key.map(|file| SigningKey::read(Path::new(file))).transpose()?;
    if key.is_some() {
        packages::install(&[packages::MINISIGN])?;
    }
    let directory = match checksums {
        Some(directory) => PathBuf::from(directory),
        None => make(profile.unwrap_or("release"), triple, program)?,
    };
    seal(&directory, key.as_ref())?;
    print!("{}", std::fs::read_to_string(directory.join(CHECKSUMS))?);
    match key {
        Some(key) => println!("signed; machines need upgrade-key: {}", key.public()),
        None => println!("not signed; corten upgrade, and install.sh with a URL, need --sign-key FILE here"),
    }
    Ok(())
}

/// Returns the directory of the packages.
fn make(profile: &str, triple: Option<&str>, file: Option<&str>) -> Result<PathBuf> {
    step("packaging tools", || packages::install(&[packages::PACKAGING]))?;
    let path = match (file, triple) {
        (Some(file), _) => file.into(),
        (None, Some(_)) if profile == "dist" => {
            bail!("--profile dist trains the program here, so it takes no --target")
        }
        (None, triple) => build_for(triple, profile)?,
    };
    let program = Program::inspect(&path)?;
    let for_users = file.is_none() && ["release", "dist"].contains(&profile);
    if for_users {
        step("the program's budget", || budgets::check_program(&program))?;
    }
    let debian = step("Debian's packages for the images", || {
        Debian::download(program.machine, "release", debian::RELEASED).or_else(|error| {
            println!("    {error:#}\n    using those of the last build");
            Debian::cached(program.machine, "release", debian::RELEASED)
        })
    })?;
    let directory = target().join("packages");
    remove_directory(&directory)?;
    write_all(
        &program,
        &debian,
        if for_users { Compression::Small } else { Compression::Quick },
        &directory,
    )?;
    println!("{} has, for glibc {} or newer:", directory.display(), program.glibc);
    Ok(directory)
}

/// Builds `corten` with a cargo profile.
pub fn build(profile: &str) -> Result<PathBuf> {
    build_for(None, profile)
}

fn build_for(triple: Option<&str>, profile: &str) -> Result<PathBuf> {
    if profile == "dist" {
        dist::run(&[])?;
        return Ok(dist::program());
    }
    let directory = if profile == "dev" { "debug" } else { profile };
    let program = target().join(triple.unwrap_or_default()).join(directory).join("corten");
    let cargo = |verb: &str| -> Result<std::process::Command> {
        let mut cargo = match triple {
            Some(triple) => cross::cargo(triple, &[verb])?,
            None => command("cargo", &[verb, "--locked"]),
        };
        cargo.args(["--profile", profile, "-p", "corten"]);
        Ok(cargo)
    };
    step(&format!("build ({profile})"), || crate::function_order::build(cargo, profile, &program))?;
    Ok(program)
}

/// Adds all files of one architecture to a directory. [`seal`] comes next.
pub fn write_all(
    program: &Program,
    debian: &Debian,
    compression: Compression,
    directory: &Path,
) -> Result<()> {
    let in_archive = step(&format!("packages for {}", program.architecture), || {
        write_packages(program, compression, directory, |prefix| node_tools::write(debian, prefix))
    })?;
    let in_components =
        step("component images", || images::write_from(program, debian, compression, directory))?;
    let in_cluster = step("test cluster image", || {
        let (file, packages) = test_cluster_image::write(program, debian, directory)?;
        images::compress(&file, compression).map(|()| packages)
    })?;
    let archives = [("corten", in_archive), ("corten-images", in_components), ("corten-cluster", in_cluster)];
    let archives = archives.map(|(name, packages)| (program.file_name(name, ".tar.gz"), packages));
    step("SBOM", || sbom::write(program, &archives, directory))
}

/// The `.deb`, the `.rpm` and the archives. `add_tools` adds to the prefix in the program's archive.
fn write_packages<T>(
    program: &Program,
    compression: Compression,
    directory: &Path,
    add_tools: impl FnOnce(&Path) -> Result<T>,
) -> Result<T> {
    std::fs::create_dir_all(directory)?;
    write_deb(program, compression, directory)?;
    formats::write_rpm(program, compression, directory)?;
    let [corten, etcd] =
        ["corten", "corten-etcd"].map(|name| directory.join(program.file_name(name, ".tar")));
    reproducible::write_tar(&etcd, |top| layout::etcd(program, top))?;
    let tools = reproducible::write_tar(&corten, |top| {
        layout::corten(program, top, layout::ZSH)?;
        add_tools(top)
    })?;
    [corten, etcd].iter().try_for_each(|file| images::compress(file, compression)).map(|()| tools)
}

/// Adds `install.sh`, and `SHA256SUMS` for all that is in the directory, without a signature.
pub fn finish(directory: &Path) -> Result<()> {
    seal(directory, None)
}

impl Program {
    /// `NAME-VERSION-linux-ARCHITECTURE`, and the extension.
    pub fn file_name(&self, name: &str, extension: &str) -> String {
        format!("{name}-{}-linux-{}{extension}", self.version, self.architecture)
    }
}
