//! The namespace workload: a namespace that is repeatedly created, and deleted with its contents.

use api::core::v1::{ConfigMap, Namespace};
use client::Key;
use jiff::Timestamp;
use tree::json;

use super::{TRANSIENT_NAMESPACE, UserRequest, Workload, create, delete};
use crate::simulation::random::Random;
use crate::simulation::state::State;

pub struct Namespaces;

impl Workload for Namespaces {
    fn controller(&self) -> &'static str {
        "namespace-controller"
    }

    fn user_request(&mut self, random: &Random, state: &State) -> Option<UserRequest> {
        if state.get::<Namespace>(&Key::new("", TRANSIENT_NAMESPACE)).is_none() {
            return Some(create::<Namespace>("", json!({"metadata": {"name": TRANSIENT_NAMESPACE}})));
        }
        if random.chance(600) {
            let object = json!({"metadata": {"name": format!("left-{}", random.of(1..=9))}});
            return Some(create::<ConfigMap>(TRANSIENT_NAMESPACE, object));
        }
        Some(delete::<Namespace>("", TRANSIENT_NAMESPACE, random))
    }

    fn divergence(&self, state: &State, _now: Timestamp) -> Option<String> {
        state.everything().find_map(|(plural, key, _)| {
            let lives =
                key.namespace.is_empty() || state.get::<Namespace>(&Key::new("", &key.namespace)).is_some();
            (!lives).then(|| format!("{plural} {key} has outlived its namespace"))
        })
    }
}
