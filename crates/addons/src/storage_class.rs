//! The default StorageClass, `local-path`.

use std::path::Path;

use anyhow::{Context, Result};
use api::meta::v1::{DeleteOptions, ObjectMeta};
use api::storage::v1::StorageClass;
use client::Client;
use kubelet::local_path::PROVISIONER;
use pki::file::write_file;
use settings::Directory;
use settings::problems::{Problem, Problems};

const DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// The default StorageClass.
fn class() -> StorageClass {
    StorageClass {
        metadata: ObjectMeta {
            name: Some("local-path".into()),
            annotations: Some(ordered::btree_map([(DEFAULT.to_owned(), "true".to_owned())])),
            ..ObjectMeta::default()
        },
        provisioner: PROVISIONER.into(),
        reclaim_policy: Some("Delete".into()),
        volume_binding_mode: Some("WaitForFirstConsumer".into()),
        allow_volume_expansion: Some(true),
        ..StorageClass::default()
    }
}

/// Deletes the default class unless the user has changed it, and notes that it is to be created again.
async fn remove_class(directory: &Directory, client: &Client) -> Result<()> {
    let file = directory.storage_class();
    let Some(made) = read_class(&file)? else { return Ok(()) };
    let name = made.metadata.name.as_deref().unwrap_or_default();
    let deleted = match client.get::<StorageClass>("", name).await {
        Ok(present) if !same(&made, &present) => return Ok(()),
        Ok(_) => client.delete::<StorageClass>("", name, &DeleteOptions::default()).await,
        Err(error) => Err(error),
    };
    match deleted {
        // Not fatal: a webhook that is down can only come up if the cluster does.
        Err(error) if !error.is_not_found() => {
            let message = format!("deleting it for --disable local-storage: {}", error.chain());
            let remedy = format!("kubectl delete storageclass {name}");
            Problems::of(directory).report(&Problem::warning(
                format!("storage class {name}"),
                message,
                remedy,
            ));
            Ok(())
        }
        _ => std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display())),
    }
}

/// The class as it was created, if it was.
fn read_class(file: &Path) -> Result<Option<StorageClass>> {
    match std::fs::read(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        text => {
            let text = text.with_context(|| format!("reading {}", file.display()))?;
            serde_json::from_slice(&text).map(Some).with_context(|| format!("{} is damaged", file.display()))
        }
    }
}

/// Whether two classes are equal, ignoring the fields that the server adds.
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

/// Creates or deletes the default class on the control plane, before the node starts.
pub async fn prepare(directory: &Directory, is_enabled: bool, admin: &Client) -> Result<()> {
    if !is_enabled {
        return remove_class(directory, admin).await.context("deleting the default storage class");
    }
    ensure_class(directory, admin).await.context("creating the default storage class")
}

/// Creates the default class. A file records that, to tell a class that the user deleted from one that never
/// existed.
pub(crate) async fn ensure_class(directory: &Directory, client: &Client) -> Result<()> {
    let file = &*directory.storage_class();
    let desired = class();
    let name = desired.metadata.name.clone().unwrap_or_default();
    // The user may change or delete it.
    if read_class(file)?.is_some() {
        return Ok(());
    }
    let written = match client.get::<StorageClass>("", &name).await {
        Err(error) if error.is_not_found() => client.create(&desired).await.map(drop),
        Err(error) => return Err(error.into()),
        // It was created before a crash, or the user has one of that name.
        Ok(_) => Ok(()),
    };
    // Not fatal: a webhook that is down can only come up if the cluster does.
    if let Err(error) = written {
        tracing::warn!(%error, "creating the default storage class; the next start tries again");
        return Ok(());
    }
    write_file(file, &serde_json::to_vec_pretty(&desired)?, 0o644)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use client::{Body, Transport, TransportError, full_body};
    use futures::future::BoxFuture;

    use super::*;

    /// A server that has no class, and responds to a create with this code.
    struct ServerWithoutClass(u16);

    impl Transport for ServerWithoutClass {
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
            let response = http::Response::builder().status(code).body(full_body(body)).unwrap();
            Box::pin(async { Ok(response) })
        }
    }

    #[tokio::test]
    async fn a_class_that_is_refused_is_made_by_a_later_start() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path()).unwrap();
        for (code, made) in [(403, false), (201, true)] {
            ensure_class(&directory, &Client::new(Arc::new(ServerWithoutClass(code)), "test")).await.unwrap();
            assert_eq!(directory.storage_class().exists(), made, "{code}");
        }
    }

    #[tokio::test]
    async fn a_class_that_the_user_has_deleted_is_not_created_again() {
        struct Unreachable;
        impl Transport for Unreachable {
            fn send(
                &self,
                request: http::Request<Bytes>,
            ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
                panic!("unexpected {} {}", request.method(), request.uri())
            }
        }
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path()).unwrap();
        ensure_class(&directory, &Client::new(Arc::new(ServerWithoutClass(201)), "test")).await.unwrap();
        ensure_class(&directory, &Client::new(Arc::new(Unreachable), "test")).await.unwrap();
    }

    #[test]
    fn a_class_that_the_user_has_changed_is_theirs() {
        let mut stored = class();
        stored.metadata.uid = Some("1".into());
        assert!(same(&class(), &stored));
        stored.metadata.annotations = None;
        assert!(!same(&class(), &stored));
    }
}
