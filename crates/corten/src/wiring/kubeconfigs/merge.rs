//! Merges a cluster's credentials into a kubeconfig. Pure.
//!
//! **Invariant.** Only certificates and keys that this cluster has issued are replaced, or those of a purged
//! cluster that had its name and port. Entries are recognized by their certificates, so the user may rename them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pki::store::signed_by;
use sha2::{Digest as _, Sha256};
use tree::{Value, json};
use x509_parser::prelude::X509Certificate;

const CA: &str = "certificate-authority-data";
const CERTIFICATE: &str = "client-certificate-data";
const KEY: &str = "client-key-data";

/// The names that are the same in every cluster. Contexts of the user's may refer to them.
const COMMON_CLUSTER: &str = "corten";
const COMMON_USER: &str = "kubernetes-admin";
const COMMON_CONTEXT: &str = "kubernetes-admin@corten";

/// A cluster and its administrator. The certificates and the key are in base64, as in a kubeconfig.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    pub name: String,
    pub server: String,
    authority: String,
    certificate: String,
    key: String,
}

/// Whose file it is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// `admin.conf`, in which the entries with the cluster's name are always the cluster's.
    Own,
    /// The same in the default data directory, which also has the common cluster and user names.
    OwnDefault,
    User,
}

impl Credentials {
    /// From the cluster and the user with this name.
    pub fn from_document(document: &Value, name: &str, server: String) -> Option<Credentials> {
        let field = |section, field: &str| Some(body(document, section, name)?[field].as_str()?.to_owned());
        Some(Credentials {
            name: name.to_owned(),
            server,
            authority: field("cluster", CA)?,
            certificate: field("user", CERTIFICATE)?,
            key: field("user", KEY)?,
        })
    }

    /// Whether the document has an entry for this cluster, or for the purged one that it replaces.
    fn is_known_to(&self, document: &Value) -> bool {
        let authorities = self.authorities(document, Target::User);
        entries(document, "cluster").any(|entry| authorities.include(&entry["cluster"]))
    }

    /// Whether the document has entries of this cluster that need a renewal.
    pub fn is_outdated_in(&self, document: &Value) -> bool {
        let mut renewed = document.clone();
        self.renew(&mut renewed, Target::User);
        renewed != *document
    }

    /// Whether the document has credentials besides this cluster's administrator's.
    pub fn has_other_users(&self, document: &Value) -> bool {
        entries(document, "user").any(|entry| entry["user"][CERTIFICATE] != *self.certificate)
    }

    /// Renews the cluster's entries, and adds those that are missing.
    pub fn merge_into(&self, document: &mut Value, target: Target) {
        let was_known = self.is_known_to(document);
        self.renew(document, target);
        let name = self.free_name(document, target);
        let is_own_cluster = |cluster: &&Value| cluster[CA] == *self.authority;
        // A file with the common names may have the user's address and namespace in those entries.
        let common_cluster = body(document, "cluster", COMMON_CLUSTER).filter(is_own_cluster).cloned();
        let common_context = body(document, "context", COMMON_CONTEXT).cloned();
        let common_context =
            common_context.filter(|it| it["cluster"] == COMMON_CLUSTER && common_cluster.is_some());
        let current = document["current-context"].as_str().unwrap_or_default();
        let is_new = body(document, "context", &name).is_none();
        let selects = body(document, "context", current).is_none()
            || (is_new && (!was_known || (current == COMMON_CONTEXT && common_context.is_some())));

        let (mut cluster, mut user) = (json!({"server": self.server.as_str()}), json!({}));
        cluster[CA] = self.authority.as_str().into();
        user[CERTIFICATE] = self.certificate.as_str().into();
        user[KEY] = self.key.as_str().into();
        let mut context = common_context.unwrap_or_default();
        context["cluster"] = name.as_str().into();
        context["user"] = name.as_str().into();
        document["apiVersion"] = "v1".into();
        document["kind"] = "Config".into();
        add(document, "cluster", &name, common_cluster.unwrap_or_else(|| cluster.clone()));
        add(document, "user", &name, user.clone());
        add(document, "context", &name, context);
        if target == Target::OwnDefault {
            add(document, "cluster", COMMON_CLUSTER, cluster);
            add(document, "user", COMMON_USER, user);
        }
        if selects {
            document["current-context"] = name.as_str().into();
        }
    }

