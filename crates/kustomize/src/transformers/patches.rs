//! `patches`, `patchesStrategicMerge` and `patchesJson6902`.

use apimachinery::patch::json;
use tree::{Text, Value};

use super::Environment;
use crate::budget::Budget;
use crate::fields::Fields;
use crate::merge::Merger;
use crate::node::{Node, Scalar, Tag};
use crate::resource::{self, Resource};
use crate::selector::Selector;
use crate::{Error, Result, documents};

#[derive(Debug, Default)]
pub struct Patch {
    path: Text,
    inline: Text,
    target: Option<Selector>,
    allows_name_change: bool,
    allows_kind_change: bool,
    field: PatchField,
    /// Of `patchesStrategicMerge`, in the place of `path` and `inline`.
    entries: Vec<Text>,
}

/// Each of the three fields has its own quirks.
#[derive(Debug, Default, PartialEq)]
enum PatchField {
    #[default]
    Patches,
    StrategicMerge,
    Json6902,
}

impl Patch {
    /// `inline_field` is the name of the field with the patch's text.
    fn read_as(fields: &mut Fields, inline_field: &str, field: PatchField) -> Result<Patch> {
        let options =
            fields.object("options", |it| Ok((it.flag("allowNameChange")?, it.flag("allowKindChange")?)))?;
        let (allows_name_change, allows_kind_change) = options.unwrap_or_default();
        let (path, inline) = (fields.text("path")?, fields.text(inline_field)?);
        let inline = if field == PatchField::Patches { inline.trim().into() } else { inline };
        if path.is_empty() == inline.is_empty() {
            fail!("it must have either path or {inline_field}");
        }
        let target = fields.object("target", Selector::read)?;
        if field == PatchField::Json6902 && target.as_ref().is_none_or(|target| target.name.is_none()) {
            fail!("it must have a target with a name");
        }
        Ok(Patch { path, inline, target, allows_name_change, allows_kind_change, field, entries: Vec::new() })
    }

    pub fn read(fields: &mut Fields) -> Result<Patch> {
        Patch::read_as(fields, "patch", PatchField::Patches)
    }

    pub fn read_json_6902(fields: &mut Fields, inline_field: &str) -> Result<Patch> {
        Patch::read_as(fields, inline_field, PatchField::Json6902)
    }

    /// Each entry is a path or a patch.
    pub fn strategic_merge(entries: Vec<Text>) -> Patch {
        Patch { entries, field: PatchField::StrategicMerge, ..Patch::default() }
    }

    pub fn apply(&self, resources: &mut Vec<Resource>, environment: Environment) -> Result<()> {
        let mut apply = |text: &str| self.apply_text(text, resources, environment);
        if self.field == PatchField::StrategicMerge {
            for entry in &self.entries {
                let is_inline =
                    entry.contains('\n') || entry.trim_start().starts_with('{') || entry.is_empty();
                if is_inline { apply(entry)? } else { environment.loader.parse(entry, &mut apply)? }
            }
        } else if self.path.is_empty() {
            apply(&self.inline)?;
        } else {
            environment.loader.parse(&self.path, apply)?;
        }
        resource::refuse_duplicates(
            resources.iter().filter(|_| self.allows_name_change || self.allows_kind_change),
        )
    }

    fn apply_text(&self, text: &str, resources: &mut Vec<Resource>, environment: Environment) -> Result<()> {
        let budget = environment.loader.budget;
        let objects = match self.field {
            PatchField::Json6902 => Err(error!("a JSON patch is a list of operations")),
            _ => documents::objects(text, budget),
        };
        let error = match objects {
            Ok(patches) => return self.merge_all(patches, resources, environment),
            Err(error) => error,
        };
        let operations = match documents::settings(text)? {
            Value::Array(operations) if self.field != PatchField::StrategicMerge => Value::Array(operations),
            _ => return Err(error),
        };
        let target = self.target.as_ref().ok_or_else(|| error!("a JSON patch must have a target"))?;
        let size = documents::size(&operations);
        let patch = json::Patch::from_value(operations).map_err(|error| Error(error.to_string()))?;
        for resource in resources.iter_mut().filter(|resource| target.selects(resource)) {
            budget.spend(size)?;
            if self.field == PatchField::Patches {
                resource.remember_id();
            }
            resource.change(environment.schemas, |resource| apply_json(&patch, resource, budget))?;
        }
        Ok(())
    }

    fn merge_all(
        &self,
        patches: Vec<Node>,
        resources: &mut Vec<Resource>,
        environment: Environment,
    ) -> Result<()> {
        if self.target.is_some() && patches.len() > 1 {
            fail!("with a target, there can be only one strategic merge patch");
        }
        for patch in patches {
            let mut patch = Resource::new(patch, environment.schemas);
            if self.target.is_some() || self.field == PatchField::StrategicMerge {
                patch.stringify("labels")?;
                patch.stringify("annotations")?;
            }
            let targets: Vec<usize> = match &self.target {
                Some(target) => (0..resources.len()).filter(|at| target.selects(&resources[*at])).collect(),
                None => {
                    vec![resource::find(resources, &patch.id)?.ok_or_else(|| no_target(&patch, resources))?]
                }
            };
            for at in targets {
                resources[at].change(environment.schemas, |resource| {
                    self.merge(&mut patch.node, resource, environment)
                })?;
            }
            resources.retain(|resource| !resource.node.is_empty());
        }
        Ok(())
    }

    fn merge(&self, patch: &mut Node, resource: &mut Resource, environment: Environment) -> Result<()> {
        let Environment { loader, schemas } = environment;
        loader.budget.spend(patch.size())?;
        if self.allows_name_change || self.allows_kind_change {
            resource.remember_id();
        }
        match resource.node.get("apiVersion") {
            Some(api_version) => patch.map_mut()?.insert("apiVersion", api_version.clone()),
            None => patch.map_mut()?.remove("apiVersion"),
        }
        let namespace = Text::new(resource.namespace());
        let merged = Merger { schemas, budget: loader.budget }.merge(
            Some(std::mem::take(&mut resource.node)),
            Some(patch),
            None,
        )?;
        let Some(merged) = merged else { return Ok(()) };
        resource.node = merged;
        if !self.allows_kind_change {
            resource.node.map_mut()?.set("kind", Scalar::new(resource.id.gvk.kind.clone(), Tag::String));
        }
        if !self.allows_name_change {
            resource.set_name(&resource.id.name.clone())?;
        }
        resource.set_namespace(&namespace)
    }
}

fn no_target(patch: &Resource, resources: &[Resource]) -> Error {
    let is_similar = |id: &&resource::Id| id.name == patch.id.name && id.gvk.kind == patch.id.gvk.kind;
    let similar = resources.iter().flat_map(Resource::ids).find(is_similar);
    let hint = similar.map(|id| format!(", but there is {id}")).unwrap_or_default();
    error!("the patch has no target: there is no {}{hint}", patch.id)
}

fn apply_json(patch: &json::Patch, resource: &mut Resource, budget: &Budget) -> Result<()> {
    if resource.has_build_annotations() {
        resource.metadata_mut()?.get_or_insert("annotations", Node::empty_map).map_mut()?;
    }
    let size_before = resource.node.size();
    let patched = patch.apply(resource.node.to_value()?).map_err(|error| Error(error.to_string()))?;
    budget.spend(documents::size(&patched).saturating_sub(size_before))?;
    (resource.node, resource.needs_sync) = (Node::from_value(&patched), false);
    resource.stringify("annotations")
}
