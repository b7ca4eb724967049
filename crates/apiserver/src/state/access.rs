//! Authorization checks and object lookups that the pipeline, admission and the registry share.

use std::sync::Arc;

use apimachinery::status::Status;
use tree::Value;

use super::{ApiServer, scope::Scope};
use crate::authentication::records;
use crate::authorization;
use crate::request::UserInfo;

impl ApiServer {
    /// Authorizes a request, and returns upstream's 403 if it is denied.
    pub fn authorize(
        &self,
        user: &UserInfo,
        attributes: &authorization::Attributes<'_>,
    ) -> Result<(), Status> {
        self.check(user, attributes, &self.authorizer.decide(user, attributes))
    }

    pub(crate) fn check(
        &self,
        user: &UserInfo,
        attributes: &authorization::Attributes<'_>,
        decision: &authorization::Decision,
    ) -> Result<(), Status> {
        self.metrics.authorized(decision.is_allowed());
        if decision.is_allowed() {
            return Ok(());
        }
        Err(authorization::forbidden(user, attributes, decision.reason()))
    }

    /// An update that creates the object also needs the `create` permission.
    pub fn authorize_create(&self, scope: &Scope<'_>) -> Result<(), Status> {
        let attributes = authorization::Attributes {
            is_resource: true,
            verb: "create",
            group: &scope.resource.group,
            version: &scope.resource.version,
            resource: &scope.resource.plural,
            subresource: scope.subresource,
            namespace: scope.namespace,
            name: scope.name,
            ..authorization::Attributes::default()
        };
        self.authorize(scope.user, &attributes)
    }

    /// Reads stored objects of the core group, and [`records`], by `(resource, namespace, name)`.
    pub(crate) fn lookup(
        self: &Arc<Self>,
    ) -> impl Fn(&str, &str, &str) -> Option<Value> + Send + Sync + 'static {
        let server = self.clone();
        move |plural, namespace, name| match plural {
            records::RESOURCE => server.storage.read(records::resource()?, namespace, name).ok().flatten(),
            _ => server.read_core(plural, namespace, name),
        }
    }

    /// Reads one object of the core group; `None` if it is missing or unreadable.
    pub(crate) fn read_core(&self, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        self.storage.read(api::resource("", "v1", plural)?, namespace, name).ok().flatten()
    }
}
