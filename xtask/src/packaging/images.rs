//! The archive of component images, under the names that upstream's kubeadm and Corten's ask for by default.

use std::path::Path;

use anyhow::{Context, Result};
use oci::Image;
use oci::components::{self, ETCD_TAG, LOCAL_REPOSITORY, PAUSE_IMAGES, UPSTREAM_REPOSITORY};

use super::debian::{self, Debian, Package};
use super::reproducible::tool;
use super::selection::Selection;
use super::{Compression, Program, layout};
use crate::run::{output, run};

/// What containerd 1.6 and 1.7 ask for by default.
const OLDER_PAUSE_IMAGES: [&str; 2] = ["registry.k8s.io/pause:3.6", "registry.k8s.io/pause:3.8"];

/// For tests: with the Debian packages that are at hand, and quickly.
pub fn write(program: &Program, directory: &Path) -> Result<()> {
    let debian = Debian::cached(program.machine, "release", debian::RELEASED)?;
    write_from(program, &debian, Compression::Quick, directory).map(drop)
}

/// Returns the packages that the images have files of.
pub(super) fn write_from<'a>(
    program: &Program,
    debian: &'a Debian,
    compression: Compression,
    directory: &Path,
) -> Result<Vec<&'a Package>> {
    let result = output(&mut program.command(&["kubelet", "--version"]))?;
    let version = result.split([' ', '+']).nth(1).context("`corten kubelet --version` names no version")?;
    let mut names =
        [UPSTREAM_REPOSITORY, LOCAL_REPOSITORY].map(|it| components::names(it, version, ETCD_TAG)).concat();
    names.extend(components::ADD_ONS.map(components::add_on));
    let (image, files) = components(program, debian, &names)?;
    let packages = files.packages();
    let mut images = vec![files.add_to(image)?];
    for name in PAUSE_IMAGES.into_iter().chain(OLDER_PAUSE_IMAGES) {
        let pause = oci::pause::image_of(name, oci::pause::program_for(program.machine)?);
        images.push(pause.architecture(program.architecture));
    }
    let file = directory.join(program.file_name("corten-images", ".tar"));
    layout::write(&file, oci::archive::bundle(&images))?;
    compress(&file, compression).map(|()| packages)
}

/// The image that `oci::components::image` builds on a node, and the files that it still needs.
pub(super) fn components<'a>(
    program: &Program,
    debian: &'a Debian,
    names: &[String],
) -> Result<(Image, Selection<'a>)> {
    let mut files = debian.select();
    files.own_program(&program.path, components::CORTEN)?;
    files.program("/usr/sbin/nft", components::NFT)?;
    files.program("/usr/sbin/iptables-nft", components::IPTABLES)?;
    let extensions = format!("/usr{}/xtables", debian.library_directory());
    for path in debian.list(&extensions).iter().map(|name| format!("{extensions}/{name}")) {
        files.program(&path, &path)?;
    }
    let mut image = components::with_iptables_links(components::without_programs(names));
    for (name, text) in crate::licences::packaged()? {
        image = image.file(&format!("/usr/share/doc/corten/{name}"), text, 0o644);
    }
    Ok((image, files))
}

pub(super) fn compress(file: &Path, compression: Compression) -> Result<()> {
    run(tool("gzip", &["-nf", compression.gzip_level(), "--"]).arg(file))
}
