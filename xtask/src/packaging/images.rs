//! The archive of component images, under the names that upstream's kubeadm and Corten's ask for by default.

use std::path::Path;

use anyhow::{Context, Result};
use oci::components::{self, ETCD_TAG, LOCAL_REPOSITORY, PAUSE_IMAGES, UPSTREAM_REPOSITORY};

use super::{Program, layout};
use crate::run::{command, output, root, run};

/// What containerd 1.6 and 1.7 ask for by default.
const OLDER_PAUSE_IMAGES: [&str; 2] = ["registry.k8s.io/pause:3.6", "registry.k8s.io/pause:3.8"];

pub fn write(program: &Program, directory: &Path) -> Result<()> {
    let result = output(&mut program.command(&["kubelet", "--version"]))?;
    let version = result.split([' ', '+']).nth(1).context("`corten kubelet --version` names no version")?;
    let mut names =
        [UPSTREAM_REPOSITORY, LOCAL_REPOSITORY].map(|it| components::names(it, version, ETCD_TAG)).concat();
    names.extend(components::ADD_ONS.map(components::add_on));
    let nft = components::find_nft().context("kube-proxy's image needs nft: install nftables")?;
    let mut image = components::image(&program.path, &nft, &names)?;
    for name in ["LICENSE", "THIRD-PARTY.md"] {
        image = image.copy(&root().join(name), &format!("/usr/share/doc/corten/{name}"), 0o644)?;
    }
    let mut images = vec![image];
    for name in PAUSE_IMAGES.into_iter().chain(OLDER_PAUSE_IMAGES) {
        images.push(oci::pause(name)?);
    }
    let file =
        directory.join(format!("corten-images-{}-linux-{}.tar", program.version, program.architecture));
    layout::write(&file, oci::archive::bundle(&images))?;
    run(command("gzip", &["-n", "--"]).arg(file))
}
