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

/// The names in a stored `admin.conf` from before clusters had names of their own. Those entries are renewed, since
/// the user's contexts may refer to them.
const COMMON_CLUSTER: &str = "corten";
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

    /// The user's document with this cluster's entries renewed, if they need that. Nothing is added or selected.
    pub fn renewed(&self, document: &Value) -> Option<Value> {
        let mut renewed = document.clone();
        self.renew(&mut renewed, Target::User);
        (renewed != *document).then_some(renewed)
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
        let current = crate::current_context(document);
        let is_new = body(document, "context", &name).is_none()
            && (!was_known || (current == COMMON_CONTEXT && common_context.is_some()));
        let selects = is_new || self.has_replaced(document, current);

        let (mut cluster, mut user) = (json!({"server": self.server.as_str()}), json!({}));
        cluster[CA] = self.authority.as_str().into();
        user[CERTIFICATE] = self.certificate.as_str().into();
        user[KEY] = self.key.as_str().into();
        let mut context = common_context.unwrap_or_default();
        context["cluster"] = name.as_str().into();
        context["user"] = name.as_str().into();
        document["apiVersion"] = "v1".into();
        document["kind"] = "Config".into();
        add(document, "cluster", &name, common_cluster.unwrap_or(cluster));
        add(document, "user", &name, user);
        add(document, "context", &name, context);
        if selects {
            document["current-context"] = name.as_str().into();
        }
    }

    /// Whether this is the context of another Corten cluster at this one's address, as after a restore. It cannot
    /// work.
    fn has_replaced(&self, document: &Value, context: &str) -> bool {
        context.starts_with("corten-")
            && body(document, "cluster", context).is_some_and(|cluster| {
                cluster["server"] == *self.server
                    && cluster[CA].as_str().is_some_and(|ca| ca != self.authority)
            })
    }

    fn renew(&self, document: &mut Value, target: Target) {
        let authorities = self.authorities(document, target);
        let given_names = [self.name.as_str(), &self.suffixed_name(), COMMON_CLUSTER];
        for entry in entries_mut(document, "cluster").filter(|entry| authorities.include(&entry["cluster"])) {
            entry["cluster"][CA] = self.authority.as_str().into();
            // The port may have changed. Any other address or entry is the user's choice, such as a tunnel.
            let is_local =
                entry["cluster"]["server"].as_str().is_some_and(|url| url.starts_with("https://127.0.0.1:"));
            if is_local && given_names.iter().any(|name| entry["name"] == **name) {
                entry["cluster"]["server"] = self.server.as_str().into();
            }
        }
        let subject = |data: &str| inspect(data, |it| it.subject().as_raw().to_vec());
        let admin = subject(&self.certificate);
        for user in entries_mut(document, "user").filter_map(|entry| entry.get_mut("user")) {
            let Some(data) = user[CERTIFICATE].as_str() else { continue };
            if subject(data) == admin && authorities.have_signed(data) {
                user[CERTIFICATE] = self.certificate.as_str().into();
                user[KEY] = self.key.as_str().into();
            }
        }
    }

    fn authorities(&self, document: &Value, target: Target) -> Authorities {
        // In another file, the common name may be any cluster's.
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
        if target == Target::User && is_taken { self.suffixed_name() } else { self.name.clone() }
    }

    fn suffixed_name(&self) -> String {
        let digest = Sha256::digest(public_key(&self.authority).unwrap_or_default());
        format!("{}-{}", self.name, hex::encode(&digest[..3]))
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
    crate::entries(document, &format!("{section}s"))
}

fn body<'a>(document: &'a Value, section: &str, name: &str) -> Option<&'a Value> {
    entries(document, section).find(|entry| entry["name"] == *name).map(|entry| &entry[section])
}

fn entries_mut<'a>(document: &'a mut Value, section: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    let list = document.get_mut(format!("{section}s").as_str()).and_then(Value::as_array_mut);
    list.into_iter().flatten()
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
mod tests {
    use jiff::Timestamp;
    use pki::issue::{CertificateAuthority, Subject};

    use super::*;

    const SERVER: &str = "https://127.0.0.1:6443";
    const COMMON_USER: &str = "kubernetes-admin";

    fn new_authority() -> CertificateAuthority {
        CertificateAuthority::new("kubernetes", None, Timestamp::now()).unwrap()
    }

    fn rendered(authority: &CertificateAuthority, cluster: &str, user: &str, subject: &str) -> Value {
        let pair = authority.sign_for(&Subject::client(subject, &[]), Timestamp::now(), 3600).unwrap();
        let text = crate::render::with_certificate(cluster, SERVER, &authority.pair.certificate, user, &pair);
        crate::parse(text.as_bytes()).unwrap()
    }

    fn issue(authority: &CertificateAuthority) -> Credentials {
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
    fn every_entry_has_the_clusters_name() {
        let own = issue(&new_authority());
        let document = merged(Value::Null, &own, Target::Own);
        assert_eq!(["cluster", "user", "context"].map(|section| names(&document, section)), ["corten-a"; 3]);
        assert_eq!(document["current-context"], "corten-a");
        assert_eq!(Credentials::from_document(&document, "corten-a", SERVER.into()), Some(own));
    }

    #[test]
    fn the_context_is_selected_only_once() {
        let own = issue(&new_authority());
        for current in ["", "of-another-file"] {
            let mut document = merged(Value::Null, &own, Target::User);
            document["current-context"] = current.into();
            assert_eq!(merged(document.clone(), &own, Target::User), document);
        }
    }

    #[test]
    fn undoing_the_restore_of_another_cluster_selects_the_first_again() {
        let first = issue(&new_authority());
        let restored = Credentials { name: "corten-b".into(), ..issue(&new_authority()) };
        for target in [Target::Own, Target::User] {
            let mut document = Value::Null;
            for own in [&first, &restored, &first] {
                document = merged(document, own, target);
                assert_eq!(document["current-context"], *own.name);
            }
        }
    }

    #[test]
    fn a_new_port_reaches_the_clusters_entry_and_not_the_users_tunnel() {
        let own = issue(&new_authority());
        let mut document = merged(Value::Null, &own, Target::User);
        let mut tunnel = document["clusters"][0]["cluster"].clone();
        tunnel["server"] = "https://127.0.0.1:7000".into();
        add(&mut document, "cluster", "tunnel", tunnel);
        let after =
            Credentials { server: "https://127.0.0.1:6444".into(), ..own }.renewed(&document).unwrap();
        assert_eq!(after["clusters"][0]["cluster"]["server"], "https://127.0.0.1:6444");
        assert_eq!(after["clusters"][1], document["clusters"][1]);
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
