//! Finds an earlier state of an object, and writes it back.

use client::{ApiResource, Client, Dynamic, Gvr};
use tree::Value;

use crate::list::{Action, Change, Changes, Query};
use crate::schema::{self, Schema};
use crate::{Error, diff, merge, restore};

/// The user agent of an undo, and so the manager of its writes.
pub const MANAGER: &str = "corten-undo";

/// The revisions that a user has named for an undo.
#[derive(Clone, Copy, Debug, Default)]
pub struct Revisions<'a> {
    /// The latest change that the user saw. The undo is refused if there is a newer one.
    pub latest: Option<&'a str>,
    /// Return to the state that this revision left, instead of that before the latest change.
    pub to: Option<&'a str>,
    /// Revert only the change with this revision, and keep those that followed it.
    pub only: Option<&'a str>,
}

impl Revisions<'_> {
    pub(crate) fn validate(self) -> Result<(), Error> {
        let is_number =
            |text: &&str| text.parse::<i64>().is_ok_and(|number| number > 0 && number.to_string() == *text);
        if let Some(text) =
            [self.latest, self.to, self.only].into_iter().flatten().find(|text| !is_number(text))
        {
            return Err(cannot(format!(
                "invalid revision {text:?}: expected a number from the object's history"
            )));
        }
        if self.to.is_some() && self.only.is_some() {
            return Err(cannot("an undo either returns to a revision or reverts one alone"));
        }
        Ok(())
    }
}

