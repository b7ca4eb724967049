//! Reads the next objects of an apply together, so that they cost one round trip and not one each.

use std::collections::VecDeque;

use futures::future::join_all;
use http::Method;
use tree::Value;

use crate::query::Item;
use crate::rest::{Api, Request, block_on, decode};

/// Small enough that an object is read only moments before it is written.
const WINDOW: usize = 32;

/// What the server had when an object was read.
pub enum LiveObject {
    Missing,
    Found(Value),
}

#[derive(Default)]
pub struct ReadAhead {
    results: VecDeque<Option<LiveObject>>,
}

impl ReadAhead {
    /// The state of the first of the `remaining` items. Must be called once for each item, in order.
    ///
    /// `None` means that the caller must read it: an error may be cured by the objects in between, such as a role.
    pub fn next(&mut self, api: &Api, remaining: &[Item]) -> Option<LiveObject> {
        if self.results.is_empty() && remaining.len() > 1 {
            let window = &remaining[..window_length(remaining)];
            self.results = block_on(join_all(window.iter().map(|item| read(api, item)))).into();
        }
        self.results.pop_front().flatten()
    }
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

async fn read(api: &Api, item: &Item) -> Option<LiveObject> {
    let request = Request::object(Method::GET, &item.resource, &item.namespace, &item.name, "").ok()?;
    match api.fetch(request).await {
        Ok(body) => decode(&body).ok().map(LiveObject::Found),
        Err(error) => error.is_not_found().then_some(LiveObject::Missing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::Resource;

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
