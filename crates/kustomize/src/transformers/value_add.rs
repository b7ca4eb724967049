//! The plugin ValueAddTransformer: puts a value, by default the directory's name, into fields.

use tree::Text;

use super::Environment;
use super::namespace::Namespace;
use crate::field_spec::split_path;
use crate::fields::Fields;
use crate::loader::Loader;
use crate::node::{Node, Tag};
use crate::resource::Resource;
use crate::selector::Selector;
use crate::{Result, field_path};

#[derive(Debug)]
pub struct ValueAdd {
    value: Text,
    targets: Vec<Target>,
}

#[derive(Debug)]
struct Target {
    selector: Option<Selector>,
    path: Vec<Text>,
    /// If it is not 0, the field is a file path, and the value becomes its part of this number.
    position: usize,
}

fn read_targets(fields: &mut Fields) -> Result<Vec<Target>> {
    fields.objects("targets", |fields| {
        let path = split_path(&fields.text("fieldPath")?, '/');
        if path.iter().any(Text::is_empty) || path.len() > 64 {
            fail!("fieldPath must have 1 to 64 names");
        }
        let position = fields
            .integer("filePathPosition")?
            .try_into()
            .map_err(|_| error!("filePathPosition is negative"))?;
        Ok(Target { selector: fields.object("selector", Selector::read)?, path, position })
    })
}

impl ValueAdd {
    pub fn read(fields: &mut Fields, loader: &Loader) -> Result<ValueAdd> {
        let mut targets = read_targets(fields)?;
        if let Some(name) = fields.optional_text("targetFilePath")? {
            targets.extend(loader.parse_settings(&name, |value| Fields::lenient(value, read_targets))?);
        }
        if targets.is_empty() {
            fail!("it must have at least one target");
        }
        let value = match fields.text("value")?.trim() {
            "" => loader.root.file_name().unwrap_or_default().to_string_lossy().into(),
            value => value.into(),
        };
        Ok(ValueAdd { value, targets })
    }

    pub fn apply(&self, resources: &mut [Resource], environment: Environment) -> Result<()> {
        for target in &self.targets {
            let is_selected =
                |resource: &&mut Resource| target.selector.as_ref().is_none_or(|it| it.selects(resource));
            for resource in resources.iter_mut().filter(is_selected) {
                environment.loader.budget.spend(self.value.len())?;
                resource.change(environment.schemas, |resource| self.add(resource, target))?;
            }
        }
        Ok(())
    }

    fn add(&self, resource: &mut Resource, target: &Target) -> Result<()> {
        if target.path == ["metadata", "namespace"] {
            return Namespace::new(self.value.clone()).move_object(resource, &[]);
        }
        field_path::visit_targets(
            &mut resource.node,
            &target.path,
            Some(&Node::scalar("", Tag::None)),
            &mut |field, rest| {
                if !rest.is_empty() {
                    fail!("expected a map before {}, found a scalar", rest[0]);
                }
                let mut text = self.value.to_string();
                if target.position > 0 {
                    let old = field.text();
                    let mut parts: Vec<&str> = old.split('/').filter(|part| !part.is_empty()).collect();
                    parts.insert(parts.len().min(target.position - 1), &self.value);
                    text = format!("{}{}", if old.starts_with('/') { "/" } else { "" }, parts.join("/"));
                }
                field.scalar_mut().map(|scalar| scalar.set(text, Tag::None))
            },
        )
    }
}
