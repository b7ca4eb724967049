//! Derives field specs from the OpenAPI definitions that `crds` names.

use tree::Value;

use super::Config;
use crate::Result;
use crate::budget::{BYTES_PER_VALUE, Budget};
use crate::field_spec::FieldSpec;
use crate::resource::Gvk;

/// A field of an object of any case, as Go would find it.
fn field<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    value.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

fn properties(definition: &Value) -> Option<&tree::Map> {
    field(definition, "schema")?["properties"].as_object()
}

impl Config {
    pub fn from_crds(definitions: &Value, budget: &Budget) -> Result<Config> {
        let mut config = Config::default();
        for (name, definition) in definitions.as_object().into_iter().flatten() {
            if !definition.is_object() {
                fail!(
                    "expected OpenAPI definitions by name; a CustomResourceDefinition belongs under resources"
                );
            }
            let is_kind = |fields: &tree::Map| {
                ["apiVersion", "kind", "metadata"].iter().all(|name| fields.contains_key(name))
            };
            if properties(definition).is_some_and(is_kind) {
                let gvk = Gvk::new("", name.rsplit('.').next().unwrap_or(name));
                config.add_type(&gvk, definitions, &[name], "", budget)?;
            }
        }
        Config::default().merge(config)
    }

    /// `types` are those on the way to this one, which is the last.
    fn add_type(
        &mut self,
        gvk: &Gvk,
        definitions: &Value,
        types: &[&str],
        prefix: &str,
        budget: &Budget,
    ) -> Result<()> {
        const MAX_TYPES: usize = 32;
        let definition = types.last().and_then(|name| definitions.get(*name));
        for (name, property) in definition.and_then(properties).into_iter().flatten() {
            budget.spend(64 * BYTES_PER_VALUE)?;
            let path = format!("{prefix}{name}");
            let extension = |name: &str| property[format!("x-kubernetes-{name}").as_str()].as_str();
            let spec = |name| extension(name).map(|_| FieldSpec::new(gvk.clone(), &path, false));
            self.annotations.extend(spec("annotation"));
            self.common_labels.extend(spec("label-selector"));
            self.name_prefix.extend(spec("identity"));
            if let (Some(version), Some(kind)) =
                (extension("object-ref-api-version"), extension("object-ref-kind"))
            {
                let path = format!("{path}/{}", extension("object-ref-name-key").unwrap_or("name"));
                let referent = Gvk { version: version.into(), ..Gvk::new("", kind) };
                self.name_references.push((referent, vec![FieldSpec::new(gvk.clone(), &path, false)]));
            }
            if let Some(inner) =
                property["$ref"].as_str().filter(|inner| !types.contains(inner) && types.len() < MAX_TYPES)
            {
                self.add_type(gvk, definitions, &[types, &[inner]].concat(), &format!("{path}/"), budget)?;
            }
        }
        Ok(())
    }
}
