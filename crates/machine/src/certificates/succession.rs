//! The steps by which a new key takes the place of an old one in `D/pki`: it is trusted, it signs, and the old one is
//! dropped. Each step can be repeated, and a crash within one leaves files with which the machine starts.

use std::path::Path;

use anyhow::{Context, Result};
use pki::bundle;
use pki::file::write_file;

/// The cross certificates of the cluster's CAs, newest first. They are sent to clients, and never trusted.
pub const CROSS_CERTIFICATES: &str = "ca-cross.crt";
/// The cluster's earlier CAs, by which its old snapshots and tokens are recognized. They are never trusted.
pub const RETIRED_CAS: &str = "ca-retired.pem";

/// A file that is missing is empty.
pub fn read_or_empty(file: &Path) -> Result<String> {
    match std::fs::read_to_string(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        read => read.with_context(|| format!("reading {}", file.display())),
    }
}

pub fn retired_cas(pki: &Path) -> String {
    read_or_empty(&pki.join(RETIRED_CAS)).unwrap_or_default()
}

fn update(file: &Path, change: impl FnOnce(&str) -> String) -> Result<()> {
    let before = read_or_empty(file)?;
    let (after, is_key) = (change(&before), file.extension().is_some_and(|suffix| suffix == "key"));
    if after == before {
        Ok(())
    } else {
        write_file(file, after.as_bytes(), if is_key { 0o600 } else { 0o644 })
    }
}

fn joined(first: &str, second: &str) -> String {
    if first.is_empty() { second.to_owned() } else { format!("{}\n{second}", first.trim_end()) }
}

fn append_ca(file: &Path, ca: &str) -> Result<()> {
    update(file, |all| if bundle::has_key_of(all, ca) { all.to_owned() } else { joined(all, ca) })
}

/// `name` is that of the CA's files, here and below.
pub fn trust_ca(pki: &Path, name: &str, certificate: &str) -> Result<()> {
    append_ca(&pki.join(name).with_extension("crt"), certificate)
}

/// After [`trust_ca`]. The next load of the CA moves its certificate to the front.
pub fn sign_with_ca(pki: &Path, name: &str, key: &str) -> Result<()> {
    update(&pki.join(name).with_extension("key"), |_| key.to_owned())
}

pub fn drop_other_cas(pki: &Path, name: &str, certificate: &str) -> Result<()> {
    let file = pki.join(name).with_extension("crt");
    let all = bundle::split(&read_or_empty(&file)?);
    let (kept, dropped): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|ca| bundle::has_key_of(ca, certificate));
    anyhow::ensure!(!kept.is_empty(), "{} lacks the new CA", file.display());
    if name == pki::layout::CA.name {
        dropped.iter().try_for_each(|ca| append_ca(&pki.join(RETIRED_CAS), ca))?;
    }
    update(&file, |_| kept.concat())
}

pub fn add_cross_certificate(pki: &Path, cross: &str) -> Result<()> {
    let add = |all: &str| if bundle::has_key_of(all, cross) { all.to_owned() } else { joined(cross, all) };
    update(&pki.join(CROSS_CERTIFICATES), add)
}

pub fn trust_token_key(pki: &Path, public: &str) -> Result<()> {
    update(&pki.join("sa.pub"), |all| if all.contains(public) { all.to_owned() } else { joined(all, public) })
}

pub fn sign_with_token_key(pki: &Path, private: &str) -> Result<()> {
    update(&pki.join("sa.key"), |_| private.to_owned())
}

pub fn drop_other_token_keys(pki: &Path, public: &str) -> Result<()> {
    update(&pki.join("sa.pub"), |_| public.to_owned())
}
