//! Sends the requests for the next objects of an apply together, so that they cost one round trip and not one each.
//!
//! Any objects are read together. Only neighbors of one kind that cannot need each other are created together, so
//! a ConfigMap still exists before the Deployment that follows it.

use std::collections::VecDeque;

use apimachinery::status::reason;
use futures::future::join_all;
use http::Method;
use tree::Value;

use super::client_side::new_object;
use crate::Result;
use crate::flags::DryRun;
use crate::object::ValueExt as _;
use crate::query::Item;
use crate::rest::{Api, Request, WriteOptions, block_on, decode};

/// Small enough that an object is read only moments before it is written.
const WINDOW: usize = 32;

/// The kinds for which the order of creation among their own objects has no effect. Services compete for ports,
/// pods for nodes, and roles grant the right to create the next role.
const INDEPENDENT_RESOURCES: [(&str, &str); 4] =
    [("", "configmaps"), ("", "secrets"), ("", "serviceaccounts"), ("apps", "deployments")];

/// What is known about an object when its turn comes.
pub enum Progress {
    Missing,
    Found(Value),
    /// It was missing, and this is the response to creating it.
    Created(Result<Value>),
}

#[derive(Default)]
pub struct Pipeline {
    results: VecDeque<Option<Progress>>,
}

impl Pipeline {
    /// The progress of the first of the `remaining` items. Must be called once for each item, in order.
    ///
    /// `None` means that the caller must read it: an error may be cured by the objects in between, such as a role.
    pub fn next(&mut self, api: &Api, options: &WriteOptions, remaining: &[Item]) -> Option<Progress> {
        if self.results.is_empty() && remaining.len() > 1 {
            let window = &remaining[..window_length(remaining)];
            self.results = block_on(join_all(window.iter().map(|item| read(api, item)))).into();
        }
        let missing =
            self.results.iter().take_while(|result| matches!(result, Some(Progress::Missing))).count();
        let group = &remaining[..independent_length(&remaining[..missing])];
        if group.len() > 1 && options.dry_run != DryRun::Client {
            let created = block_on(join_all(group.iter().map(|item| create(api, options, item))));
            self.results.iter_mut().zip(created).for_each(|(result, created)| *result = created);
        }
        self.results.pop_front().flatten()
    }
}

/// How many of the first items may be created together.
fn independent_length(items: &[Item]) -> usize {
    let is_independent = |item: &&Item| {
        item.resource == items[0].resource
            && INDEPENDENT_RESOURCES.contains(&(&item.resource.group, &item.resource.plural))
    };
    items.iter().take_while(is_independent).count()
}

/// A window ends before an object that it already has, since the first write changes what the second must see.
fn window_length(items: &[Item]) -> usize {
    let same = |a: &Item, b: &Item| {
        a.name == b.name && a.namespace == b.namespace && a.resource.plural == b.resource.plural
    };
    let is_new =
        |position: &usize| !items[..*position].iter().any(|earlier| same(earlier, &items[*position]));
    (0..items.len().min(WINDOW)).take_while(is_new).count()
}

async fn read(api: &Api, item: &Item) -> Option<Progress> {
    let request = Request::object(Method::GET, &item.resource, &item.namespace, &item.name, "").ok()?;
    match api.fetch(request).await {
        Ok(body) => decode(&body).ok().map(Progress::Found),
        Err(error) => error.is_not_found().then_some(Progress::Missing),
    }
}

async fn create(api: &Api, options: &WriteOptions, item: &Item) -> Option<Progress> {
    let mut object = new_object(item);
    object.at(&["metadata"]).remove_field("resourceVersion");
    let request = Request::collection(Method::POST, &item.resource, &item.namespace).ok()?;
    match api.fetch(options.add_to(request).json(&object)).await {
        // Creations can collide in the status of a ResourceQuota. This one is repeated alone.
        Err(error) if error.has_reason(reason::CONFLICT) => None,
        response => Some(Progress::Created(response.and_then(|body| decode(&body)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::Resource;

    #[test]
    fn only_neighbors_of_an_independent_kind_are_created_together() {
        for (plurals, expected) in [
            (vec!["secrets", "secrets", "configmaps", "secrets"], 2),
            (vec!["services", "services"], 0),
            (vec![], 0),
        ] {
            let item = |plural: &&str| Item::of(Resource::builtin("v1", plural).into(), Value::Null, "");
            assert_eq!(independent_length(&plurals.iter().map(item).collect::<Vec<_>>()), expected);
        }
    }

    #[test]
    fn a_window_has_each_object_once() {
        let item = |name: usize| {
            let object = tree::json!({"metadata": {"name": name.to_string()}});
            Item::of(Resource::builtin("v1", "pods").into(), object, "")
        };
        for (names, expected) in [(vec![1, 2, 3], 3), (vec![1, 2, 1, 3], 2), ((0..100).collect(), WINDOW)] {
            assert_eq!(window_length(&names.into_iter().map(item).collect::<Vec<_>>()), expected);
        }
    }
}
