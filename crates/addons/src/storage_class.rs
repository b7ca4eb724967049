//! The default StorageClass, `local-path`.

use std::path::Path;

use anyhow::{Context, Result};
use api::meta::v1::{DeleteOptions, ObjectMeta};
use api::storage::v1::StorageClass;
use client::Client;
use kubelet::local_path::PROVISIONER;
use machine::problems::{Problem, Problems};
use machine::settings::options::Feature;
use machine::{Directory, Settings};
use pki::file::write_file;

const DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// The default StorageClass.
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
    /// Created by an older version, and the fields that differ are immutable.
    Replace,
    /// The user may change or delete it.
    Leave,
}

/// What to do about the class. `made` is the one that Corten last created, and `present` is the one in the
/// cluster.
fn plan(wanted: &StorageClass, made: Option<&StorageClass>, present: Option<&StorageClass>) -> Step {
    match (made, present) {
        (None, None) => Step::Create,
        (Some(made), Some(present)) if same(made, present) && !same(wanted, present) => Step::Replace,
        _ => Step::Leave,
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
pub async fn prepare(directory: &Directory, settings: &Settings, admin: &Client) -> Result<()> {
    if !settings.is_enabled(Feature::LocalStorage) {
        return remove_class(directory, admin).await.context("deleting the default storage class");
    }
    ensure_class(directory, admin).await.context("creating the default storage class")
}

/// Creates the default class. A file records that, to tell a class that the user deleted from one that never
/// existed.
pub(crate) async fn ensure_class(directory: &Directory, client: &Client) -> Result<()> {
    let file = &*directory.storage_class();
    let wanted = class();
    let name = wanted.metadata.name.clone().unwrap_or_default();
    let made = read_class(file)?;
    let present = match client.get::<StorageClass>("", &name).await {
        Err(error) if error.is_not_found() => None,
        found => Some(found?),
    };
    let written = match plan(&wanted, made.as_ref(), present.as_ref()) {
        // It was created before a crash, or the user has one of that name.
        Step::Leave if made.is_some() => return Ok(()),
        Step::Leave => Ok(()),
        Step::Create => client.create(&wanted).await.map(drop),
        Step::Replace => match client.delete::<StorageClass>("", &name, &DeleteOptions::default()).await {
            Ok(_) => {
                // Corten deleted it, not the user.
                std::fs::remove_file(file).with_context(|| format!("removing {}", file.display()))?;
                client.create(&wanted).await.map(drop)
            }
            Err(error) => Err(error),
        },
    };
    // Not fatal: a webhook that is down can only come up if the cluster does.
    if let Err(error) = written {
        tracing::warn!(%error, "creating the default storage class; the next start tries again");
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
            let answer = http::Response::builder().status(code).body(full_body(body)).unwrap();
            Box::pin(async { Ok(answer) })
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
