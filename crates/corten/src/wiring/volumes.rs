//! Persistent volumes for claims that name no class: directories below the data directory.

use anyhow::{Context, Result};
use api::meta::v1::{DeleteOptions, ObjectMeta};
use api::storage::v1::StorageClass;
use client::Client;
use kubelet::local_path::{self, LocalPath, PROVISIONER};

use super::{World, node};
use crate::certificates::store::write_file;
use crate::cluster::Directory;
use crate::cluster::directory::Settings;

const DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// Starts what serves the default class on this node.
pub fn provision(
    directory: &Directory,
    settings: &Settings,
    client: Client,
    world: &World,
    parts: &node::Parts,
) {
    let config = local_path::Config {
        node_name: settings.node_name.clone(),
        hostname: settings.node_name.clone(),
        directory: directory.volumes(),
    };
    let provisioner = LocalPath::new(config, client, world.clock.clone(), world.entropy.clone());
    parts.tracker.spawn(provisioner.run(parts.shutdown.clone()));
}

/// The class that claims get which name none.
fn class() -> StorageClass {
    StorageClass {
        metadata: ObjectMeta {
            name: Some("local-path".into()),
            annotations: Some([(DEFAULT.to_owned(), "true".to_owned())].into()),
            ..ObjectMeta::default()
        },
        provisioner: PROVISIONER.into(),
        reclaim_policy: Some("Delete".into()),
        volume_binding_mode: Some("WaitForFirstConsumer".into()),
        allow_volume_expansion: Some(true),
        ..StorageClass::default()
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Create,
    /// Of an older version; what differs cannot be changed in place.
    Replace,
    /// It is the user's to change and to delete.
    Leave,
}

/// What to do about the class, when `made` is what was made last and `present` is what is there.
fn plan(wanted: &StorageClass, made: Option<&StorageClass>, present: Option<&StorageClass>) -> Step {
    match (made, present) {
        (None, None) => Step::Create,
        (Some(made), Some(present)) if same(made, present) && !same(wanted, present) => Step::Replace,
        _ => Step::Leave,
    }
}

/// Whether two classes say the same, whatever the server has added.
fn same(one: &StorageClass, other: &StorageClass) -> bool {
    let own = |class: &StorageClass| {
        let meta = &class.metadata;
        StorageClass {
            metadata: ObjectMeta {
                name: meta.name.clone(),
                labels: Some(meta.labels.clone().unwrap_or_default()),
                annotations: Some(meta.annotations.clone().unwrap_or_default()),
                ..ObjectMeta::default()
            },
            ..class.clone()
        }
    };
    own(one) == own(other)
}

/// What the control plane does for local volumes before the node starts.
pub async fn prepare(directory: &Directory, _settings: &Settings, admin: &Client) -> Result<()> {
    ensure_class(directory, admin).await.context("creating the default storage class")
}

/// Makes the default class. A file keeps what was made, to tell a class that was deleted from one that never was.
pub async fn ensure_class(directory: &Directory, client: &Client) -> Result<()> {
    let file = &*directory.storage_class();
    let wanted = class();
    let name = wanted.metadata.name.clone().unwrap_or_default();
    let made: Option<StorageClass> = match std::fs::read(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        text => {
            let text = text.with_context(|| format!("reading {}", file.display()))?;
            Some(serde_json::from_slice(&text).with_context(|| format!("{} is damaged", file.display()))?)
        }
    };
    let present = match client.get::<StorageClass>("", &name).await {
        Err(error) if error.is_not_found() => None,
        found => Some(found?),
    };
    let written = match plan(&wanted, made.as_ref(), present.as_ref()) {
        // It was made before a crash, or the user has one of that name.
        Step::Leave if made.is_some() => return Ok(()),
        Step::Leave => Ok(()),
        Step::Create => client.create(&wanted).await.map(drop),
        Step::Replace => match client.delete::<StorageClass>("", &name, &DeleteOptions::default()).await {
            Ok(_) => {
                // It is not the user who has deleted it.
                std::fs::remove_file(file).with_context(|| format!("removing {}", file.display()))?;
                client.create(&wanted).await.map(drop)
            }
            Err(error) => Err(error),
        },
    };
    // A webhook that is down can only come up if the cluster does.
    if let Err(error) = written {
        tracing::warn!(%error, "making the default storage class; the next start tries again");
        return Ok(());
    }
    write_file(file, &serde_json::to_vec_pretty(&wanted)?, 0o644)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use client::{Body, Transport, TransportError, full_body};
    use futures::future::BoxFuture;

    use super::*;

    /// A server that has no class, and answers a creation with this code.
    struct Empty(u16);

    impl Transport for Empty {
        fn send(
            &self,
            request: http::Request<Bytes>,
        ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
            let code = if request.method() == "GET" { 404 } else { self.0 };
            let body = match code {
                201 => serde_json::to_string(&class()).unwrap(),
                404 => r#"{"kind":"Status","code":404,"reason":"NotFound"}"#.to_owned(),
                _ => format!(r#"{{"kind":"Status","code":{code}}}"#),
            };
            let answer = http::Response::builder().status(code).body(full_body(body)).unwrap();
            Box::pin(async { Ok(answer) })
        }
    }

    #[tokio::test]
    async fn a_class_that_is_refused_is_made_by_a_later_start() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path()).unwrap();
        for (code, made) in [(403, false), (201, true)] {
            ensure_class(&directory, &Client::new(Arc::new(Empty(code)), "test")).await.unwrap();
            assert_eq!(directory.storage_class().exists(), made, "{code}");
        }
    }

    #[test]
    fn the_default_class_is_the_users() {
        let new = class();
        let edit = |edit: fn(&mut StorageClass)| {
            let mut class = class();
            class.metadata.uid = Some("1".into());
            edit(&mut class);
            class
        };
        let old = edit(|class| class.allow_volume_expansion = None);
        let same = edit(|_| ());
        let not_default = edit(|class| class.metadata.annotations = None);
        for (made, present, expect) in [
            (None, None, Step::Create),
            (None, Some(&same), Step::Leave),
            (Some(&new), Some(&same), Step::Leave),
            (Some(&new), None, Step::Leave),
            (Some(&new), Some(&not_default), Step::Leave),
            (Some(&old), Some(&old), Step::Replace),
            (Some(&old), Some(&not_default), Step::Leave),
            (Some(&old), None, Step::Leave),
        ] {
            assert_eq!(plan(&new, made, present), expect, "{made:?} {present:?}");
        }
    }
}
