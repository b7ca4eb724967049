//! Packs the files with `dpkg-deb` and `rpmbuild`.

use std::path::Path;

use anyhow::{Context, Result};

use super::reproducible::{normalize, tool};
use super::{Program, layout};
use crate::run::{output, root};

/// xz takes minutes for an unoptimized program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    Small,
    Quick,
}

impl Compression {
    pub(super) fn gzip_level(self) -> &'static str {
        if self == Compression::Small { "-6" } else { "-1" }
    }
}

pub fn write_deb(program: &Program, compression: Compression, directory: &Path) -> Result<()> {
    let stage = tempfile::tempdir()?;
    let (top, debian) = (stage.path().join("root"), stage.path().join("root/DEBIAN"));
    layout::corten(program, &top.join("usr"), layout::ZSH_ON_DEBIAN)?;
    layout::copy(&root().join("LICENSE"), &top.join("usr/share/doc/corten/copyright"))?;
    let found = output(tool("find", &["usr", "-type", "f"]).current_dir(&top))?;
    let mut files = Vec::from_iter(found.lines());
    files.sort_unstable();
    let sums = output(tool("md5sum", &files).current_dir(&top))?;
    // What `du` reports depends on the file system.
    let sizes = files.iter().map(|file| Ok(top.join(file).metadata()?.len().div_ceil(1024)));
    let control = template("control", program)?.replace("@KIB@", &sizes.sum::<Result<u64>>()?.to_string());
    layout::write(&debian.join("control"), control)?;
    layout::write(&debian.join("md5sums"), sums)?;
    copy_scripts(&debian)?;
    normalize(&top)?;
    let file = format!("corten_{}_{}.deb", program.version, program.architecture);
    let [method, level] = match compression {
        Compression::Small => ["-Zxz", "-z6"],
        Compression::Quick => ["-Zzstd", "-z1"],
    };
    let mut dpkg = tool("dpkg-deb", &["--root-owner-group", method, level, "--build"]);
    // Or the bytes could depend on the number of CPUs.
    dpkg.env("DPKG_DEB_THREADS_MAX", "1");
    output(dpkg.arg(top).arg(directory.join(file))).map(drop)
}

pub fn write_rpm(program: &Program, compression: Compression, directory: &Path) -> Result<()> {
    let stage = tempfile::tempdir()?;
    let (sources, spec) = (stage.path().join("SOURCES"), stage.path().join("corten.spec"));
    layout::corten(program, &sources.join("usr"), layout::ZSH)?;
    copy_scripts(&sources)?;
    normalize(&sources)?;
    layout::write(&spec, template("corten.spec", program)?)?;
    let mut rpmbuild = tool("rpmbuild", &["-bb", "--target", &format!("{}-linux", program.machine)]);
    let directory = std::path::absolute(directory)?;
    for (name, value) in
        [("_topdir", stage.path()), ("_dbpath", &stage.path().join("db")), ("_rpmdir", &directory)]
    {
        rpmbuild.arg("--define").arg(format!("{name} {}", value.display()));
    }
    for definition in [
        "_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm",
        "_buildhost reproducible",
        "use_source_date_epoch_as_buildtime 1",
        "clamp_mtime_to_source_date_epoch 1",
        match compression {
            Compression::Small => "_binary_payload w6.xzdio",
            Compression::Quick => "_binary_payload w1.zstdio",
        },
    ] {
        rpmbuild.args(["--define", definition]);
    }
    output(rpmbuild.arg(spec)).map(drop)
}

fn copy_scripts(directory: &Path) -> Result<()> {
    let copy = |name: &&str| layout::write_script(&directory.join(name), read(name)?);
    ["postinst", "prerm"].iter().try_for_each(copy)
}

fn read(name: &str) -> Result<String> {
    let path = root().join("packaging").join(name);
    std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
}

fn template(name: &str, program: &Program) -> Result<String> {
    Ok(read(name)?
        .replace("@VERSION@", &program.version)
        .replace("@ARCHITECTURE@", program.architecture)
        .replace("@GLIBC@", &program.glibc))
}
