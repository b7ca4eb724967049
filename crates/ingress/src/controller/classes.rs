//! Maintains the IngressClass and the GatewayClass named `corten`.
//!
//! In a new cluster, that IngressClass also stands for the classes of the controllers that users come from.
//! Those get no object, which would keep the real controller's chart from installing. An annotation lists them,
//! and a name leaves it for good when another controller has that class: removing that controller must not
//! publish its Ingresses here.
//!
//! The class exists only while the Ingress is enabled. So the names that are still available are also kept in an
//! annotation of `kube-system`, which only a new cluster gets. An older one may have had other controllers.

use std::sync::Arc;

use api::core::v1::Namespace;
use client::{Client, Kind as _, Object as _, Patch, Store};
use tree::{Value, json};

use super::observer::Observer;
use super::{CLASS_NAME, CONTROLLER, Mode};
use crate::translate::IngressClass;
use crate::translate::gateway::{self, objects};

const DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
/// Marks a class that we have made the default, and so may demote.
const AUTOMATIC: &str = "corten.dev/automatic-default";
/// The names that our class also stands for, with commas between them.
const ALIASES: &str = "corten.dev/class-aliases";
const DEFAULT_ALIASES: [&str; 2] = ["nginx", "traefik"];
const MARKED_NAMESPACE: &str = "kube-system";
/// The cluster's mark: the names that our class gets when it is created, in the same form.
pub const AVAILABLE_ALIASES: &str = "corten.dev/available-ingress-classes";

fn names(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|name| !name.is_empty())
}

fn aliases(class: &IngressClass) -> Vec<&str> {
    let list = class.metadata.annotations.as_ref().and_then(|all| all.get(ALIASES));
    list.into_iter().flat_map(|list| names(list)).collect()
}

fn is_unclaimed(name: &str, classes: &[Arc<IngressClass>]) -> bool {
    classes.iter().all(|class| class.name() != name || is_ours(class))
}

/// The default aliases that no other controller has now, and that the user has not taken from our class.
fn eligible_aliases(classes: &[Arc<IngressClass>]) -> Vec<&'static str> {
    let own = classes.iter().find(|class| class.name() == CLASS_NAME && is_ours(class));
    let is_kept = |name: &str| own.is_none_or(|own| aliases(own).contains(&name));
    DEFAULT_ALIASES.into_iter().filter(|name| is_unclaimed(name, classes) && is_kept(name)).collect()
}

/// Whether our class stands for one of this name, which has no object. `None` while that is not known.
pub fn is_alias(name: &str, classes: &Store<IngressClass>) -> Option<bool> {
    match classes.get("", CLASS_NAME) {
        Some(own) => Some(is_ours(&own) && aliases(&own).contains(&name)),
        None => (!DEFAULT_ALIASES.contains(&name)).then_some(false),
    }
}

fn has(class: &IngressClass, annotation: &str) -> bool {
    class
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(annotation))
        .is_some_and(|value| value == "true")
}

pub fn is_ours(class: &IngressClass) -> bool {
    class.spec.controller.as_deref() == Some(CONTROLLER)
}

pub fn is_default(class: &IngressClass) -> bool {
    has(class, DEFAULT)
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Create {
        is_default: bool,
    },
    Demote,
    SetAliases {
        aliases: String,
        resource_version: Option<String>,
    },
    /// Otherwise new Ingresses would be given a class that nothing serves.
    Delete,
}

/// Pure.
fn plan(mode: Mode, classes: &[Arc<IngressClass>]) -> Option<Action> {
    let has_other_default = classes.iter().any(|class| class.name() != CLASS_NAME && is_default(class));
    let unclaimed = |names: &[&str]| {
        Vec::from_iter(names.iter().copied().filter(|name| is_unclaimed(name, classes))).join(",")
    };
    match classes.iter().find(|class| class.name() == CLASS_NAME) {
        None => (mode == Mode::Enabled).then_some(Action::Create { is_default: !has_other_default }),
        Some(own) if !is_ours(own) => None,
        Some(_) if mode != Mode::Enabled => Some(Action::Delete),
        Some(own) if unclaimed(&aliases(own)) != aliases(own).join(",") => Some(Action::SetAliases {
            aliases: unclaimed(&aliases(own)),
            resource_version: own.metadata.resource_version.clone(),
        }),
        Some(own) => (has_other_default && has(own, AUTOMATIC)).then_some(Action::Demote),
    }
}