/// A write that has been planned against one version of the object.
#[derive(Clone, Debug)]
pub struct Undo {
    /// The object's latest change. With [`Revisions::to`], the history may have none.
    pub revision: Option<String>,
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

/// Plans the return to an earlier state. Changes that touch only fields of the cluster, such as a binding, do not
/// count as the latest. Writes nothing.
pub async fn plan_undo(
    client: &Client,
    resource: &ApiResource,
    namespace: &str,
    name: &str,
    revisions: Revisions<'_>,
) -> Result<Undo, Error> {
    let namespace = if resource.namespaced { namespace } else { "" };
    if resource.gvr.group.is_empty() && resource.gvr.resource == "secrets" {
        return Err(cannot("the history keeps no values of Secrets, so they cannot be undone"));
    }
    if name.is_empty() || (resource.namespaced && namespace.is_empty()) {
        return Err(cannot("an undo needs the object's name and namespace"));
    }
    revisions.validate()?;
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
    let EarlierState { state: earlier, reverted, revision, mut warnings } =
        earlier_state(client, &query, revisions, &live).await?;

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
    let object = match reverted {
        _ if live.is_null() => restore::recreated(&earlier),
        Some(change) => revert_alone(client, &query, &gvr, &change, &live).await?,
        None => restore::updated(&earlier, &live),
    };
    warnings.extend(restore::warnings(&object, live.is_null()));
    if !live.is_null() && live["metadata"]["uid"] != earlier["metadata"]["uid"] {
        warnings.push("that state is of an earlier object with this name".to_owned());
    }
    Ok(Undo {
        revision,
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
        create(&api, &self.namespace, &self.object).await?;
        Ok(())
    }
}

pub(crate) async fn create(api: &Dynamic, namespace: &str, object: &Value) -> client::Result<Value> {
    match (api.create(namespace, object).await, restore::without_addresses(object)) {
        (Err(error), Some(object)) if error.is_invalid() => api.create(namespace, &object).await,
        (created, _) => created,
    }
}

/// The live object without one update.
async fn revert_alone(
    client: &Client,
    query: &Query,
    gvr: &Gvr,
    change: &Change,
    live: &Value,
) -> Result<Value, Error> {
    let (before, after) = change.states()?;
    if after["apiVersion"] != before["apiVersion"] {
        return Err(cannot(
            "that change stored the object in another API version, so it cannot be reverted alone",
        ));
    }
    let document = schema::fetch(client, gvr).await?;
    let schema = Schema::of_kind(&document, &change.kind);
    // With the cluster's fields as they are, those neither conflict nor go back.
    let [before, after] = [before, after].map(|state| restore::updated(&state, live));
    let conflict = |later: &str, fields: Vec<String>| {
        let (revision, fields) = (&change.revision, fields.join(", "));
        cannot(format!(
            "revision {revision} cannot be reverted alone, because {later} also changed {fields}; nothing was written"
        ))
    };
    let revert = |state: &Value| merge::revert(schema, &before, &after, &restore::updated(state, live));
    let object = revert(live).map_err(|fields| conflict("a later change", fields))?;
    // A field may have this change's value again only because a later one chose it too. An undo chooses nothing.
    let mut changes = Changes::new(client, Query { limit: 0, ..query.clone() }, "");
    while let Some(later) = changes.next().await?.filter(|later| later.number() > change.number()) {
        let replaced = later.states()?.0;
        if later.action == Action::Updated
            && replaced["apiVersion"] == live["apiVersion"]
            && let Err(fields) = revert(&replaced)
        {
            if later.manager == MANAGER {
                break;
            }
            return Err(conflict(&format!("revision {}", later.revision), fields));
        }
    }
    Ok(object)
}

pub(crate) fn cannot(why: impl Into<String>) -> Error {
    Error::CannotUndo(why.into())
}

/// `Null` if the object does not exist.
pub(crate) async fn get(client: &Client, gvr: &Gvr, namespace: &str, name: &str) -> Result<Value, Error> {
    match client.dynamic(gvr).get(namespace, name).await {
        Err(error) if error.is_not_found() => Ok(Value::Null),
        found => Ok(found?),
    }
}

struct EarlierState {
    state: Value,
    /// The change that replaced that state, if it is reverted alone.
    reverted: Option<Change>,
    /// The object's latest change.
    revision: Option<String>,
    /// The server's, about the time since that state.
    warnings: Vec<String>,
}

async fn earlier_state(
    client: &Client,
    query: &Query,
    Revisions { latest: seen, to, only }: Revisions<'_>,
    live: &Value,
) -> Result<EarlierState, Error> {
    let missing = |revision: Option<&str>, mut warnings: Vec<String>| {
        let what = revision.map_or("no change".to_owned(), |revision| format!("no revision {revision}"));
        warnings.insert(0, format!("the history has {what} of {}/{}", query.resource, query.name));
        cannot(warnings.join("; "))
    };
    let (latest, warnings) = find(client, query, "", |change| is_latest(change, seen)).await?;
    if let Some(seen) = seen {
        let Some(latest) = &latest else { return Err(missing(Some(seen), warnings)) };
        // Where the history has a gap, only the object can show that it has changed again.
        if to.is_none() && only.is_none() && !warnings.is_empty() && !has_state(live, &latest.states()?.1) {
            return Err(cannot(format!("it has changed since revision {seen}; {}", warnings.join("; "))));
        }
    }
    let revision = latest.as_ref().map(|change| change.revision.clone());
    if let Some(only) = only {
        let (change, warnings) = find(client, query, only, |change| Ok(change.revision == only)).await?;
        let Some(change) = change else { return Err(missing(Some(only), warnings)) };
        let state = state_before(&change, live.is_null())?;
        return Ok(EarlierState { state, reverted: Some(change), revision, warnings });
    }
    let (change, warnings) = match to {
        Some(to) => find(client, query, to, |_| Ok(true)).await?,
        None => (latest, warnings),
    };
    match change {
        Some(change) => Ok(EarlierState {
            state: choose(&change, to, live.is_null())?,
            reverted: None,
            revision,
            warnings,
        }),
        None => Err(missing(to, warnings)),
    }
}

/// The newest change that matches, and the server's warnings about the time since then.
async fn find(
    client: &Client,
    query: &Query,
    revision: &str,
    predicate: impl Fn(&Change) -> Result<bool, Error>,
) -> Result<(Option<Change>, Vec<String>), Error> {
    let mut changes = Changes::new(client, query.clone(), revision);
    while let Some(change) = changes.next().await? {
        if predicate(&change)? {
            return Ok((Some(change), changes.warnings));
        }
    }
    Ok((None, changes.warnings))
}

/// Whether `object` differs from `state` at most in fields of the cluster. `Null` is an absent object.
fn has_state(object: &Value, state: &Value) -> bool {
    if object.is_null() || state.is_null() {
        return object.is_null() && state.is_null();
    }
    diff(&restore::updated(state, object), object).is_empty()
}

/// For an object's changes from the newest: `false` to try the one before.
///
/// # Errors
/// If the latest change is not the one that the user has `seen`.
pub(crate) fn is_latest(change: &Change, seen: Option<&str>) -> Result<bool, Error> {
    if seen == Some(change.revision.as_str()) {
        return Ok(true);
    }
    let (before, after) = change.states()?;
    if !before.is_null() && has_state(&after, &before) {
        return Ok(false);
    }
    match seen {
        None => Ok(true),
        Some(seen) => Err(cannot(format!(
            "its latest change is revision {}, not {seen}, so nothing was written; look at its history again",
            change.revision
        ))),
    }
}

/// For a change that is reverted alone.
fn state_before(change: &Change, is_deleted: bool) -> Result<Value, Error> {
    let revision = &change.revision;
    match (change.action, is_deleted) {
        (Action::Created, _) => {
            Err(cannot(format!("revision {revision} created the object, and an undo never deletes")))
        }
        (Action::Deleted, false) => Err(cannot(format!(
            "the object has been created again since revision {revision}; its earlier state is revision {}",
            change.previous_revision
        ))),
        (Action::Updated, true) => Err(cannot("the object has been deleted since; undo that first")),
        _ => choose(change, None, is_deleted),
    }
}

/// The state to return to.
fn choose(change: &Change, to: Option<&str>, is_deleted: bool) -> Result<Value, Error> {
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
        (None, Action::Updated) => before,
    };
    if !state.is_object() {
        let why = change.error.as_deref().unwrap_or("it is not recorded");
        return Err(cannot(format!("the state at revision {revision} cannot be read: {why}")));
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn pod(spec: Value) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}, "spec": spec})
    }

    fn revision_9(action: &str, before: &Value, after: &Value) -> Change {
        let change = json!({"revision": "9", "previousRevision": "8", "time": "", "action": action, "apiVersion": "",
            "kind": "", "resource": "", "namespace": "", "name": "", "manager": "", "before": before, "after": after});
        serde_json::from_str(&change.to_string()).unwrap()
    }

    #[test]
    fn the_latest_change_must_be_the_one_that_the_user_saw() {
        let (old, new, bound) =
            (pod(json!({"a": 1})), pod(json!({"a": 2})), pod(json!({"a": 1, "nodeName": "n"})));
        let none = Value::Null;
        for (action, before, after, seen, expect) in [
            ("updated", &old, &new, None, Some(true)),
            ("updated", &old, &new, Some("9"), Some(true)),
            ("updated", &old, &new, Some("8"), None),
            ("updated", &old, &new, Some("10"), None),
            ("updated", &old, &bound, None, Some(false)),
            ("updated", &old, &bound, Some("8"), Some(false)),
            ("updated", &old, &bound, Some("9"), Some(true)),
            ("updated", &none, &none, Some("8"), None),
            ("deleted", &old, &none, Some("8"), None),
            ("created", &none, &new, Some("8"), None),
        ] {
            let change = revision_9(action, before, after);
            assert_eq!(is_latest(&change, seen).ok(), expect, "{change:?} {seen:?}");
        }
    }

    #[test]
    fn the_state_to_return_to() {
        let (old, new, none) = (pod(json!({"a": 1})), pod(json!({"a": 2})), Value::Null);
        for (action, before, after, to, is_deleted, expect) in [
            ("updated", &old, &new, None, false, Ok(&old)),
            ("updated", &old, &new, None, true, Ok(&new)),
            ("updated", &old, &new, Some("9"), false, Ok(&new)),
            ("updated", &old, &new, Some("8"), false, Ok(&old)),
            ("updated", &none, &new, None, false, Err("cannot be read")),
            ("deleted", &old, &none, None, true, Ok(&old)),
            ("deleted", &old, &none, Some("9"), true, Err("its last state is revision 8")),
            ("created", &none, &new, None, false, Err("never deletes")),
        ] {
            let change = revision_9(action, before, after);
            match (choose(&change, to, is_deleted), expect) {
                (Ok(state), Ok(expect)) => assert_eq!(&state, expect, "{change:?} {to:?}"),
                (Err(error), Err(expect)) => assert!(error.to_string().contains(expect), "{error}"),
                (got, _) => panic!("{got:?} for {change:?} {to:?}"),
            }
        }
    }
}
