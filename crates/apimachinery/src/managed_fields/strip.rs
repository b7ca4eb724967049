//! Strips managed fields from an object's JSON. They are the bulk of most objects, and useless to readers. An
//! update that omits them leaves them unchanged.

use std::borrow::Cow;

use crate::codec::json::skim::{member, skip};

/// The object's JSON with null for `metadata.managedFields`.
pub fn without_managed_fields(object: &str) -> Cow<'_, str> {
    // The caller reports invalid JSON.
    let fields = || {
        let json = object.as_bytes();
        let start = member(json, member(json, 0, "metadata")?, "managedFields")?;
        Some(start..skip(json, start)?)
    };
    match fields() {
        Some(fields) => Cow::Owned([&object[..fields.start], "null", &object[fields.end..]].concat()),
        None => Cow::Borrowed(object),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_objects_own() {
        let check = |object: &str, expect: &str| assert_eq!(without_managed_fields(object), expect);
        check(
            r#"{"kind":"Pod","metadata":{"name":"a","managedFields":[{"fieldsV1":{"f:a":{}}}],"uid":"u"},"spec":{}}"#,
            r#"{"kind":"Pod","metadata":{"name":"a","managedFields":null,"uid":"u"},"spec":{}}"#,
        );
        check(
            r#"{ "a" : [ "}\"" , -1.5e3 , {"b": "]"} ] , "c":true,"metadata" : { "x":null, "managedFields" : [ ] } }"#,
            r#"{ "a" : [ "}\"" , -1.5e3 , {"b": "]"} ] , "c":true,"metadata" : { "x":null, "managedFields" : null } }"#,
        );
        for same in [
            r#"{"metadata":{"name":"a"},"spec":{"managedFields":[1]}}"#,
            r#"{"metadata":{"labels":{"managedFields":"x"}}}"#,
            r#"{"managedFields":[1]}"#,
            r#"{"metadata":{"managedFields":[1"#,
            r#"{"metadata":{"managedFields""#,
            r#"{"a":]"managedFields""#,
            "\"managedFields\"\\",
            "{}",
        ] {
            check(same, same);
        }
    }
}
