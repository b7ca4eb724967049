//! ApplySets (KEP-3659): a parent object records the kinds and namespaces of a set, whose members have its label.
//!
//! The parent lists the old and the new members' kinds before anything is applied, and only the new ones after
//! pruning. So a command that fails halfway leaves no member that the next one cannot find.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use apimachinery::status::reason;
use apimachinery::version::GIT_VERSION;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use go_compat::quote;
use ordered::CollectOrdered;
use sha2::{Digest as _, Sha256};
use tree::{Value, json};

use super::prune::{AppliedObjects, group_kind, resource_of_kind};
use crate::cli::Args;
use crate::discovery::Resource;
use crate::flags::DryRun;
use crate::object::ValueExt as _;
use crate::query::Item;
use crate::rest::{ListOptions, PatchType, WriteOptions};
use crate::{Context, Error, Result, error, fail, log};

const TOOLING: &str = "applyset.kubernetes.io/tooling";
const NAMESPACES: &str = "applyset.kubernetes.io/additional-namespaces";
const KINDS: &str = "applyset.kubernetes.io/contains-group-kinds";
const DEPRECATED_RESOURCES: &str = "applyset.kubernetes.io/contains-group-resources";
const ID_LABEL: &str = "applyset.kubernetes.io/id";
const MEMBER_LABEL: &str = "applyset.kubernetes.io/part-of";
const PARENT_TYPE_LABEL: &str = "applyset.kubernetes.io/is-parent-type";
const FIELD_MANAGER: &str = "kubectl-applyset";

pub fn is_enabled() -> bool {
    std::env::var("KUBECTL_APPLYSET").is_ok_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Where the members of a set are.
#[derive(Clone, Default)]
struct Extent {
    /// By `KIND.GROUP`.
    resources: BTreeMap<String, Rc<Resource>>,
    namespaces: BTreeSet<String>,
}

pub struct ApplySet<'a> {
    context: &'a Context,
    parent: Item,
    id: String,
    options: WriteOptions,
    recorded: Extent,
    applied: Extent,
}

