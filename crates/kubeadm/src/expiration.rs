//! `kubeadm certs check-expiration` and `renew`. A renewed certificate copies the old one's subject and
//! names, so neither needs the cluster to run.

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kubeconfig::render::sec1;
use ordered::StableSort;
use pki::issue::Subject;
use pki::plan::parse_certificate;
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::certificates::{AUTHORITIES, KUBECONFIGS, LEAVES, authority};
use crate::flags::Certs;
use crate::host::{Host, PKI_DIR, kubeconfig_path};

/// A certificate in a file of its own, or in a kubeconfig.
struct Entry {
    name: String,
    /// The kubeconfig, or the certificate's path without `.crt`.
    path: String,
    issuer: &'static str,
}

impl Entry {
    fn is_kubeconfig(&self) -> bool {
        self.name.ends_with(".conf")
    }

    fn file(&self) -> String {
        if self.is_kubeconfig() { self.path.clone() } else { format!("{}.crt", self.path) }
    }

    fn read(&self, host: &Host) -> Result<String> {
        let text = host.read(&self.file())?;
        if !self.is_kubeconfig() {
            return Ok(text);
        }
        let encoded = current_user(&mut parse(&text, &self.path)?)?["client-certificate-data"].take();
        let pem = encoded.as_str().and_then(|text| STANDARD.decode(text).ok());
        pem.and_then(|pem| String::from_utf8(pem).ok())
            .with_context(|| format!("{} has no certificate in it", self.path))
    }

    fn renew(&self, host: &Host) -> Result<()> {
        let (old, authority) = (self.read(host)?, authority(host, self.issuer)?);
        let subject =
            subject_of(&old).with_context(|| format!("{} has no valid certificate", self.file()))?;
        let pair = authority.sign(&subject, host.clock.now())?;
        if !self.is_kubeconfig() {
            host.write(&format!("{}.key", self.path), &pair.key, 0o600)?;
            return host.write(&self.file(), &pair.certificate, 0o644);
        }
        let mut kubeconfig = parse(&host.read(&self.path)?, &self.path)?;
        let user = current_user(&mut kubeconfig)?;
        user["client-certificate-data"] = STANDARD.encode(&pair.certificate).into();
        user["client-key-data"] = STANDARD.encode(sec1(&pair.key).unwrap_or(pair.key)).into();
        host.write(&self.path, &crate::yaml::to_string(&kubeconfig)?, 0o600)
    }
}

fn parse(text: &str, path: &str) -> Result<Value> {
    crate::yaml::from_str(text).with_context(|| format!("{path} is not valid YAML"))
}

fn current_user(kubeconfig: &mut Value) -> Result<&mut Value> {
    let mut contexts = kubeconfig["contexts"].as_array().into_iter().flatten();
    let context = contexts.find(|it| it["name"] == kubeconfig["current-context"]);
    let name = context.context("the kubeconfig has no current context")?["context"]["user"].clone();
    let user = kubeconfig["users"].as_array_mut().into_iter().flatten().find(|it| it["name"] == name);
    user.and_then(|it| it.get_mut("user"))
        .filter(|it| it.is_object())
        .context("the kubeconfig lacks its user")
}

fn subject_of(pem: &str) -> Option<Subject> {
    let info = parse_certificate(pem)?;
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&block.contents).ok()?;
    let (name, usage) = (certificate.subject(), certificate.extended_key_usage().ok()??.value);
    Some(Subject {
        common_name: name.iter_common_name().next()?.as_str().ok()?.to_owned(),
        organizations: name.iter_organization().filter_map(|it| Some(it.as_str().ok()?.to_owned())).collect(),
        names: info.names,
        addresses: info.addresses,
        server: usage.server_auth,
        client: usage.client_auth,
    })
}

fn in_pki(file: &str, issuer: &'static str) -> Entry {
    Entry { name: file.replace('/', "-"), path: format!("{PKI_DIR}/{file}"), issuer }
}

/// The renewable certificates that this machine has, by name.
fn entries(host: &Host) -> Vec<Entry> {
    let kubeconfigs =
        KUBECONFIGS.map(|name| Entry { name: name.to_owned(), path: kubeconfig_path(name), issuer: "ca" });
    let all = LEAVES.iter().map(|(file, issuer)| in_pki(file, issuer.name)).chain(kubeconfigs);
    let mut present: Vec<Entry> = all.filter(|entry| host.path(&entry.file()).exists()).collect();
    present.stable_sort_by(|a, b| a.name.cmp(&b.name));
    present
}

/// The static pod that uses a certificate. `None` for those of administrators.
fn user_of(name: &str) -> Option<&'static str> {
    match name {
        "admin.conf" | "super-admin.conf" => None,
        "controller-manager.conf" => Some("kube-controller-manager"),
        "scheduler.conf" => Some("kube-scheduler"),
        _ if name.starts_with("etcd-") => Some("etcd"),
        _ => Some("kube-apiserver"),
    }
}

