//! Reads the fields of a kustomization as Go's JSON decoder does: names match in any case, and null is absent.

use std::collections::BTreeMap;

use ordered::CollectOrdered;
use tree::{Text, Value};

use crate::{Context as _, Result};

pub struct Fields<'a> {
    unread: Vec<(&'a Text, &'a Value)>,
    is_strict: bool,
}

pub type Strings = BTreeMap<Text, Text>;

impl<'a> Fields<'a> {
    /// Refuses the fields that `read` leaves.
    pub fn strict<T>(value: &'a Value, read: impl FnOnce(&mut Fields<'a>) -> Result<T>) -> Result<T> {
        Fields::read(value, true, read)
    }

    /// For plugins' configurations, where upstream ignores unknown fields and takes numbers as strings.
    pub fn lenient<T>(value: &'a Value, read: impl FnOnce(&mut Fields<'a>) -> Result<T>) -> Result<T> {
        Fields::read(value, false, read)
    }

    fn read<T>(
        value: &'a Value,
        is_strict: bool,
        read: impl FnOnce(&mut Fields<'a>) -> Result<T>,
    ) -> Result<T> {
        if !value.is_object() && !value.is_null() {
            fail!("expected a map of fields");
        }
        let mut fields = Fields { unread: value.as_object().into_iter().flatten().collect(), is_strict };
        let result = read(&mut fields);
        match fields.unread.first() {
            Some((name, _)) if is_strict && result.is_ok() => fail!("unknown field {name:?}"),
            _ => result,
        }
    }

    pub fn take(&mut self, name: &str) -> Option<&'a Value> {
        let found = self.unread.extract_if(.., |(key, _)| key.eq_ignore_ascii_case(name)).last();
        found.map(|(_, value)| value).filter(|value| !value.is_null())
    }

    pub fn has(&self, name: &str) -> bool {
        self.unread.iter().any(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_null())
    }

    pub fn is_done(&self) -> bool {
        self.unread.iter().all(|(_, value)| value.is_null())
    }

    fn text_of(&self, value: &Value) -> Result<Text> {
        match value {
            Value::String(text) => Ok(text.clone()),
            Value::Null => Ok(Text::default()),
            Value::Bool(_) | Value::Number(_) if self.is_strict => {
                fail!("expected a string: put it in quotes")
            }
            Value::Bool(_) | Value::Number(_) => Ok(value.to_string().into()),
            _ => fail!("expected a string; quote it if it has a colon, or starts with a bracket"),
        }
    }

    pub fn optional_text(&mut self, name: &str) -> Result<Option<Text>> {
        self.take(name).map(|value| self.text_of(value)).transpose().within(|| name)
    }

    pub fn text(&mut self, name: &str) -> Result<Text> {
        Ok(self.optional_text(name)?.unwrap_or_default())
    }

    pub fn flag(&mut self, name: &str) -> Result<bool> {
        self.take(name)
            .map_or(Some(false), Value::as_bool)
            .ok_or_else(|| error!("{name}: expected true or false"))
    }

    pub fn integer(&mut self, name: &str) -> Result<i64> {
        self.take(name)
            .map_or(Some(0), Value::as_i64)
            .ok_or_else(|| error!("{name}: expected a whole number"))
    }

    fn items(&mut self, name: &str) -> Result<&'a [Value]> {
        match self.take(name) {
            None => Ok(&[]),
            Some(Value::Array(items)) => Ok(items.as_slice()),
            Some(_) => fail!("{name}: expected a list"),
        }
    }

    pub fn texts(&mut self, name: &str) -> Result<Vec<Text>> {
        let items = self.items(name)?.iter().enumerate();
        items.map(|(index, item)| self.text_of(item).within(|| format!("{name}[{index}]"))).collect()
    }

    pub fn strings(&mut self, name: &str) -> Result<Strings> {
        let Some(value) = self.take(name) else { return Ok(Strings::new()) };
        let map = value.as_object().ok_or_else(|| error!("{name}: expected a map"))?;
        map.iter()
            .map(|(key, value)| Ok((key.clone(), self.text_of(value).within(|| format!("{name}: {key}"))?)))
            .try_collect_map()
    }

    pub fn object<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(&mut Fields<'a>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.take(name).map(|value| Fields::read(value, self.is_strict, read)).transpose().within(|| name)
    }

    pub fn objects<T>(&mut self, name: &str, read: impl Fn(&mut Fields<'a>) -> Result<T>) -> Result<Vec<T>> {
        let items = self.items(name)?.iter().enumerate();
        let read =
            |(index, item)| Fields::read(item, self.is_strict, &read).within(|| format!("{name}[{index}]"));
        items.map(read).collect()
    }
}