impl<'a> ApplySet<'a> {
    /// `None` without `--applyset`.
    pub fn from_flags(
        context: &'a Context,
        args: &Args,
        options: &WriteOptions,
    ) -> Result<Option<ApplySet<'a>>> {
        let reference = args.string("applyset");
        if reference.is_empty() {
            return Ok(None);
        }
        let (type_name, name) = reference.split_once('/').unwrap_or(("secrets", reference));
        let resource = if name.is_empty() {
            Err(error!("name cannot be blank"))
        } else {
            resource_named(context, type_name)
        };
        let resource =
            resource.map_err(|error| error!("invalid parent reference {}: {error}", quote(reference)))?;
        // A set must not silently move with the context's namespace.
        let (namespace, is_explicit) = context.namespace_and_origin()?;
        let mut errors = Vec::new();
        if resource.namespaced && !is_explicit {
            errors.push(error!("namespace is required to use namespace-scoped ApplySet"));
        }
        if !is_builtin_parent(&resource) {
            errors.extend(check_custom_parent(context, &resource).err());
        }
        Error::aggregate(errors)?;
        let namespace = if resource.namespaced { namespace } else { "" };
        let object = json!({
            "apiVersion": resource.api_version(),
            "kind": resource.kind,
            "metadata": {"name": name, "namespace": namespace},
        });
        let parent = Item::of(resource, object, "");
        let options = WriteOptions {
            field_manager: FIELD_MANAGER.to_owned(),
            subresource: String::new(),
            ..options.clone()
        };
        let (recorded, applied) = Default::default();
        Ok(Some(ApplySet { context, id: id_of(&parent), parent, options, recorded, applied }))
    }

    /// Labels the objects as members, and adds their kinds and namespaces to the parent.
    pub fn admit(&mut self, items: &mut [Item]) -> Result<()> {
        for item in items {
            if item.object["metadata"]["labels"].get(MEMBER_LABEL).is_some() {
                fail!("ApplySet label {} already set in input data", quote(MEMBER_LABEL));
            }
            *item.object.at(&["metadata", "labels", MEMBER_LABEL]) = self.id.as_str().into();
            self.applied.resources.insert(group_kind(&item.resource), item.resource.clone());
            self.applied.namespaces.extend(item.resource.namespaced.then(|| item.namespace.clone()));
        }
        self.recorded = self.read_parent()?;
        let mut both = self.recorded.clone();
        both.resources.extend(self.applied.resources.clone());
        both.namespaces.extend(self.applied.namespaces.clone());
        self.write_parent(&both)
    }

    /// Calls `delete` for the members that were not applied, and then records only the applied ones.
    pub fn prune(&self, applied: &AppliedObjects, delete: &mut dyn FnMut(&Item) -> Result<()>) -> Result<()> {
        let (api, selector) = (self.context.api()?, format!("{MEMBER_LABEL}={}", self.id));
        let (mut obsolete, cluster_scope) = (Vec::new(), ordered::btree_set([String::new()]));
        for resource in self.recorded.resources.values() {
            for namespace in if resource.namespaced { &self.recorded.namespaces } else { &cluster_scope } {
                let others = applied.others(api, resource, namespace, &selector);
                obsolete.extend(others.map_err(|error| {
                    error!("listing {} objects for pruning: {error}", resource.go_kind())
                })?);
            }
        }
        for item in obsolete {
            let slash = if item.namespace.is_empty() { "" } else { "/" };
            delete(&item).map_err(|error| {
                error!(
                    "pruning {} {}{slash}{}: {error}",
                    group_kind(&item.resource),
                    item.namespace,
                    item.name
                )
            })?;
        }
        self.write_parent(&self.applied)
            .map_err(|error| error!("apply and prune succeeded, but ApplySet update failed: {error}"))
    }

    fn read_parent(&self) -> Result<Extent> {
        let Item { resource, namespace, name, .. } = &self.parent;
        let subject = quote(&format!("{}.{}/{name}", resource.plural, resource.group));
        let parent = match self.context.api()?.get(resource, namespace, name) {
            Ok(parent) => parent,
            Err(error) if !error.is_not_found() => {
                fail!("failed to fetch ApplySet parent object {subject}: {error}")
            }
            Err(_) if is_builtin_parent(resource) => return Ok(Extent::default()),
            Err(_) => fail!("custom resource ApplySet parents cannot be created automatically"),
        };
        if let Some(problem) = ownership_problem(&parent, &self.id) {
            fail!("ApplySet parent object {subject} {problem}");
        }
        let annotations = &parent["metadata"]["annotations"];
        let resources = recorded_resources(self.context, annotations)
            .map_err(|error| error!("parsing ApplySet annotation on {subject}: {error}"))?;
        let namespaces =
            split(&annotations[NAMESPACES]).chain(resource.namespaced.then_some(namespace.as_str()));
        Ok(Extent {
            resources: resources.into_iter().map(|resource| (group_kind(&resource), resource)).collect_map(),
            namespaces: namespaces.map(str::to_owned).collect_set(),
        })
    }

    fn write_parent(&self, extent: &Extent) -> Result<()> {
        if self.options.dry_run == DryRun::Client {
            return Ok(());
        }
        let kinds: Vec<&str> = extent.resources.keys().map(String::as_str).collect();
        let namespaces: Vec<&str> = extent
            .namespaces
            .iter()
            .map(String::as_str)
            .filter(|name| *name != self.parent.namespace)
            .collect();
        let annotations = [
            (TOOLING, format!("kubectl/{GIT_VERSION}")),
            (KINDS, kinds.join(",")),
            (NAMESPACES, namespaces.join(",")),
        ];
        let mut parent = self.parent.object.clone();
        *parent.at(&["metadata", "annotations"]) = annotations.into_iter().collect();
        *parent.at(&["metadata", "labels", ID_LABEL]) = self.id.as_str().into();
        let api = self.context.api()?;
        let send = |force| {
            self.parent.patch(
                api,
                PatchType::Apply,
                &parent,
                &WriteOptions { force: Some(force), ..self.options.clone() },
            )
        };
        let written = send(false).or_else(|error| {
            if !error.has_reason(reason::CONFLICT) {
                return Err(error);
            }
            log::warning(&format!(
                "WARNING: failed to update ApplySet: {error}\nApplySet field manager {FIELD_MANAGER} should own these \
                 fields. Retrying with conflicts forced."
            ));
            send(true)
        });
        written.map(drop).map_err(|error| error!("failed to update ApplySet: {error}"))
    }
}

