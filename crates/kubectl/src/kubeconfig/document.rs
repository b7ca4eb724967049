//! The contents of a kubeconfig, or of several that are merged.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::path::{Path, PathBuf};

use go_compat::quote;
use tree::{Value, json};

use crate::settings::schema::Type::{self, Any, Bool, Bytes, Text};
use crate::settings::schema::{Field, Struct, UnknownFields, always, optional};
use crate::settings::{self, items, paths, text};
use crate::{Result, fail};

/// A list of `name` and a body, such as `clusters`.
macro_rules! named {
    ($name:literal, $key:literal, $body:expr) => {
        Type::List(&Type::Struct(&Struct {
            name: $name,
            fields: &[always("name", Text), always($key, $body)],
        }))
    };
}

const TEXTS: Type = Type::List(&Text);
const EXTENSIONS: Field = optional("extensions", named!("NamedExtension", "extension", Any));

pub const CONFIG: Struct = Struct {
    name: "Config",
    fields: &[
        optional("kind", Text),
        optional("apiVersion", Text),
        optional("preferences", Type::Struct(&PREFERENCES)),
        always("clusters", named!("NamedCluster", "cluster", Type::Struct(&CLUSTER))),
        always("users", named!("NamedAuthInfo", "user", Type::Struct(&USER))),
        always("contexts", named!("NamedContext", "context", Type::Struct(&CONTEXT))),
        always("current-context", Text),
        EXTENSIONS,
    ],
};

const PREFERENCES: Struct = Struct { name: "Preferences", fields: &[optional("colors", Bool), EXTENSIONS] };

const CLUSTER: Struct = Struct {
    name: "Cluster",
    fields: &[
        always("server", Text),
        optional("tls-server-name", Text),
        optional("insecure-skip-tls-verify", Bool),
        optional("certificate-authority", Text),
        optional("certificate-authority-data", Bytes),
        optional("proxy-url", Text),
        optional("disable-compression", Bool),
        EXTENSIONS,
    ],
};

const USER: Struct = Struct {
    name: "AuthInfo",
    fields: &[
        optional("client-certificate", Text),
        optional("client-certificate-data", Bytes),
        optional("client-key", Text),
        optional("client-key-data", Bytes),
        optional("token", Text),
        optional("tokenFile", Text),
        optional("as", Text),
        optional("as-uid", Text),
        optional("as-groups", TEXTS),
        optional("as-user-extra", Type::Map(&TEXTS)),
        optional("username", Text),
        optional("password", Text),
        optional("auth-provider", Type::Pointer(&AUTH_PROVIDER)),
        optional("exec", Type::Pointer(&EXEC)),
        EXTENSIONS,
    ],
};

const AUTH_PROVIDER: Struct = Struct {
    name: "AuthProviderConfig",
    fields: &[always("name", Text), always("config", Type::Map(&Text))],
};

const EXEC: Struct = Struct {
    name: "ExecConfig",
    fields: &[
        always("command", Text),
        always("args", TEXTS),
        always("env", named!("ExecEnvVar", "value", Text)),
        optional("apiVersion", Text),
        optional("installHint", Text),
        always("provideClusterInfo", Bool),
        optional("interactiveMode", Text),
    ],
};

const CONTEXT: Struct = Struct {
    name: "Context",
    fields: &[always("cluster", Text), always("user", Text), optional("namespace", Text), EXTENSIONS],
};

/// The versions of the plugin API in which `interactiveMode` has a default.
const OLD_EXEC_VERSIONS: [&str; 2] =
    ["client.authentication.k8s.io/v1beta1", "client.authentication.k8s.io/v1alpha1"];

/// One of the three lists of named entries.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Section {
    Clusters,
    Users,
    Contexts,
}

impl Section {
    pub const ALL: [Section; 3] = [Section::Clusters, Section::Users, Section::Contexts];

    /// The name of the list.
    pub fn plural(self) -> &'static str {
        ["clusters", "users", "contexts"][self as usize]
    }

    /// The name of an entry's body.
    pub fn singular(self) -> &'static str {
        ["cluster", "user", "context"][self as usize]
    }

    pub fn schema(self) -> &'static Struct {
        [&CLUSTER, &USER, &CONTEXT][self as usize]
    }
}

/// A cluster, user or context.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The file that defines it; `None` for a new entry.
    pub origin: Option<PathBuf>,
    pub body: Value,
    /// Unknown fields next to `name`.
    siblings: Value,
}

impl Default for Entry {
    fn default() -> Entry {
        Entry { origin: None, body: json!({}), siblings: json!({}) }
    }
}