    fn renew(&self, document: &mut Value, target: Target) {
        let authorities = self.authorities(document, target);
        for cluster in bodies_mut(document, "cluster").filter(|cluster| authorities.include(cluster)) {
            cluster[CA] = self.authority.as_str().into();
            // Any other address is the user's choice.
            if cluster["server"].as_str().is_some_and(|url| url.starts_with("https://127.0.0.1:")) {
                cluster["server"] = self.server.as_str().into();
            }
        }
        let subject = |data: &str| inspect(data, |it| it.subject().as_raw().to_vec());
        let admin = subject(&self.certificate);
        for user in bodies_mut(document, "user") {
            let Some(data) = user[CERTIFICATE].as_str() else { continue };
            if subject(data) == admin && authorities.have_signed(data) {
                user[CERTIFICATE] = self.certificate.as_str().into();
                user[KEY] = self.key.as_str().into();
            }
        }
    }

    fn authorities(&self, document: &Value, target: Target) -> Authorities {
        // `admin.conf` has the common name for itself too.
        let names = [Some(self.name.as_str()), (target != Target::User).then_some(COMMON_CLUSTER)];
        let named =
            names.into_iter().flatten().filter_map(|name| Some((name, body(document, "cluster", name)?)));
        let replaced = named.filter(|(name, cluster)| {
            cluster["server"] == *self.server || (target != Target::User && *name == self.name)
        });
        let replaced = replaced.filter_map(|(_, cluster)| cluster[CA].as_str());
        Authorities(replaced.chain([self.authority.as_str()]).map(str::to_owned).collect())
    }

    /// The cluster's name, with a suffix if entries of another cluster have it.
    fn free_name(&self, document: &Value, target: Target) -> String {
        let is_foreign = |section, field: &str, own: &str| {
            body(document, section, &self.name).is_some_and(|entry| entry[field] != *own)
        };
        let is_taken =
            is_foreign("cluster", CA, &self.authority) || is_foreign("user", CERTIFICATE, &self.certificate);
        if target != Target::User || !is_taken {
            return self.name.clone();
        }
        let digest = Sha256::digest(public_key(&self.authority).unwrap_or_default());
        format!("{}-{:02x}{:02x}{:02x}", self.name, digest[0], digest[1], digest[2])
    }
}

/// The CA certificates whose entries are the cluster's. A renewed CA keeps its key.
struct Authorities(Vec<String>);

impl Authorities {
    fn include(&self, cluster: &Value) -> bool {
        let key = cluster[CA].as_str().and_then(public_key);
        key.is_some() && self.0.iter().any(|authority| public_key(authority) == key)
    }

    fn have_signed(&self, certificate: &str) -> bool {
        let pem =
            |data: &str| String::from_utf8(STANDARD.decode(data).unwrap_or_default()).unwrap_or_default();
        self.0.iter().any(|authority| signed_by(&pem(certificate), &pem(authority)))
    }
}

fn inspect(data: &str, part: impl FnOnce(&X509Certificate) -> Vec<u8>) -> Option<Vec<u8>> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(&STANDARD.decode(data).ok()?).ok()?;
    Some(part(&pem.parse_x509().ok()?))
}

fn public_key(data: &str) -> Option<Vec<u8>> {
    inspect(data, |certificate| certificate.public_key().raw.to_vec())
}

/// `section` is `cluster`, `user` or `context`, here and below.
fn entries<'a>(document: &'a Value, section: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    document[format!("{section}s").as_str()].as_array().into_iter().flatten()
}

fn body<'a>(document: &'a Value, section: &str, name: &str) -> Option<&'a Value> {
    entries(document, section).find(|entry| entry["name"] == *name).map(|entry| &entry[section])
}

fn bodies_mut<'a>(document: &'a mut Value, section: &'a str) -> impl Iterator<Item = &'a mut Value> {
    let list = document.get_mut(format!("{section}s").as_str()).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(move |entry| entry.get_mut(section))
}

