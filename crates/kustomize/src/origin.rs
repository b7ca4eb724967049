//! The annotations of `buildMetadata`, which say where an object and its changes came from.

use apimachinery::codec::yaml;
use tree::Text;

use crate::fields::Strings;
use crate::git::Repository;
use crate::resource::Resource;

#[derive(Clone, Debug, Default)]
pub struct Origin {
    path: String,
    repository: String,
    reference: String,
    /// The plugin that the file at `path` configures: `kind`, then `name` and `namespace` if it has them.
    plugin: Vec<(&'static str, Text)>,
}

impl Origin {
    /// The origin of an entry of `resources`.
    pub fn join(&self, entry: &str) -> Origin {
        match Repository::parse(entry) {
            Some(Repository { url, directory, reference, .. }) => {
                // Upstream's name for the clone stays in the path if no directory follows it.
                let directory = go_compat::path::clean(&directory);
                let path = if directory == "." { "notCloned".to_owned() } else { directory };
                Origin { path, repository: url, reference, plugin: Vec::new() }
            }
            None if self.path.is_empty() => Origin { path: go_compat::path::clean(entry), ..self.clone() },
            None => {
                Origin { path: go_compat::path::clean(&format!("{}/{entry}", self.path)), ..self.clone() }
            }
        }
    }

    pub fn of_plugin(&self, kind: &str, name: &str, namespace: &str) -> Origin {
        let plugin = [("kind", kind), ("name", name), ("namespace", namespace)];
        Origin { plugin: plugin.map(|(key, value)| (key, value.into())).into(), ..self.clone() }
    }

    fn lines(&self) -> Vec<String> {
        let line = |key: &str, value: &str| {
            (!value.is_empty()).then(|| format!("{key}: {}", yaml::to_string(&value.into()).trim_end()))
        };
        let (path, configured_in) =
            if self.plugin.is_empty() { (&*self.path, "") } else { ("", &*self.path) };
        let fields = [
            ("path", path),
            ("repo", &self.repository),
            ("ref", &self.reference),
            ("configuredIn", configured_in),
        ];
        let mut lines: Vec<String> = fields.iter().filter_map(|(key, value)| line(key, value)).collect();
        if !self.plugin.is_empty() {
            lines.extend(["configuredBy:".to_owned(), "  apiVersion: builtin".to_owned()]);
            lines.extend(self.plugin.iter().filter_map(|(key, value)| line(&format!("  {key}"), value)));
        }
        lines
    }
}

/// Sets the annotations that `build_metadata` asks for, and removes the others.
pub fn annotate(resource: &Resource, build_metadata: &[Text], annotations: &mut Strings) {
    let origin = resource.origin.iter().map(|origin| origin.lines().join("\n") + "\n");
    let transformations =
        resource.transformations.iter().map(|it| format!("- {}\n", it.lines().join("\n  ")));
    for (option, key, text) in [
        ("originAnnotations", "config.kubernetes.io/origin", origin.collect::<String>()),
        ("transformerAnnotations", "alpha.config.kubernetes.io/transformations", transformations.collect()),
    ] {
        if !build_metadata.iter().any(|own| own == option) {
            annotations.remove(key);
        } else if !text.is_empty() {
            annotations.insert(key.into(), text.into());
        }
    }
}