#[derive(Default)]
pub struct Classes {
    /// It is logged once.
    last_error: Option<String>,
    /// The cluster's mark is known to have no other names.
    marked: Option<Vec<&'static str>>,
}

impl Classes {
    /// Returns false if a write has failed.
    pub async fn reconcile(&mut self, client: &Client, mode: Mode, observer: &Observer) -> bool {
        let error = write(client, mode, observer, &mut self.marked).await.err();
        // The informers may lag behind our own writes.
        let error = error.filter(|it| !it.is_already_exists() && !it.is_not_found() && !it.is_conflict());
        let error = error.map(|error| error.chain());
        if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
            tracing::warn!("writing the class {CLASS_NAME}: {error}");
        }
        self.last_error = error;
        self.last_error.is_none() && self.marked.is_some()
    }
}

/// Marks a cluster that has just been created, and so has had no other controller.
pub async fn mark_new_cluster(client: &Client) -> client::Result<()> {
    let annotations: Value = [(AVAILABLE_ALIASES, DEFAULT_ALIASES.join(",").as_str())].into_iter().collect();
    let object = json!({"apiVersion": "v1", "kind": "Namespace",
        "metadata": {"name": MARKED_NAMESPACE, "annotations": annotations}});
    let patch = Patch::Apply { object, field_manager: crate::AGENT.to_owned(), force: true };
    client.dynamic(&Namespace::gvr()).patch("", MARKED_NAMESPACE, &patch, "").await.map(drop)
}

