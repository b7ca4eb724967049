//! Writes of ResourceQuota status by the quota admission plugin.

use std::sync::Arc;

use apimachinery::{schema::Resource, status::Status};
use etcd::KeyValue;
use tree::Value;

use crate::{
    registry::{
        generic::{Scope, Warnings},
        owners_versions::Versions,
    },
    request::UserInfo,
    server::ApiServer,
};

/// Writes `status.used` as the loopback client would, if the quota has not changed since it was read.
///
/// # Errors
/// 409 on a concurrent write.
pub async fn write_used(
    server: &Arc<ApiServer>,
    quotas: &'static Resource,
    namespace: &str,
    (kv, name): (&Arc<KeyValue>, &str),
    used: Value,
) -> Result<(), Status> {
    let user = UserInfo::loopback();
    let (warnings, versions) = (Warnings::default(), Versions::default());
    let own = Scope {
        server,
        user: &user,
        user_agent: "kube-apiserver",
        verb: "update",
        resource: quotas,
        subresource: "status",
        kind: "ResourceQuota",
        namespace,
        name,
        warnings: &warnings,
        versions: &versions,
        trail: None,
        deadline: None,
    };
    let change = |quota: Option<&Value>| -> Result<Value, Status> {
        let mut quota = quota.ok_or_else(|| own.not_found())?.clone();
        quota["status"]["used"] = used.clone();
        Ok(quota)
    };
    match own.amend(kv, false, &change).await? {
        Some(_) => Ok(()),
        None => Err(Status::modified(&quotas.group, &quotas.plural, name)),
    }
}
