//! Kustomize's strategic merge, which is not the API server's.
//!
//! The items of a patch come first in a merged list, some lists have two keys, and only the directive `$patch`
//! exists. It also visits the parts that the patch does not name: there it drops fields without a value, and
//! keeps the last of several items with the same key.

use std::collections::HashSet;

use tree::Text;

use crate::budget::Budget;
use crate::node::{Node, Tag};
use crate::resource::Gvk;
use crate::schema::{Schema, Schemas};
use crate::{Context as _, Result};

const DIRECTIVE: &str = "$patch";

#[derive(PartialEq)]
enum Directive {
    Merge,
    Replace,
    Delete,
}

impl Directive {
    fn of(node: &Node) -> Result<Directive> {
        match node.get(DIRECTIVE).map(Node::raw_text) {
            None | Some("merge") => Ok(Directive::Merge),
            Some("replace") => Ok(Directive::Replace),
            Some("delete") => Ok(Directive::Delete),
            Some(other) => fail!("unknown patch strategy {other:?}"),
        }
    }
}

pub struct Merger<'a> {
    pub schemas: &'a Schemas,
    pub budget: &'a Budget,
}

impl<'a> Merger<'a> {
    /// `None` stands for a field that is absent, before or after.
    pub fn merge(
        &self,
        old: Option<Node>,
        patch: Option<&Node>,
        schema: Option<Schema<'a>>,
    ) -> Result<Option<Node>> {
        let old = match (old, patch) {
            (_, Some(patch)) if patch.is_null() => return Ok(None),
            (Some(old), None) if old.is_null() => {
                return Ok(Some(old).filter(|null| !null.raw_text().is_empty()));
            }
            (Some(old), _) if !old.is_null() => old,
            (_, Some(patch)) => patch.empty_like(),
            (_, None) => return Ok(None),
        };
        match (old, patch) {
            (old @ Node::Scalar(_), None) => Ok(Some(old)),
            (Node::Scalar(mut old), Some(Node::Scalar(new))) => {
                old.is_folded |= new.is_folded && !old.is_quoted && old.text.is_empty();
                old.is_quoted |= new.is_quoted && old.text.is_empty();
                old.set(new.text.clone(), new.tag);
                Ok(Some(Node::Scalar(old)))
            }
            (Node::List(old), None | Some(Node::List(_))) => self.merge_list(old, patch, schema),
            (old @ Node::Map(_), None | Some(Node::Map(_))) => self.merge_map(old, patch, schema),
            (old, patch) => fail!(
                "the patch has {} in the place of {}",
                patch.map_or("", Node::kind_name),
                old.kind_name()
            ),
        }
    }

    fn merge_map(
        &self,
        mut old: Node,
        patch: Option<&Node>,
        schema: Option<Schema<'a>>,
    ) -> Result<Option<Node>> {
        // Objects within objects have their own schema.
        let of_kind = |node: &Node| node.get("apiVersion").and_then(|_| self.schemas.of_kind(&Gvk::of(node)));
        let schema = schema.or_else(|| of_kind(&old)).or_else(|| patch.and_then(of_kind));
        match patch.map_or(Ok(Directive::Merge), Directive::of)? {
            Directive::Delete => return Ok(None),
            Directive::Replace => old = Node::empty_map(),
            Directive::Merge => {}
        }
        let patched = patch.map_or(&[][..], Node::entries).iter().map(|(key, _)| key);
        let added: Vec<&Text> = patched.filter(|key| *key != DIRECTIVE && old.get(key).is_none()).collect();
        let kept =
            std::mem::take(old.map_mut()?).into_entries().into_iter().map(|(key, value)| (key, Some(value)));
        let fields = kept.chain(added.into_iter().map(|key| (key.clone(), None)));
        let merge_field = |(key, value): (Text, Option<Node>)| {
            let schema = schema.and_then(|schema| self.schemas.field(schema, &key));
            let merged = self.merge(value, patch.and_then(|patch| patch.get(&key)), schema).within(|| &key);
            merged.map(|merged| merged.map(|value| (key, value))).transpose()
        };
        fields.filter_map(merge_field).collect::<Result<Node>>().map(Some)
    }

    fn merge_list(
        &self,
        mut old: Vec<Node>,
        patch: Option<&Node>,
        schema: Option<Schema<'a>>,
    ) -> Result<Option<Node>> {
        let Some((keys, item_schema)) = schema.and_then(|schema| self.schemas.merged_list(schema)) else {
            return Ok(Some(patch.cloned().unwrap_or(Node::List(old))));
        };
        let is_directive = |item: &&Node| item.entries().len() == 1 && item.get(DIRECTIVE).is_some();
        let (directives, new): (Vec<&Node>, Vec<&Node>) =
            patch.map_or(&[][..], Node::items).iter().partition(is_directive);
        match directives.first().map_or(Ok(Directive::Merge), |item| Directive::of(item))? {
            Directive::Delete => return Ok(None),
            Directive::Replace => old.clear(),
            Directive::Merge => {}
        }
        let count = old.len() + new.len();
        self.budget.spend(count.saturating_mul(count).saturating_mul(8))?;
        self.merge_items(old, &new, &keys, item_schema).map(|items| Some(Node::List(items)))
    }

