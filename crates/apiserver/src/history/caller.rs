//! What the user of one request may see of the history, and of the recorded usage.

use std::collections::BTreeMap;

use apimachinery::status::Status;

use super::location::Location;
use crate::authentication;
use crate::authorization::{self, Attributes, Authorizer, Decision};
use crate::request::UserInfo;

/// The limit on a request's cached authorization decisions.
const MAX_DECISIONS: usize = 4096;

pub struct Caller<'a> {
    /// After impersonation.
    user: &'a UserInfo,
    authorizer: &'a Authorizer,
    /// By verb, group, resource and namespace.
    decisions: BTreeMap<String, bool>,
}

impl<'a> Caller<'a> {
    pub fn new(user: &'a UserInfo, authorizer: &'a Authorizer) -> Self {
        Self { user, authorizer, decisions: BTreeMap::new() }
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.user.name == authentication::ANONYMOUS
    }

    pub(super) fn has_unlisted_permissions(&self) -> bool {
        self.authorizer.has_unlisted_permissions(self.user)
    }

    pub(super) async fn require_watch(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(), Status> {
        self.require("watch", group, resource, namespace, name).await
    }

    pub(crate) async fn require(
        &self,
        verb: &str,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(), Status> {
        let attributes = Attributes { name, ..on_collection(verb, group, resource, namespace) };
        let decision = self.ask(&attributes).await?;
        if !decision.is_allowed() {
            return Err(authorization::forbidden(self.user, &attributes, decision.reason()));
        }
        Ok(())
    }

    /// For a resource of the core group.
    pub(crate) async fn may_list(&mut self, resource: &str, namespace: &str) -> Result<bool, Status> {
        self.may("list", &Location { group: "", resource, namespace, name: "", built_in: None }, false).await
    }

    /// Whether the user may see that the object changed, and when.
    pub(super) async fn may_watch(&mut self, at: &Location<'_>, by_name: bool) -> Result<bool, Status> {
        self.may("watch", at, by_name).await
    }

    /// Whether the user may also see the object's earlier values. A subresource such as `scale` does not count,
    /// because it reaches only a few fields.
    pub(super) async fn may_change(&mut self, at: &Location<'_>, by_name: bool) -> Result<bool, Status> {
        Ok(self.may("update", at, by_name).await? || self.may("patch", at, by_name).await?)
    }

    /// `by_name` also tries the permission for the single object.
    async fn may(&mut self, verb: &str, at: &Location<'_>, by_name: bool) -> Result<bool, Status> {
        let key = format!("{verb}/{}/{}/{}", at.group, at.resource, at.namespace);
        let all = on_collection(verb, at.group, at.resource, at.namespace);
        let may_all = match self.decisions.get(&key).copied() {
            Some(known) => known,
            None => self.ask(&all).await?.is_allowed(),
        };
        if self.decisions.len() >= MAX_DECISIONS {
            self.decisions.clear();
        }
        self.decisions.insert(key, may_all);
        Ok(may_all || (by_name && self.ask(&Attributes { name: at.name, ..all }).await?.is_allowed()))
    }

    async fn ask(&self, attributes: &Attributes<'_>) -> Result<Decision, Status> {
        let decision = self.authorizer.ask(self.user, attributes).await;
        match decision.reason().failure().filter(|_| !decision.is_allowed()) {
            Some(why) => Err(Status::internal(why)),
            None => Ok(decision),
        }
    }
}

fn on_collection<'a>(verb: &'a str, group: &'a str, resource: &'a str, namespace: &'a str) -> Attributes<'a> {
    Attributes { is_resource: true, verb, group, version: "*", resource, namespace, ..Attributes::default() }
}
