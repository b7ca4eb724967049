//! Resolves a binding's `paramRef` to objects of the policy's `paramKind`, by name or by label selector.

use std::sync::Arc;

use apimachinery::{labels::Selector, schema::ResourceRef};
use tree::Value;

use super::{Request, text};
use crate::crd;

/// `paramRef`.
pub(super) struct Reference {
    name: String,
    namespace: String,
    selector: Option<Result<Selector, String>>,
    /// `parameterNotFoundAction: Deny`.
    deny: bool,
}

impl Reference {
    pub(super) fn read(reference: &Value) -> Self {
        Self {
            name: text(reference, "name").to_owned(),
            namespace: text(reference, "namespace").to_owned(),
            selector: reference["selector"]
                .is_object()
                .then(|| Selector::of_value(&reference["selector"]).map_err(|why| why.to_string())),
            deny: text(reference, "parameterNotFoundAction") == "Deny",
        }
    }
}

impl Request<'_> {
    /// The parameters to evaluate a policy with: one entry per object, or a single `None` if the policy or
    /// the binding has no parameters.
    ///
    /// # Errors
    /// An invalid reference, in upstream's wording (`CollectParams`).
    pub(super) fn params(
        &self,
        kind: Option<&ResourceRef>,
        reference: Option<&Reference>,
    ) -> Result<Vec<Option<Arc<Value>>>, String> {
        let (Some(kind), Some(reference)) = (kind, reference) else { return Ok(vec![None]) };
        let namespace = match (kind.namespaced, reference.namespace.as_str(), self.a.namespace) {
            (false, "", _) => "",
            (false, ..) => {
                return Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".into());
            }
            (true, "", "") => {
                let why =
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources";
                return Err(why.into());
            }
            (true, "", own) => own,
            (true, given, _) => given,
        };
        let Some(storage) = self.around.storage else { return Ok(Vec::new()) };
        let found: Vec<Arc<Value>> = match (&*reference.name, &reference.selector) {
            ("", None) => return Err("one of name or selector must be provided".into()),
            ("", Some(Err(why))) => return Err(why.clone()),
            ("", Some(Ok(selector))) => {
                let all = match crd::of(kind) {
                    None => storage.cached_all(kind, namespace),
                    Some(_) => storage.read_all(kind, namespace).into_iter().map(Arc::new).collect(),
                };
                all.into_iter().filter(|object| selector.matches_object(object)).collect()
            }
            (name, _) if crd::of(kind).is_none() => storage.kept(kind, namespace, name).into_iter().collect(),
            // The cache would not follow a change of the CRD.
            (name, _) => match storage.read(kind, namespace, name) {
                Ok(found) => found.into_iter().map(Arc::new).collect(),
                Err(status) => return Err(status.message),
            },
        };
        if found.is_empty() && reference.deny {
            return Err("no params found for policy binding with `Deny` parameterNotFoundAction".into());
        }
        Ok(found.into_iter().map(Some).collect())
    }
}
