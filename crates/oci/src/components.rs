//! The image that kubeadm's static pods and add-ons run. All components are one program, so they share one
//! image under several names.

use std::path::{Path, PathBuf};

use crate::{Error, Image};

/// The repository of images that are only ever imported. No registry has this name.
pub const LOCAL_REPOSITORY: &str = "corten.local";
/// Where upstream's kubeadm looks by default, and the tag that it asks of etcd.
pub const UPSTREAM_REPOSITORY: &str = "registry.k8s.io";
pub const ETCD_TAG: &str = "3.7.0-0";
/// The pause images of containerd 2 and of kubeadm.
pub const PAUSE_IMAGES: [&str; 3] =
    ["registry.k8s.io/pause:3.10", "registry.k8s.io/pause:3.10.1", "registry.k8s.io/pause:3.10.2"];
/// The name of Corten's DNS server, which upstream does not have.
pub const DNS: &str = "cluster-dns";
/// The name of the built-in pod network as a pod.
pub const POD_NETWORK: &str = "pod-network";
/// What runs from the image on any node.
pub const ADD_ONS: [&str; 3] = ["kube-proxy", DNS, POD_NETWORK];

/// Where the image has its programs.
pub const CORTEN: &str = "/usr/local/bin/corten";
pub const NFT: &str = "/usr/sbin/nft";
pub const IPTABLES: &str = "/usr/sbin/iptables";

const KUBERNETES: [&str; 4] = ["kube-apiserver", "kube-controller-manager", "kube-proxy", "kube-scheduler"];

/// The image's names in a repository.
pub fn names(repository: &str, version: &str, etcd_tag: &str) -> Vec<String> {
    let dns = (repository == LOCAL_REPOSITORY).then_some(DNS);
    let versioned = KUBERNETES.into_iter().chain(dns).map(|name| format!("{repository}/{name}:{version}"));
    versioned.chain([format!("{repository}/etcd:{etcd_tag}")]).collect()
}

/// The image of an add-on. Its tag names no version, but whichever program the node has: nodes are upgraded one
/// by one, and cannot pull it.
pub fn add_on(name: &str) -> String {
    format!("{LOCAL_REPOSITORY}/{name}:node")
}

/// This machine's `nft`, which kube-proxy runs.
pub fn find_nft() -> Option<PathBuf> {
    ["/usr/sbin", "/sbin", "/usr/local/sbin", "/usr/bin"]
        .iter()
        .map(|directory| Path::new(directory).join("nft"))
        .find(|file| file.is_file())
}

/// An image with `corten`, a link for each component and etcd tool, `nft`, and the `iptables` that is beside it, if any.
///
/// # Errors
/// If a program or one of its libraries cannot be read.
pub fn image(corten: &Path, nft: &Path, names: &[String]) -> Result<Image, Error> {
    let image = without_programs(names).program(corten, CORTEN)?.program(nft, NFT)?;
    with_iptables(image, &nft.with_file_name("iptables"))
}

/// The image before [`CORTEN`], [`NFT`] and their libraries are added.
pub fn without_programs(names: &[String]) -> Image {
    let image = Image::with_names(names)
        // nft looks protocol names up.
        .file("/etc/protocols", *b"ip 0\nicmp 1\ntcp 6\nudp 17\nipv6-icmp 58\nsctp 132\n", 0o644)
        .directory("/tmp", 0o1777);
    let links = KUBERNETES.into_iter().chain(["etcd", "etcdctl", "etcdutl"]);
    links.fold(image, |image, name| image.symlink(&format!("/usr/local/bin/{name}"), "corten"))
}

/// Adds the other names of [`IPTABLES`].
pub fn with_iptables_links(image: Image) -> Image {
    let names = ["iptables-save", "iptables-restore", "ip6tables", "ip6tables-save", "ip6tables-restore"];
    names.iter().fold(image, |image, name| image.symlink(&format!("/usr/sbin/{name}"), "iptables"))
}

/// Adds the machine's variant of iptables, legacy or nft, with the extensions that it loads at run time.
fn with_iptables(mut image: Image, iptables: &Path) -> Result<Image, Error> {
    let multiarch = format!("/usr/lib/{}-linux-gnu/xtables", std::env::consts::ARCH);
    let directories = [&multiarch, "/usr/lib64/xtables", "/usr/lib/xtables"];
    let Some(extensions) = directories.iter().find_map(|directory| std::fs::read_dir(directory).ok()) else {
        return Ok(image);
    };
    if !iptables.is_file() {
        return Ok(image);
    }
    image = with_iptables_links(image.program(iptables, IPTABLES)?);
    for file in extensions.flatten().map(|entry| entry.path()).filter(|file| file.is_file()) {
        image = image.copy(&file, &file.to_string_lossy(), 0o644)?;
    }
    Ok(image)
}