/// Renews the certificates of administrators, and of the components that are about to restart. Any other component
/// would go on with its old certificate, which `check-expiration` would no longer show.
pub fn renew_for(host: &Host, restarting: &[&str]) -> Result<()> {
    entries(host)
        .iter()
        .filter(|entry| user_of(&entry.name).is_none_or(|component| restarting.contains(&component)))
        .try_for_each(|entry| entry.renew(host).with_context(|| format!("renewing {}", entry.name)))
}

/// The time that is left, in its largest unit.
pub fn time_left(seconds: i64) -> String {
    let units = [(365 * 86_400, 'y'), (86_400, 'd'), (3600, 'h'), (60, 'm'), (1, 's')];
    let unit = units.into_iter().find(|(length, _)| seconds >= *length);
    unit.map_or_else(|| "<invalid>".to_owned(), |(length, unit)| format!("{}{unit}", seconds / length))
}

fn row(host: &Host, entry: &Entry) -> Result<String> {
    let info = parse_certificate(&entry.read(host)?);
    let end = info.with_context(|| format!("{} has no valid certificate", entry.file()))?.not_after;
    let date = Timestamp::from_second(end)?.strftime("%b %d, %Y %H:%M UTC");
    let left = time_left(end - host.clock.now().as_second());
    Ok(format!("{:26} {date}   {left:15} {}", entry.name, entry.issuer.replace('/', "-"))
        .trim_end()
        .to_owned())
}

pub fn run(command: Certs, host: &Host) -> Result<()> {
    let entries = entries(host);
    ensure!(
        !entries.is_empty(),
        "{PKI_DIR} has no control plane's certificates: run this on a control plane, as root"
    );
    match command {
        Certs::CheckExpiration => {
            println!("{:26} {:24} {:15} CERTIFICATE AUTHORITY", "CERTIFICATE", "EXPIRES", "RESIDUAL TIME");
            for entry in &entries {
                println!("{}", row(host, entry)?);
            }
            println!("\n{:26} {:24} RESIDUAL TIME", "CERTIFICATE AUTHORITY", "EXPIRES");
            for ca in AUTHORITIES {
                println!("{}", row(host, &in_pki(ca.name, ""))?);
            }
        }
        Certs::Renew { name } => {
            if name != "all" && entries.iter().all(|entry| entry.name != name) {
                let names: Vec<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
                bail!("there is no certificate {name:?}: give all, or one of {}", names.join(", "));
            }
            for entry in entries.iter().filter(|entry| name == "all" || entry.name == name) {
                entry.renew(host).with_context(|| format!("renewing {}", entry.name))?;
                println!("renewed {}", entry.name);
            }
            println!(
                "Restart the control plane's pods on this machine, so that they use the new certificates."
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::{create_authorities, issue};

    #[test]
    fn renewal_keeps_subjects_and_names() {
        let ((_directory, host), (cluster, node)) =
            (crate::host::temporary(), crate::config::tests::sample());
        create_authorities(&host).unwrap();
        issue(&host, &cluster, &node).unwrap();
        let read = || entries(&host).iter().map(|entry| entry.read(&host).unwrap()).collect::<Vec<_>>();
        let before = read();
        assert_eq!(before.len(), 10);
        assert!(run(Certs::Renew { name: "ca".to_owned() }, &host).is_err());
        run(Certs::Renew { name: "all".to_owned() }, &host).unwrap();
        for (old, new) in before.iter().zip(read()) {
            assert_ne!(*old, new);
            assert_eq!(subject_of(old).unwrap(), subject_of(&new).unwrap());
        }
        host.client("admin.conf", None).unwrap();
    }

    #[test]
    fn an_upgrade_renews_only_what_a_restart_puts_to_use() {
        let ((_directory, host), (cluster, node)) =
            (crate::host::temporary(), crate::config::tests::sample());
        create_authorities(&host).unwrap();
        issue(&host, &cluster, &node).unwrap();
        for (restarting, expect) in [
            (&[][..], ""),
            (&["etcd", "kube-scheduler"][..], "etcd-healthcheck-client etcd-peer etcd-server scheduler.conf"),
            (&["kube-controller-manager"][..], "controller-manager.conf"),
            (
                &["kube-apiserver"][..],
                "apiserver apiserver-etcd-client apiserver-kubelet-client front-proxy-client",
            ),
        ] {
            let before = Vec::from_iter(entries(&host).into_iter().map(|it| (it.read(&host).unwrap(), it)));
            renew_for(&host, restarting).unwrap();
            let renewed = before.iter().filter(|(old, entry)| *old != entry.read(&host).unwrap());
            let names = Vec::from_iter(renewed.map(|(_, entry)| entry.name.as_str()));
            assert_eq!(names.join(" "), format!("admin.conf {expect}").trim_end());
        }
    }

    #[test]
    fn residual_times() {
        for (seconds, expect) in
            [(-1, "<invalid>"), (59, "59s"), (7200, "2h"), (31_535_999, "364d"), (315_359_999, "9y")]
        {
            assert_eq!(time_left(seconds), expect);
        }
    }
}
