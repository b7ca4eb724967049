//! Accessors for untyped objects. A missing field, or one of another type, reads as Go's zero value.

use tree::Value;

pub trait ValueExt {
    fn text(&self) -> &str;
    fn int(&self) -> i64;
    fn is_true(&self) -> bool;
    fn items(&self) -> &[Value];
    /// The fields of an object, sorted by name.
    fn entries(&self) -> impl Iterator<Item = (&str, &Value)>;
    fn name(&self) -> &str;
    fn namespace(&self) -> &str;
    fn kind(&self) -> &str;
    /// The two halves of `apiVersion`.
    fn group_version(&self) -> (&str, &str);
    /// Removes a field of an object.
    fn remove_field(&mut self, name: &str) -> Option<Value>;
    /// The value at a path, for writing. Whatever is on the way and is not an object becomes one.
    fn at(&mut self, path: &[&str]) -> &mut Value;
}

impl ValueExt for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or_default()
    }

    fn int(&self) -> i64 {
        self.as_i64().unwrap_or_default()
    }

    fn is_true(&self) -> bool {
        self.as_bool().unwrap_or_default()
    }

    fn items(&self) -> &[Value] {
        self.as_array().map_or(&[], |list| list.as_slice())
    }

    fn entries(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), value))
    }

    fn name(&self) -> &str {
        self["metadata"]["name"].text()
    }

    fn namespace(&self) -> &str {
        self["metadata"]["namespace"].text()
    }

    fn kind(&self) -> &str {
        self["kind"].text()
    }

    fn group_version(&self) -> (&str, &str) {
        let api_version = self["apiVersion"].text();
        api_version.split_once('/').unwrap_or(("", api_version))
    }

    fn remove_field(&mut self, name: &str) -> Option<Value> {
        self.as_object_mut()?.remove(name)
    }

    fn at(&mut self, path: &[&str]) -> &mut Value {
        path.iter().fold(self, |value, name| {
            if !value.is_object() {
                *value = tree::Map::new().into();
            }
            &mut value[*name]
        })
    }
}

/// Compact JSON as Go writes it: sorted keys, and `<`, `>` and `&` escaped.
pub fn to_json(value: &Value) -> String {
    let mut bytes = Vec::new();
    apimachinery::codec::json::write_value(value, &mut bytes);
    String::from_utf8(bytes).unwrap_or_default()
}

pub fn parse_json(bytes: &[u8]) -> crate::Result<Value> {
    apimachinery::codec::json::parse(bytes).map(|(value, _)| value).map_err(|error| crate::error!("{error}"))
}

/// The lower-case kind, the group and the name: `deployment.apps/web`.
pub fn qualified_name(object: &Value) -> String {
    let name = if object.name().is_empty() { "<unknown>" } else { object.name() };
    format!("{}/{name}", with_group(&object.kind().to_lowercase(), object.group_version().0))
}

/// `NAME.GROUP`, or `NAME` for the core group.
pub fn with_group(name: &str, group: &str) -> String {
    if group.is_empty() { name.to_owned() } else { format!("{name}.{group}") }
}
