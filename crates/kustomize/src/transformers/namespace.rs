//! `namespace`: moves objects into a namespace.

use tree::Text;

use super::Environment;
use crate::Result;
use crate::field_spec::FieldSpec;
use crate::fields::Fields;
use crate::node::{Node, Tag};
use crate::resource::{self, Resource};

#[derive(Debug)]
pub struct Namespace {
    name: Text,
    keeps_existing: bool,
    /// The field and value of the bindings' subjects that move too.
    subjects: Option<(&'static str, &'static str)>,
}

impl Namespace {
    pub fn new(name: Text) -> Namespace {
        Namespace { name, keeps_existing: false, subjects: Some(("name", "default")) }
    }

    pub fn read(fields: &mut Fields, name: Text) -> Result<Namespace> {
        let namespace = Namespace { keeps_existing: fields.flag("unsetOnly")?, ..Namespace::new(name) };
        match fields.text("setRoleBindingSubjects")?.as_str() {
            "" | "defaultOnly" => Ok(namespace),
            "allServiceAccounts" => Ok(Namespace { subjects: Some(("kind", "ServiceAccount")), ..namespace }),
            "none" => Ok(Namespace { subjects: None, ..namespace }),
            _ => fail!("setRoleBindingSubjects must be defaultOnly, allServiceAccounts or none"),
        }
    }

    pub fn apply(
        &self,
        resources: &mut [Resource],
        specs: &[FieldSpec],
        environment: Environment,
    ) -> Result<()> {
        if self.name.is_empty() {
            return Ok(());
        }
        environment.loader.budget.spend(self.name.len().saturating_mul(resources.len()))?;
        for resource in resources.iter_mut() {
            resource.remember_id();
            resource.change(environment.schemas, |resource| self.move_object(resource, specs))?;
        }
        resource::refuse_duplicates(&*resources)
    }

    pub fn move_object(&self, resource: &mut Resource, specs: &[FieldSpec]) -> Result<()> {
        if !resource.id.is_cluster_scoped() {
            self.set(resource.metadata_mut()?.get_or_insert("namespace", Node::default))?;
        }
        let Resource { id, node, .. } = resource;
        let is_binding = |kind: &str| matches!(kind, "RoleBinding" | "ClusterRoleBinding");
        if let Some((field, value)) = self.subjects.filter(|_| is_binding(&id.gvk.kind))
            && let Some(Node::List(subjects)) = node.get_mut("subjects")
        {
            for subject in subjects.iter_mut().filter(|subject| subject.text_at(&[field]) == value) {
                self.set(subject.map_mut()?.get_or_insert("namespace", Node::default))?;
            }
        }
        let is_core = id.gvk.group.is_empty() && id.gvk.version == "v1";
        let applies = |spec: &&FieldSpec| match spec.path.as_str() {
            "metadata/namespace" => false,
            "metadata/name" => is_core,
            "subjects/namespace" => !is_binding(&spec.gvk.kind),
            _ => true,
        };
        let initial = Node::scalar("", Tag::String);
        specs
            .iter()
            .filter(applies)
            .try_for_each(|spec| spec.visit(&id.gvk, node, Some(&initial), &mut |field| self.set(field)))
    }

    fn set(&self, field: &mut Node) -> Result<()> {
        if !self.keeps_existing || field.text().is_empty() {
            field.scalar_mut()?.set(self.name.clone(), Tag::String);
        }
        Ok(())
    }
}