/// Takes all names but the `eligible` ones from the cluster's mark, and returns the rest. `None` without a mark.
async fn narrow_mark(client: &Client, eligible: &[&str]) -> client::Result<Option<String>> {
    let namespaces = client.dynamic(&Namespace::gvr());
    let namespace = namespaces.get("", MARKED_NAMESPACE).await?;
    let Some(old) = namespace["metadata"]["annotations"][AVAILABLE_ALIASES].as_str() else { return Ok(None) };
    let new = Vec::from_iter(names(old).filter(|name| eligible.contains(name))).join(",");
    if new != old {
        let version = namespace["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        namespaces.patch("", MARKED_NAMESPACE, &set_annotation(AVAILABLE_ALIASES, &new, version), "").await?;
    }
    Ok(Some(new))
}

/// With the version, a stale read cannot bring a name back.
fn set_annotation(key: &str, value: &str, version: &str) -> Patch {
    let annotations: Value = [(key, value)].into_iter().collect();
    Patch::Merge(json!({"metadata": {"resourceVersion": version, "annotations": annotations}}))
}

async fn write(
    client: &Client,
    mode: Mode,
    observer: &Observer,
    marked: &mut Option<Vec<&'static str>>,
) -> client::Result<()> {
    let existing = observer.classes.store().list();
    let (action, eligible) = (plan(mode, &existing), eligible_aliases(&existing));
    let mut available = None;
    if marked.as_ref() != Some(&eligible) || matches!(action, Some(Action::Create { .. })) {
        *marked = None;
        available = narrow_mark(client, &eligible).await?;
        *marked = Some(eligible);
    }
    let classes = client.dynamic(&IngressClass::gvr());
    match action {
        None => {}
        Some(Action::Create { is_default }) => {
            let aliases = available.as_deref().map(|names| (ALIASES, names));
            let marks = [DEFAULT, AUTOMATIC].into_iter().filter(|_| is_default).map(|key| (key, "true"));
            let annotations: Value = marks.chain(aliases).collect();
            let class = json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
                "metadata": {"name": CLASS_NAME, "annotations": annotations}, "spec": {"controller": CONTROLLER}});
            classes.create("", &class).await?;
        }
        Some(Action::Demote) => {
            let annotations: Value = [DEFAULT, AUTOMATIC].into_iter().map(|key| (key, Value::Null)).collect();
            classes
                .patch("", CLASS_NAME, &Patch::Merge(json!({"metadata": {"annotations": annotations}})), "")
                .await?;
        }
        Some(Action::SetAliases { aliases, resource_version }) => {
            let patch = set_annotation(ALIASES, &aliases, &resource_version.unwrap_or_default());
            classes.patch("", CLASS_NAME, &patch, "").await?;
        }
        Some(Action::Delete) => classes.delete("", CLASS_NAME, &client::background()).await?,
    }
    if mode == Mode::Enabled && observer.gateways.as_ref().is_some_and(|it| it.lacks_class(CLASS_NAME)) {
        let class = json!({"apiVersion": format!("{}/v1", objects::GROUP), "kind": objects::CLASS.name,
            "metadata": {"name": CLASS_NAME}, "spec": {"controllerName": gateway::CONTROLLER}});
        client.dynamic(&objects::CLASS.gvr()).create("", &class).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ours_is_the_default_only_where_there_is_no_other() {
        let class = |name: &str, controller: &str, annotations: &[&str]| {
            let annotations: Value = annotations.iter().map(|key| (*key, "true")).collect();
            let class = json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"controller": controller}});
            Arc::new(tree::from_value::<IngressClass>(class).unwrap())
        };
        let (other, automatic) =
            (class("nginx", "nginx", &[DEFAULT]), class(CLASS_NAME, CONTROLLER, &[DEFAULT, AUTOMATIC]));
        let create = |is_default| Some(Action::Create { is_default });
        for (mode, classes, expect) in [
            (Mode::Enabled, vec![class("nginx", "nginx", &[])], create(true)),
            (Mode::Enabled, vec![other.clone()], create(false)),
            (Mode::Enabled, vec![automatic.clone()], None),
            (Mode::Enabled, vec![automatic.clone(), other.clone()], Some(Action::Demote)),
            (Mode::Enabled, vec![class(CLASS_NAME, CONTROLLER, &[DEFAULT]), other], None),
            (Mode::Disabled, vec![automatic], Some(Action::Delete)),
            (Mode::Disabled, vec![class(CLASS_NAME, "nginx", &[])], None),
            (Mode::Disabled, vec![], None),
        ] {
            assert_eq!(plan(mode, &classes), expect, "{mode:?} {classes:?}");
        }
    }

    #[test]
    fn an_alias_ends_for_good_when_another_controller_has_its_class() {
        let class = |name: &str, controller: &str, aliases: &str| {
            let annotations: Value = [(ALIASES, aliases)].into_iter().collect();
            let class = json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"controller": controller}});
            Arc::new(tree::from_value::<IngressClass>(class).unwrap())
        };
        let (own, reduced) =
            (class(CLASS_NAME, CONTROLLER, "nginx, traefik"), class(CLASS_NAME, CONTROLLER, "traefik"));
        assert_eq!(plan(Mode::Enabled, &[own.clone(), class("nginx", CONTROLLER, "")]), None);
        let expect = Action::SetAliases { aliases: "traefik".to_owned(), resource_version: None };
        assert_eq!(plan(Mode::Enabled, &[own, class("nginx", "k8s.io/ingress-nginx", "")]), Some(expect));
        assert_eq!(plan(Mode::Enabled, std::slice::from_ref(&reduced)), None);

        assert_eq!(eligible_aliases(&[]), DEFAULT_ALIASES);
        assert_eq!(eligible_aliases(&[class("traefik", "traefik.io/ingress-controller", "")]), ["nginx"]);
        assert_eq!(eligible_aliases(std::slice::from_ref(&reduced)), ["traefik"]);

        let store = Store::new();
        assert_eq!(["nginx", "haproxy"].map(|name| is_alias(name, &store)), [None, Some(false)]);
        store.put(reduced);
        assert_eq!(["nginx", "traefik"].map(|name| is_alias(name, &store)), [Some(false), Some(true)]);
    }
}
