//! `--prune` without an ApplySet: finds objects that were applied once, but not this time.

use std::collections::{BTreeSet, HashSet};
use std::rc::Rc;

use apimachinery::gvk;
use go_compat::quote;
use tree::Value;

use crate::cli::Args;
use crate::discovery::Resource;
use crate::object::{ValueExt as _, with_group};
use crate::query::Item;
use crate::rest::{Api, ListOptions};
use crate::{Context, Result, error, fail, last_applied, log};

const DEFAULT_KINDS: [&str; 16] = [
    "core/v1/ConfigMap",
    "core/v1/Endpoints",
    "core/v1/PersistentVolumeClaim",
    "core/v1/Pod",
    "core/v1/ReplicationController",
    "core/v1/Secret",
    "core/v1/Service",
    "batch/v1/Job",
    "batch/v1/CronJob",
    "networking.k8s.io/v1/Ingress",
    "apps/v1/DaemonSet",
    "apps/v1/Deployment",
    "apps/v1/ReplicaSet",
    "apps/v1/StatefulSet",
    "core/v1/Namespace",
    "core/v1/PersistentVolume",
];

/// What this command has applied, and so must not be pruned.
#[derive(Default)]
pub struct AppliedObjects {
    pub namespaces: BTreeSet<String>,
    uids: HashSet<String>,
}

impl AppliedObjects {
    /// `live` is the item's object on the server.
    pub fn add(&mut self, item: &Item, live: &Value) {
        self.namespaces.extend(item.resource.namespaced.then(|| item.namespace.clone()));
        self.uids.insert(live["metadata"]["uid"].text().to_owned());
    }

    /// The selected objects of a resource that were not applied.
    pub fn others(
        &self,
        api: &Api,
        resource: &Rc<Resource>,
        namespace: &str,
        selector: &str,
    ) -> Result<Vec<Item>> {
        let objects = api.list(resource, namespace, &ListOptions::labels(selector))?.into_iter();
        let others = objects.filter(|object| !self.uids.contains(object["metadata"]["uid"].text()));
        Ok(others.map(|object| Item::of(resource.clone(), object, "")).collect())
    }
}

pub struct Pruner<'a> {
    context: &'a Context,
    selector: &'a str,
    /// Empty for the default kinds.
    allowlist: Vec<Rc<Resource>>,
}

impl<'a> Pruner<'a> {
    /// `None` without `--prune`.
    pub fn from_flags(context: &'a Context, args: &'a Args) -> Result<Option<Pruner<'a>>> {
        if !args.bool("prune") {
            return Ok(None);
        }
        let allowlist =
            args.list("prune-allowlist").iter().map(|kind| resolve(context, kind)).collect::<Result<_>>()?;
        Ok(Some(Pruner { context, selector: args.string("selector"), allowlist }))
    }

    /// Visits the obsolete objects: those of each applied namespace, then the cluster-scoped ones.
    pub fn visit_obsolete(
        &self,
        applied: &AppliedObjects,
        each: &mut dyn FnMut(&Item) -> Result<()>,
    ) -> Result<()> {
        let resources =
            self.resources().map_err(|error| error!("error retrieving RESTMappings to prune: {error}"))?;
        for namespace in
            applied.namespaces.iter().map(String::as_str).filter(|name| !name.is_empty()).chain([""])
        {
            for resource in resources.iter().filter(|resource| resource.namespaced != namespace.is_empty()) {
                let was_applied = |item: &&Item| {
                    item.object["metadata"]["annotations"].get(last_applied::ANNOTATION).is_some()
                };
                let others = applied.others(self.context.api()?, resource, namespace, self.selector);
                others
                    .and_then(|others| others.iter().filter(was_applied).try_for_each(&mut *each))
                    .map_err(|error| {
                        let scope = if resource.namespaced { "namespaced" } else { "nonNamespaced" };
                        error!("error pruning {scope} object {}: {error}", resource.go_kind())
                    })?;
            }
        }
        Ok(())
    }

    fn resources(&self) -> Result<Vec<Rc<Resource>>> {
        if !self.allowlist.is_empty() {
            return Ok(self.allowlist.clone());
        }
        log::warning(
            "Deprecated: kubectl apply will no longer prune non-namespaced resources by default when used with the \
             --namespace flag in a future release. To preserve the current behaviour, list the resources you want to \
             target explicitly in the --prune-allowlist flag.",
        );
        DEFAULT_KINDS.iter().map(|kind| resolve(self.context, kind)).collect()
    }
}

fn resolve(context: &Context, text: &str) -> Result<Rc<Resource>> {
    let &[group, version, kind] = text.split('/').collect::<Vec<_>>().as_slice() else {
        fail!("invalid GroupVersionKind format: {text}, please follow <group/version/kind>");
    };
    resource_of_kind(context, if group == "core" { "" } else { group }, version, kind)
}

/// An empty `version` means the preferred one.
pub(super) fn resource_of_kind(
    context: &Context,
    group: &str,
    version: &str,
    kind: &str,
) -> Result<Rc<Resource>> {
    context.find_resource(|discovery| discovery.by_kind(group, version, kind))?.ok_or_else(|| match version {
        "" => error!("no matches for kind {} in group {}", quote(kind), quote(group)),
        _ => error!(
            "no matches for kind {} in version {}",
            quote(kind),
            quote(&gvk::api_version(group, version))
        ),
    })
}

/// As Go prints a `GroupKind`: `Deployment.apps`.
pub(super) fn group_kind(resource: &Resource) -> String {
    with_group(&resource.kind, &resource.group)
}