    fn merge_items(
        &self,
        mut old: Vec<Node>,
        new: &[&Node],
        keys: &[&str],
        schema: Option<Schema<'a>>,
    ) -> Result<Vec<Node>> {
        let all = || new.iter().copied().chain(&old).filter(|item| !item.is_empty());
        // Upstream silently drops items if one of several has no key.
        if !keys[0].is_empty() && all().any(|item| keys.iter().all(|key| value_of(item, key).is_empty())) {
            return match Vec::from_iter(all())[..] {
                [only] => Ok(vec![only.clone()]),
                _ => Err(error!("an item lacks {}, by which the list is merged", keys[0])),
            };
        }
        // A second key counts only if some item has it.
        let is_used = |key: &&str| key.is_empty() || all().any(|item| !value_of(item, key).is_empty());
        let keys: Vec<&str> = keys.iter().copied().filter(is_used).collect();
        let identities = identities(all(), &keys);
        // A new list is merged with itself, which keeps a port without a protocol beside the same with one.
        let is_new = old.is_empty();
        if is_new {
            old = new.iter().map(|item| without_directive(item)).collect();
        }
        old.retain(|item| !item.is_empty());

        let mut merged: Vec<Node> = Vec::new();
        for identity in &identities {
            let position = old.iter().position(|item| has_values(item, &keys, identity));
            let patch = new.iter().copied().find(|item| has_values(item, &keys, identity));
            let is_replaced =
                !is_new && patch.is_some_and(|patch| Directive::of(patch) == Ok(Directive::Replace));
            let before =
                position.map(|at| if is_replaced { old[at].clone() } else { std::mem::take(&mut old[at]) });
            let result =
                self.merge(before.filter(|_| !is_new), patch, schema).within(|| identity.join("/"))?;
            let Some(mut item) = result.filter(|item| !item.is_empty()) else {
                old.retain(|item| !item.is_null() && !is_selected(item, &keys, identity));
                continue;
            };
            for (key, value) in
                keys.iter().zip(identity).filter(|(key, value)| !key.is_empty() && !value.is_empty())
            {
                item.map_mut()?.get_or_insert(key, || Node::scalar(value.clone(), Tag::None));
            }
            // `$patch: replace` has no effect on an item that exists: the loop below puts the old one back.
            if let Some(at) = position.filter(|_| !is_replaced) {
                old[at] = item.clone();
            }
            set_item(&mut merged, item, &keys, identity);
        }
        for item in old {
            let own_keys: Vec<&str> =
                keys.iter().copied().filter(|key| key.is_empty() || item.get(key).is_some()).collect();
            let identity: Vec<Text> = own_keys.iter().map(|key| value_of(&item, key).into()).collect();
            // With two keys, the items that were there keep their order, after the new ones.
            if keys.len() > 1 {
                merged.retain(|other| !is_selected(other, &own_keys, &identity));
            }
            set_item(&mut merged, item, &own_keys, &identity);
        }
        Ok(merged)
    }
}

fn without_directive(item: &Node) -> Node {
    let mut item = item.clone();
    if let Node::Map(map) = &mut item {
        map.remove(DIRECTIVE);
    }
    item
}

fn value_of<'n>(item: &'n Node, key: &str) -> &'n str {
    if key.is_empty() { item.raw_text() } else { item.text_at(&[key]) }
}

/// The distinct values of the keys, in order. A port without a protocol takes that of the same port with one.
fn identities<'n>(items: impl Iterator<Item = &'n Node>, keys: &[&str]) -> Vec<Vec<Text>> {
    let mut seen = HashSet::new();
    let values = items.map(|item| keys.iter().map(|key| value_of(item, key).into()).collect::<Vec<Text>>());
    let mut all: Vec<Vec<Text>> = values.filter(|values| seen.insert(values.clone())).collect();
    for one in (0..all.len()).filter(|_| keys.len() > 1) {
        let own = all[one].clone();
        for other in 0..all.len() {
            let pairs = || own.iter().zip(&all[other]);
            if pairs().any(|(a, b)| a == b) && pairs().all(|(a, b)| a == b || a.is_empty() || b.is_empty()) {
                let union: Vec<Text> = pairs().map(|(a, b)| a.max(b).clone()).collect();
                (all[one], all[other]) = (union.clone(), union);
            }
        }
    }
    all
}

/// Whether the item has the values that are not empty.
fn has_values(item: &Node, keys: &[&str], values: &[Text]) -> bool {
    !item.is_null()
        && keys
            .iter()
            .zip(values)
            .all(|(key, value)| *value == value_of(item, key) || value.is_empty() && !key.is_empty())
}

/// Like [`has_values`], but the item must also have the keys whose values are empty.
fn is_selected(item: &Node, keys: &[&str], values: &[Text]) -> bool {
    has_values(item, keys, values) && keys.iter().all(|key| key.is_empty() || item.get(key).is_some())
}

/// Replaces the item with these values, or appends it.
fn set_item(items: &mut Vec<Node>, item: Node, keys: &[&str], values: &[Text]) {
    match items.iter_mut().find(|other| is_selected(other, keys, values)) {
        Some(other) => *other = item,
        None => items.push(item),
    }
}