/// Does nothing if the name exists.
fn add(document: &mut Value, section: &str, name: &str, new: Value) {
    if body(document, section, name).is_none() {
        let mut entry = json!({"name": name});
        entry[section] = new;
        let all = entries(document, section).cloned().chain([entry]).collect();
        document[format!("{section}s").as_str()] = all;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use jiff::Timestamp;
    use pki::issue::{CertificateAuthority, Subject};

    use super::*;
    use crate::cluster::{admin_kubeconfig, kubeconfig};

    const SERVER: &str = "https://127.0.0.1:6443";

    pub fn new_authority() -> CertificateAuthority {
        CertificateAuthority::new("kubernetes", None, Timestamp::now()).unwrap()
    }

    fn rendered(authority: &CertificateAuthority, cluster: &str, user: &str, subject: &str) -> Value {
        let pair = authority.sign_for(&Subject::client(subject, &[]), Timestamp::now(), 3600).unwrap();
        let text = kubeconfig::render(cluster, SERVER, &authority.pair.certificate, user, &pair);
        admin_kubeconfig::parse(text.as_bytes()).unwrap()
    }

    pub fn issue(authority: &CertificateAuthority) -> Credentials {
        let document = rendered(authority, "corten-a", "corten-a", COMMON_USER);
        Credentials::from_document(&document, "corten-a", SERVER.into()).unwrap()
    }

    fn merged(mut document: Value, credentials: &Credentials, target: Target) -> Value {
        credentials.merge_into(&mut document, target);
        let mut again = document.clone();
        credentials.merge_into(&mut again, target);
        assert_eq!(again, document);
        document
    }

    fn names(document: &Value, section: &str) -> String {
        Vec::from_iter(entries(document, section).filter_map(|entry| entry["name"].as_str())).join(" ")
    }

    #[test]
    fn only_the_default_directory_has_the_common_names() {
        let own = issue(&new_authority());
        for (target, expect) in [
            (Target::Own, ["corten-a"; 3]),
            (Target::OwnDefault, ["corten-a corten", "corten-a kubernetes-admin", "corten-a"]),
        ] {
            let document = merged(Value::Null, &own, target);
            assert_eq!(["cluster", "user", "context"].map(|section| names(&document, section)), expect);
            assert_eq!(document["current-context"], "corten-a");
            assert_eq!(Credentials::from_document(&document, "corten-a", SERVER.into()).as_ref(), Some(&own));
        }
    }

    #[test]
    fn other_clusters_stay_whatever_their_names_and_addresses() {
        let own = issue(&new_authority());
        for (cluster, user, server) in
            [(COMMON_CLUSTER, COMMON_USER, SERVER), ("corten-a", "corten-a", "https://office:6443")]
        {
            let mut before = rendered(&new_authority(), cluster, user, COMMON_USER);
            before["clusters"][0]["cluster"]["server"] = server.into();
            let after = merged(before.clone(), &own, Target::User);
            for section in ["clusters", "users", "contexts"] {
                assert_eq!(after[section][0], before[section][0]);
            }
            let name = after["current-context"].as_str().unwrap();
            let added = Credentials::from_document(&after, name, SERVER.into()).unwrap();
            assert_eq!((&added.authority, &added.key), (&own.authority, &own.key));
            assert!(own.has_other_users(&after));
        }
    }

    #[test]
    fn a_renewal_keeps_the_users_edits() {
        let authority = new_authority();
        let mut edited = merged(Value::Null, &issue(&authority), Target::User);
        edited["clusters"][0]["cluster"]["server"] = "https://kube.example".into();
        edited["contexts"][0]["context"]["namespace"] = "dev".into();
        add(
            &mut edited,
            "user",
            "alice",
            rendered(&authority, "c", "u", "alice")["users"][0]["user"].clone(),
        );
        add(&mut edited, "context", "mine", json!({"cluster": "corten-a", "user": "alice"}));
        edited["current-context"] = "mine".into();

        let renewed = CertificateAuthority::new("kubernetes", Some(&authority.pair.key), Timestamp::now());
        let own = issue(&renewed.unwrap());
        let after = merged(edited.clone(), &own, Target::User);
        edited["clusters"][0]["cluster"][CA] = own.authority.as_str().into();
        edited["users"][0]["user"][CERTIFICATE] = own.certificate.as_str().into();
        edited["users"][0]["user"][KEY] = own.key.as_str().into();
        assert_eq!(after, edited);
    }

    #[test]
    fn entries_with_the_common_names_are_renewed_and_outlast_a_purge() {
        let authority = new_authority();
        let mut document = rendered(&authority, COMMON_CLUSTER, COMMON_USER, COMMON_USER);
        document["contexts"][0]["context"]["namespace"] = "dev".into();
        for own in [issue(&authority), issue(&new_authority())] {
            assert!(own.is_known_to(&document));
            document = merged(document, &own, Target::User);
            assert_eq!(names(&document, "context"), "kubernetes-admin@corten corten-a");
            assert_eq!(document["current-context"], "corten-a");
            assert_eq!(body(&document, "context", "corten-a").unwrap()["namespace"], "dev");
            assert!(entries(&document, "cluster").all(|entry| entry["cluster"][CA] == *own.authority));
            assert!(!own.has_other_users(&document));
        }
    }
}