fn id_of(parent: &Item) -> String {
    let identity =
        format!("{}.{}.{}.{}", parent.name, parent.namespace, parent.resource.kind, parent.resource.group);
    format!("applyset-{}-v1", URL_SAFE_NO_PAD.encode(Sha256::digest(identity)))
}

fn is_builtin_parent(resource: &Resource) -> bool {
    resource.group.is_empty() && matches!(resource.plural.as_str(), "secrets" | "configmaps")
}

fn check_custom_parent(context: &Context, resource: &Resource) -> Result<()> {
    let definitions = Resource::builtin("apiextensions.k8s.io/v1", "customresourcedefinitions");
    let permitted = (context.api()?.list(&definitions, "", &ListOptions::labels(PARENT_TYPE_LABEL)))
        .map_err(|error| error!("identifying allowed custom resource parent types: {error}"))?;
    if !permitted.iter().any(|definition| definition.name() == resource.qualified_plural()) {
        fail!("resource {} is not permitted as an ApplySet parent", quote(&resource.go_resource()));
    }
    Ok(())
}

/// Why an existing object is not the parent of this set.
fn ownership_problem(parent: &Value, id: &str) -> Option<String> {
    let Some(tooling) = parent["metadata"]["annotations"][TOOLING].as_str() else {
        return Some(format!("already exists and is missing required annotation {}", quote(TOOLING)));
    };
    let tool = tooling.rsplit_once('/').map_or(tooling, |(name, _)| name);
    if tool != "kubectl" {
        return Some(format!(
            "already exists and is managed by tooling {} instead of \"kubectl\"",
            quote(tool)
        ));
    }
    match parent["metadata"]["labels"][ID_LABEL].as_str() {
        None => Some(format!("exists and does not have required label {ID_LABEL}")),
        Some(found) if found == id => None,
        Some(found) => Some(format!(
            "exists and has incorrect value for label {} (got: {found}, want: {id})",
            quote(ID_LABEL)
        )),
    }
}

fn recorded_resources(context: &Context, annotations: &Value) -> Result<Vec<Rc<Resource>>> {
    if annotations.get(KINDS).is_some() {
        let resources = split(&annotations[KINDS]).map(|text| {
            let (kind, group) = text.split_once('.').unwrap_or((text, ""));
            resource_of_kind(context, group, "", kind)
        });
        return (resources.collect::<Result<_>>()).map_err(|error| {
            error!("could not find mapping for kind in {} annotation: {error}", quote(KINDS))
        });
    }
    if annotations[DEPRECATED_RESOURCES].text().is_empty() {
        fail!("kubectl requires the {} annotation to be set on all ApplySet parent objects", quote(KINDS));
    }
    let resources = split(&annotations[DEPRECATED_RESOURCES]).map(|name| resource_named(context, name));
    (resources.collect::<Result<_>>()).map_err(|error| {
        error!("invalid group resource in {} annotation: {error}", quote(DEPRECATED_RESOURCES))
    })
}

/// Finds `NAME` or `NAME.GROUP`.
fn resource_named(context: &Context, text: &str) -> Result<Rc<Resource>> {
    let (name, group) = text.split_once('.').unwrap_or((text, ""));
    (context.find_resource(|discovery| discovery.by_name(group, "", name))?)
        .ok_or_else(|| error!("no matches for {group}/, Resource={name}"))
}

fn split(annotation: &Value) -> impl Iterator<Item = &str> {
    annotation.text().split(',').filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_set_s_parent_is_used() {
        for (tooling, id, problem) in [
            (Some("kubectl/v1.30.0"), Some("a"), None),
            (None, Some("a"), Some("missing required annotation")),
            (Some("helm/v3"), Some("a"), Some("managed by tooling \"helm\"")),
            (Some("kubectl"), None, Some("does not have required label")),
            (Some("kubectl/v1"), Some("b"), Some("(got: b, want: a)")),
        ] {
            let mut parent = Value::Null;
            *parent.at(&["metadata", "annotations", TOOLING]) = tooling.into();
            *parent.at(&["metadata", "labels", ID_LABEL]) = id.into();
            let found = ownership_problem(&parent, "a");
            assert_eq!(found.is_some(), problem.is_some(), "{found:?}");
            assert!(found.unwrap_or_default().contains(problem.unwrap_or_default()));
        }
    }
}