impl Entry {
    /// The body, with the files that it names relative to its kubeconfig made absolute.
    pub fn with_absolute_paths(&self) -> Value {
        let mut body = self.body.clone();
        let Some(directory) = self.origin.as_deref().map(paths::directory_of) else { return body };
        rewrite_paths(&mut body, |path, _| path.is_relative().then(|| paths::clean(&directory.join(path))));
        body
    }

    /// Makes the paths below the directory of `file` relative to it, so that the directory can be moved.
    pub fn relativize_paths(&mut self, file: &Path) {
        let directory = paths::directory_of(file);
        rewrite_paths(&mut self.body, |path, is_command| {
            let absolute = paths::clean(&directory.join(path));
            Some(match absolute.strip_prefix(&directory) {
                // A command without a slash would be looked for in PATH.
                Ok(below) if is_command && below.components().count() == 1 => Path::new(".").join(below),
                Ok(below) => paths::clean(below),
                Err(_) => absolute,
            })
        });
    }
}

fn rewrite_paths(body: &mut Value, rewrite: impl Fn(&Path, bool) -> Option<PathBuf>) {
    for pointer in
        ["/certificate-authority", "/client-certificate", "/client-key", "/tokenFile", "/exec/command"]
    {
        let Some(field) = body.pointer_mut(pointer) else { continue };
        let is_command = pointer == "/exec/command";
        let path =
            field.as_str().filter(|path| if is_command { path.contains('/') } else { !path.is_empty() });
        if let Some(path) = path.and_then(|path| rewrite(Path::new(path), is_command)) {
            *field = path.to_string_lossy().as_ref().into();
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Kubeconfig {
    sections: [BTreeMap<String, Entry>; 3],
    /// `current-context`, `preferences`, `extensions` and unknown fields.
    pub top_level: Value,
}

impl Default for Kubeconfig {
    fn default() -> Kubeconfig {
        Kubeconfig { sections: Default::default(), top_level: json!({}) }
    }
}

impl Index<Section> for Kubeconfig {
    type Output = BTreeMap<String, Entry>;

    fn index(&self, section: Section) -> &Self::Output {
        &self.sections[section as usize]
    }
}

impl IndexMut<Section> for Kubeconfig {
    fn index_mut(&mut self, section: Section) -> &mut Self::Output {
        &mut self.sections[section as usize]
    }
}

impl Kubeconfig {
    pub fn parse(bytes: &[u8], origin: &Path) -> Result<Kubeconfig> {
        let given = settings::parse(bytes)?;
        let or =
            |field, default| Some(text(&given, field)).filter(|text| !text.is_empty()).unwrap_or(default);
        let (kind, version) = (or("kind", "Config"), or("apiVersion", "v1"));
        if (kind, version) != ("Config", "v1") {
            fail!(
                "no kind {} is registered for version {} in scheme \
                 \"k8s.io/client-go/tools/clientcmd/api/latest/latest.go:50\"",
                quote(kind),
                quote(version)
            );
        }
        let mut config = Kubeconfig::default();
        let mut top_level = CONFIG.conform(&given, UnknownFields::Keep)?;
        for section in Section::ALL {
            for item in items(&top_level, section.plural()) {
                let (name, mut siblings) = (text(item, "name"), item.clone());
                let mut body = siblings[section.singular()].take();
                settings::remove(&mut siblings, &["name", section.singular()]);
                let exec = &body["exec"];
                if OLD_EXEC_VERSIONS.contains(&text(exec, "apiVersion")) && exec["interactiveMode"].is_null()
                {
                    body["exec"]["interactiveMode"] = "IfAvailable".into();
                }
                let entry = Entry { origin: Some(origin.to_owned()), body, siblings };
                if config[section].insert(name.to_owned(), entry).is_some() {
                    // Upstream goes on to print the list, credentials included.
                    fail!(
                        "error converting *[]Named{0} into *map[string]*api.{0}: duplicate name \"{name}\" in list",
                        section.schema().name
                    );
                }
            }
        }
        settings::remove(&mut top_level, &["clusters", "users", "contexts"]);
        Ok(Kubeconfig { top_level, ..config })
    }

    pub fn current_context(&self) -> &str {
        text(&self.top_level, "current-context")
    }

    pub fn set_current_context(&mut self, name: &str) {
        self.top_level["current-context"] = name.into();
    }

    /// Adds a later file of a list. The first file that has an entry or a value wins.
    pub fn merge(&mut self, later: Kubeconfig) {
        if self.current_context().is_empty() {
            self.set_current_context(later.current_context());
        }
        merge_extensions(&mut self.top_level, &later.top_level);
        let preferences = &later.top_level["preferences"];
        if preferences.is_object() {
            merge_extensions(&mut self.top_level["preferences"], preferences);
            if preferences["colors"] == true {
                self.top_level["preferences"]["colors"] = true.into();
            }
        }
        for (own, later) in self.sections.iter_mut().zip(later.sections) {
            for (name, entry) in later {
                own.entry(name).or_insert(entry);
            }
        }
    }

    /// The document as upstream writes it, with every list sorted by name.
    pub fn to_value(&self, unknown: UnknownFields) -> Result<Value> {
        let mut document = self.top_level.clone();
        document["apiVersion"] = "v1".into();
        document["kind"] = "Config".into();
        sort_extensions(&mut document);
        sort_extensions(&mut document["preferences"]);
        for section in Section::ALL.into_iter().filter(|section| !self[*section].is_empty()) {
            let item = |(name, entry): (&String, &Entry)| {
                let mut item = entry.siblings.clone();
                item["name"] = name.as_str().into();
                item[section.singular()] = entry.body.clone();
                sort_extensions(&mut item[section.singular()]);
                item
            };
            document[section.plural()] = self[section].iter().map(item).collect();
        }
        CONFIG.conform(&document, unknown)
    }
}

fn merge_extensions(own: &mut Value, later: &Value) {
    let mut all = items(own, "extensions").to_vec();
    for extension in items(later, "extensions") {
        if !all.iter().any(|known| known["name"] == extension["name"]) {
            all.push(extension.clone());
        }
    }
    if !all.is_empty() {
        own["extensions"] = all.into();
    }
}

fn sort_extensions(object: &mut Value) {
    if let Some(list) = object.get_mut("extensions").and_then(Value::as_array_mut) {
        list.sort_by(|one, other| text(one, "name").cmp(text(other, "name")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Kubeconfig {
        Kubeconfig::parse(text.as_bytes(), Path::new("/etc/kube/config")).unwrap()
    }

    #[test]
    fn the_first_file_wins_whole_entries() {
        let mut config = parse("clusters: [{name: a, cluster: {server: one}}]");
        config
            .merge(parse("{current-context: x, clusters: [{name: a, cluster: {proxy-url: p}}, {name: b}]}"));
        config.merge(parse("{current-context: z, preferences: {colors: true}}"));
        assert_eq!(config[Section::Clusters]["a"].body, json!({"server": "one"}));
        assert_eq!((config[Section::Clusters].len(), config.current_context()), (2, "x"));
        assert_eq!(config.top_level["preferences"], json!({"colors": true}));
    }

    #[test]
    fn unknown_fields_survive_at_every_level() {
        let config = parse("{top: 1, users: [{name: a, beside: 2, user: {inside: 3, exec: {deep: 4}}}]}");
        let written = config.to_value(UnknownFields::Keep).unwrap();
        let found = ["/top", "/users/0/beside", "/users/0/user/inside", "/users/0/user/exec/deep"]
            .map(|pointer| written.pointer(pointer).and_then(Value::as_i64));
        assert_eq!(found, [1, 2, 3, 4].map(Some));
        assert!(CONFIG.unknown_fields(&config.to_value(UnknownFields::Drop).unwrap(), "").is_empty());
    }

    #[test]
    fn paths_are_relative_to_their_file() {
        for (pointer, given, absolute, stored) in [
            ("/client-key", "a/../key", "/etc/kube/key", "key"),
            ("/tokenFile", "../token", "/etc/token", "/etc/token"),
            ("/client-certificate", "/etc/kube/pki/crt", "/etc/kube/pki/crt", "pki/crt"),
            ("/exec/command", "aws", "aws", "aws"),
            ("/exec/command", "./login", "/etc/kube/login", "./login"),
        ] {
            let body = pointer.rsplit('/').filter(|name| !name.is_empty());
            let body = body.fold(Value::from(given), |inner, name| Value::from_iter([(name, inner)]));
            let mut entry = Entry { origin: Some("/etc/kube/config".into()), body, ..Entry::default() };
            assert_eq!(entry.with_absolute_paths().pointer(pointer).unwrap().as_str(), Some(absolute));
            entry.relativize_paths(Path::new("/etc/kube/config"));
            assert_eq!(entry.body.pointer(pointer).unwrap().as_str(), Some(stored));
        }
    }

    #[test]
    fn a_duplicate_name_is_refused_without_showing_credentials() {
        let text = b"users: [{name: a, user: {token: secret}}, {name: a}]";
        let error = Kubeconfig::parse(text, Path::new("config")).unwrap_err().to_string();
        assert!(error.contains("duplicate name \"a\"") && !error.contains("secret"), "{error}");
    }
}
