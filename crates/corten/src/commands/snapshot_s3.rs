//! The part of `corten snapshot` that uses S3, and the flags that it shares with `corten backup`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::Args;
use machine::resolve::up_flags;
use machine::snapshots::upload::Uploader;
use machine::snapshots::{self, plan};
use process::world::World;
use s3::{S3Client, S3Target};
use settings::s3_options::S3Options;
use settings::{Directory, Settings};

/// Overrides the cluster's S3 settings for one command.
#[derive(Args)]
pub struct S3Flags {
    #[command(flatten, next_help_heading = "S3")]
    given: S3Options,
}

impl S3Flags {
    /// The flags on top of the cluster's settings, or of the configuration file if there is no cluster yet.
    fn resolve(&self, directory: &Directory) -> Result<S3Options> {
        let kept = match directory.settings()? {
            Some(settings) => settings.s3,
            None => up_flags::Flags::parse(&["--data-dir".into(), directory.root.clone().into()])?.s3,
        };
        let all = kept.overlay(&self.given, |name| std::env::var(name).ok())?;
        ensure!(
            all.is_on() || self.given.is_empty() || self.given.etcd_s3.is_some(),
            "the --etcd-s3-* flags need --etcd-s3"
        );
        Ok(all)
    }

    /// Uploads a new snapshot, if S3 is on.
    pub fn upload(&self, directory: &Directory, file: &Path) -> Result<()> {
        let settings = directory.settings()?.context("the cluster's settings were removed")?;
        let settings = Settings { s3: self.resolve(directory)?, ..settings };
        let Some(uploader) = Uploader::new(directory, &settings)? else { return Ok(()) };
        let now = World::real().clock.now();
        // With the time in the file's name, the running cluster does not upload it a second time.
        let taken = plan::taken(&file_name(file), &snapshots::mark(&settings)).unwrap_or(now);
        println!("uploaded {}", block_on(uploader.upload(file, taken, now))?);
        Ok(())
    }

    /// Lists the snapshots of all clusters in the folder, since a new machine has another name.
    pub fn ls(&self, directory: &Directory) -> Result<()> {
        let Some(target) = self.resolve(directory)?.target()? else { return Ok(()) };
        block_on(async {
            let client = S3Client::new(target)?;
            let mut objects = client.list().await?;
            objects.retain(|object| plan::is_snapshot(&object.name));
            for object in &objects {
                println!("{}  {:>9.1} MB", client.url(&object.name), object.size as f64 / 1e6);
            }
            if objects.is_empty() {
                println!("no snapshots in {}", client.url(""));
            }
            Ok(())
        })
    }

    /// Runs `restore` on `source`, or on a temporary download if that is in S3.
    pub fn restore(
        &self,
        directory: &Directory,
        source: &Path,
        restore: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        let Some(target) = self.target_of(directory, source)? else { return restore(source) };
        let (folder, name) = (directory.snapshots(None), file_name(source));
        let missing: Vec<&Path> = folder.ancestors().take_while(|path| !path.exists()).collect();
        std::fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
        let file = folder.join(format!("s3-{name}"));
        let downloaded = block_on(async {
            let client = S3Client::new(target)?;
            client.download(&name, &file).await?;
            println!("downloaded {}", client.url(&name));
            Ok(())
        });
        let restored = downloaded.and_then(|()| restore(&file));
        // The file may not exist, and the directories may be in use now.
        let _ = std::fs::remove_file(&file);
        missing.into_iter().for_each(|path| drop(std::fs::remove_dir(path)));
        restored
    }

    /// The bucket and folder of an `s3://` URL, or the configured ones for a name that is not a local file.
    fn target_of(&self, directory: &Directory, source: &Path) -> Result<Option<S3Target>> {
        let text = source.to_string_lossy();
        let Some(url) = text.strip_prefix("s3://") else {
            let is_local = text.contains('/') || source.exists();
            return if is_local { Ok(None) } else { self.resolve(directory)?.target() };
        };
        let (bucket, key) = url.split_once('/').unwrap_or((url, ""));
        let (folder, name) = key.rsplit_once('/').unwrap_or(("", key));
        ensure!(
            name == file_name(source),
            "{text}: expected s3://BUCKET/FOLDER/NAME, as corten snapshot ls prints it"
        );
        self.target_in(directory, bucket, folder)
    }

    /// This folder of this bucket, with the other settings as they are.
    pub fn target_in(&self, directory: &Directory, bucket: &str, folder: &str) -> Result<Option<S3Target>> {
        let given = S3Options {
            etcd_s3: Some(true),
            etcd_s3_bucket: Some(bucket.to_owned()),
            etcd_s3_folder: Some(folder.to_owned()),
            ..self.given.clone()
        };
        S3Flags { given }.resolve(directory)?.target()
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}
