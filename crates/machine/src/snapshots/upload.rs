//! Copies snapshots to S3, applies the retention there, and reports a failure as a [`Problem`].

use std::path::Path;

use anyhow::Result;
use jiff::Timestamp;
use s3::{S3Client, S3Target};
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};

use super::compression::EXTENSION;
use super::plan;

const SUBJECT: &str = "snapshots in S3";

#[derive(Clone)]
pub struct Uploader {
    target: S3Target,
    /// Always in the names, since a bucket may be shared.
    mark: String,
    /// 0 keeps all.
    retention: usize,
    problems: Problems,
    remedy: String,
    /// The time of the newest local snapshot when [`Uploader::catch_up`] last succeeded.
    synced: Option<Option<Timestamp>>,
}

impl Uploader {
    /// `None` if S3 is off.
    pub fn new(directory: &Directory, settings: &Settings) -> Result<Option<Uploader>> {
        Ok(settings.s3.target()?.map(|target| Uploader {
            target,
            mark: plan::mark(&settings.node_name, settings.cluster_id.as_ref().unwrap_or(&settings.id)),
            retention: super::retention(settings, settings.s3.etcd_s3_retention),
            problems: Problems::of(directory),
            remedy: format!(
                "check the S3 server and the --etcd-s3-* settings; corten snapshot save{} tries again now",
                directory.as_flag()
            ),
            synced: None,
        }))
    }

    /// Uploads a snapshot that was taken at this time, and returns its URL.
    pub async fn upload(&self, path: &Path, taken: Timestamp, now: Timestamp) -> Result<String> {
        let upload = async {
            let (client, name) = (S3Client::new(self.target.clone())?, self.name(path, taken));
            client.upload(path, &name).await?;
            self.prune(&client, now).await?;
            Ok(client.url(&name))
        };
        self.report(upload.await)
    }

    /// Uploads the newest snapshot in `directory`, unless S3 has it. Sends no request if nothing has changed
    /// since the last success. The first call thus tests the settings, even if there is no snapshot.
    pub(crate) async fn catch_up(&mut self, directory: &Path, local_mark: &str, now: Timestamp) {
        let local = super::list(directory).unwrap_or_default();
        let newest = plan::newest(&local, local_mark, now);
        if self.synced == Some(newest) {
            return;
        }
        let sync = async {
            let client = S3Client::new(self.target.clone())?;
            let objects = client.list().await?;
            let file = local.iter().find(|name| plan::taken(name, local_mark) == newest);
            let Some((taken, file)) = newest.zip(file) else { return Ok(()) };
            if !objects.iter().any(|object| plan::taken(&object.name, &self.mark) == newest) {
                let file = directory.join(file);
                let name = self.name(&file, taken);
                client.upload(&file, &name).await?;
                tracing::info!(url = client.url(&name), "snapshot uploaded");
            }
            self.prune(&client, now).await
        };
        if self.report(sync.await).is_ok() {
            self.synced = Some(newest);
        }
    }

    /// The name in S3.
    fn name(&self, file: &Path, taken: Timestamp) -> String {
        let name = plan::name(taken, &self.mark);
        if file.extension().is_some_and(|own| own == EXTENSION) {
            format!("{name}.{EXTENSION}")
        } else {
            name
        }
    }

    async fn prune(&self, client: &S3Client, now: Timestamp) -> Result<()> {
        if self.retention == 0 {
            return Ok(());
        }
        let names: Vec<String> = client.list().await?.into_iter().map(|object| object.name).collect();
        for name in plan::surplus(&names, &self.mark, self.retention, now) {
            client.delete(name).await?;
        }
        Ok(())
    }

    fn report<T>(&self, result: Result<T>) -> Result<T> {
        match &result {
            Ok(_) => self.problems.clear(SUBJECT),
            Err(error) => self.problems.report(&Problem::error(SUBJECT, format!("{error:#}"), &self.remedy)),
        }
        result
    }
}
