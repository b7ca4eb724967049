//! Finds an earlier state of an object, and writes it back.

use client::{ApiResource, Client, Gvr};
use tree::Value;

use crate::list::{Action, Change, Query, fetch};
use crate::{Error, diff, restore};

/// A write that has been planned against one version of the object.
#[derive(Clone, Debug)]
pub struct Undo {
    /// From the live object to what is written. Empty if it already has that state.
    pub diff: String,
    pub warnings: Vec<String>,
    /// Of the live object; empty if it is deleted.
    pub resource_version: String,
    gvr: Gvr,
    namespace: String,
    name: String,
    object: Value,
}

/// Plans the return to the state that revision `to` left, or else to that before the latest change. Changes that
/// touch only fields of the cluster, such as a binding, do not count as the latest. Writes nothing.
pub async fn plan_undo(
    client: &Client,
    resource: &ApiResource,
    namespace: &str,
    name: &str,
    to: Option<&str>,
) -> Result<Undo, Error> {
    let namespace = if resource.namespaced { namespace } else { "" };
    if resource.gvr.group.is_empty() && resource.gvr.resource == "secrets" {
        return Err(cannot("the history keeps no values of Secrets, so they cannot be undone"));
    }
    if name.is_empty() || (resource.namespaced && namespace.is_empty()) {
        return Err(cannot("an undo needs the object's name and namespace"));
    }
    if let Some(to) =
        to.filter(|to| !to.parse::<i64>().is_ok_and(|number| number > 0 && number.to_string() == *to))
    {
        return Err(cannot(format!("invalid revision {to:?}: expected a number from the object's history")));
    }
    // Read first: a change that comes after this fails the write, instead of being reverted unseen.
    let mut live = get(client, &resource.gvr, namespace, name).await?;
    let query = Query {
        group: resource.gvr.group.to_string(),
        resource: resource.gvr.resource.to_string(),
        namespaces: vec![namespace.to_owned()],
        name: name.to_owned(),
        limit: 1,
        ..Query::default()
    };
    let (earlier, mut warnings) = find(client, query, to, live.is_null()).await?;

    // A state is written in the version in which it was stored.
    let version = earlier["apiVersion"].as_str().and_then(|text| text.rsplit('/').next()).unwrap_or_default();
    let gvr = Gvr { version: version.into(), ..resource.gvr.clone() };
    if gvr.version != resource.gvr.version && !live.is_null() {
        let seen = std::mem::replace(&mut live, get(client, &gvr, namespace, name).await?);
        if live.is_null() {
            return Err(cannot(format!("that state is in version {version}, which is no longer served")));
        }
        if live["metadata"]["resourceVersion"] != seen["metadata"]["resourceVersion"] {
            return Err(Error::Conflict);
        }
    }
    if !live["metadata"]["deletionTimestamp"].is_null() {
        return Err(cannot(
            "the object is being deleted, which cannot be stopped; undo that once it is gone",
        ));
    }
    let object =
        if live.is_null() { restore::recreated(&earlier) } else { restore::updated(&earlier, &live) };
    warnings.extend(restore::warnings(&object, live.is_null()));
    if !live.is_null() && live["metadata"]["uid"] != earlier["metadata"]["uid"] {
        warnings.push("that state is of an earlier object with this name".to_owned());
    }
    Ok(Undo {
        diff: diff(&live, &object),
        warnings,
        resource_version: live["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned(),
        gvr,
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        object,
    })
}

impl Undo {
    /// Replaces the object, or creates it if it was deleted.
    ///
    /// # Errors
    /// [`Error::Conflict`] if it is no longer at [`Undo::resource_version`].
    pub async fn apply(&self, client: &Client) -> Result<(), Error> {
        let api = client.dynamic(&self.gvr);
        if self.diff.is_empty() {
            return Ok(());
        }
        if !self.resource_version.is_empty() {
            api.update(&self.namespace, &self.name, &self.object, "").await?;
            return Ok(());
        }
        match (api.create(&self.namespace, &self.object).await, restore::without_addresses(&self.object)) {
            (Err(error), Some(object)) if error.is_invalid() => api.create(&self.namespace, &object).await?,
            (created, _) => created?,
        };
        Ok(())
    }
}

fn cannot(why: impl Into<String>) -> Error {
    Error::CannotUndo(why.into())
}

/// `Null` if the object does not exist.
async fn get(client: &Client, gvr: &Gvr, namespace: &str, name: &str) -> Result<Value, Error> {
    match client.dynamic(gvr).get(namespace, name).await {
        Err(error) if error.is_not_found() => Ok(Value::Null),
        found => Ok(found?),
    }
}

/// The state to return to, and the server's warnings about the time since then.
async fn find(
    client: &Client,
    mut query: Query,
    to: Option<&str>,
    is_deleted: bool,
) -> Result<(Value, Vec<String>), Error> {
    let mut warnings = Vec::new();
    loop {
        let mut page = fetch(client, &query, to.unwrap_or_default()).await?;
        warnings.append(&mut page.warnings);
        if let Some(change) = page.items.first()
            && let Some(state) = choose(change, to, is_deleted)?
        {
            return Ok((state, warnings));
        }
        if page.continue_token.is_empty() {
            let what = to.map_or("no change".to_owned(), |to| format!("no revision {to}"));
            warnings.insert(0, format!("the history has {what} of {}/{}", query.resource, query.name));
            return Err(cannot(warnings.join("; ")));
        }
        query.continue_token = page.continue_token;
    }
}

/// The state to return to; `None` to try the change before this one.
fn choose(change: &Change, to: Option<&str>, is_deleted: bool) -> Result<Option<Value>, Error> {
    let (revision, (before, after)) = (&change.revision, change.states()?);
    let state = match (to, change.action) {
        (Some(to), _) if to != revision.as_str() => before,
        (Some(_), Action::Deleted) => {
            let previous = &change.previous_revision;
            return Err(cannot(format!(
                "revision {revision} deleted the object; its last state is revision {previous}"
            )));
        }
        (None, Action::Deleted) => before,
        (Some(_), _) => after,
        // The deletion itself fell into a gap.
        (None, _) if is_deleted => after,
        (None, Action::Created) => {
            return Err(cannot(
                "nothing has changed since the object was created, and an undo never deletes",
            ));
        }
        (None, Action::Updated)
            if !before.is_null() && diff(&restore::updated(&before, &after), &after).is_empty() =>
        {
            return Ok(None);
        }
        (None, Action::Updated) => before,
    };
    if !state.is_object() {
        let why = change.error.as_deref().unwrap_or("it is not recorded");
        return Err(cannot(format!("the state at revision {revision} cannot be read: {why}")));
    }
    Ok(Some(state))
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn the_state_to_return_to() {
        let pod = |spec: Value| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}, "spec": spec});
        let (old, new, bound) =
            (pod(json!({"a": 1})), pod(json!({"a": 2})), pod(json!({"a": 1, "nodeName": "n"})));
        let none = Value::Null;
        for (action, before, after, to, is_deleted, expect) in [
            ("updated", &old, &new, None, false, Ok(Some(&old))),
            ("updated", &old, &new, None, true, Ok(Some(&new))),
            ("updated", &old, &new, Some("9"), false, Ok(Some(&new))),
            ("updated", &old, &new, Some("8"), false, Ok(Some(&old))),
            ("updated", &old, &bound, None, false, Ok(None)),
            ("updated", &none, &new, None, false, Err("cannot be read")),
            ("deleted", &old, &none, None, true, Ok(Some(&old))),
            ("deleted", &old, &none, Some("9"), true, Err("its last state is revision 8")),
            ("created", &none, &new, None, false, Err("never deletes")),
        ] {
            let change = json!({"revision": "9", "previousRevision": "8", "time": "", "action": action, "apiVersion": "",
                "kind": "", "resource": "", "namespace": "", "name": "", "manager": "", "before": before, "after": after});
            match (choose(&serde_json::from_str(&change.to_string()).unwrap(), to, is_deleted), expect) {
                (Ok(state), Ok(expect)) => assert_eq!(state.as_ref(), expect, "{change} {to:?}"),
                (Err(error), Err(expect)) => assert!(error.to_string().contains(expect), "{error}"),
                (got, _) => panic!("{got:?} for {change} {to:?}"),
            }
        }
    }
}
