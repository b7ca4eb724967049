//! Maintains the IngressClass and the GatewayClass named `corten`.

use std::sync::Arc;

use client::{Client, Kind as _, Object as _, Patch};
use tree::{Value, json};

use super::observer::Observer;
use super::{CLASS_NAME, CONTROLLER, Mode};
use crate::translate::IngressClass;
use crate::translate::gateway::{self, objects};

const DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
/// Marks a class that we have made the default, and so may demote.
const AUTOMATIC: &str = "corten.dev/automatic-default";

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
    /// Otherwise new Ingresses would be given a class that nothing serves.
    Delete,
}

/// Pure.
fn plan(mode: Mode, classes: &[Arc<IngressClass>]) -> Option<Action> {
    let has_other_default = classes.iter().any(|class| class.name() != CLASS_NAME && is_default(class));
    match classes.iter().find(|class| class.name() == CLASS_NAME) {
        None => (mode == Mode::Enabled).then_some(Action::Create { is_default: !has_other_default }),
        Some(own) if !is_ours(own) => None,
        Some(_) if mode != Mode::Enabled => Some(Action::Delete),
        Some(own) => (has_other_default && has(own, AUTOMATIC)).then_some(Action::Demote),
    }
}

#[derive(Default)]
pub struct Classes {
    /// It is logged once.
    last_error: Option<String>,
}

impl Classes {
    /// Returns false if a write has failed.
    pub async fn reconcile(&mut self, client: &Client, mode: Mode, observer: &Observer) -> bool {
        // The informers may lag behind our own writes.
        let error = write(client, mode, observer)
            .await
            .err()
            .filter(|it| !it.is_already_exists() && !it.is_not_found());
        let error = error.map(|error| error.chain());
        if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
            tracing::warn!("writing the class {CLASS_NAME}: {error}");
        }
        self.last_error = error;
        self.last_error.is_none()
    }
}

async fn write(client: &Client, mode: Mode, observer: &Observer) -> client::Result<()> {
    let classes = client.dynamic(&IngressClass::gvr());
    match plan(mode, &observer.classes.store().list()) {
        None => {}
        Some(Action::Create { is_default }) => {
            let annotations: Value =
                [DEFAULT, AUTOMATIC].into_iter().filter(|_| is_default).map(|key| (key, "true")).collect();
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
        for (mode, classes, expect) in [
            (Mode::Enabled, vec![class("nginx", "nginx", &[])], Some(Action::Create { is_default: true })),
            (Mode::Enabled, vec![other.clone()], Some(Action::Create { is_default: false })),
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
}
