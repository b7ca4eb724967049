//! `kind create cluster`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use api::meta::v1::{DeleteOptions, ObjectMeta};
use api::storage::v1::StorageClass;
use apimachinery::codec::yaml;
use client::{Access, Client, HttpTransport};
use test_cluster::spec::ClusterSpec;
use test_cluster::{Cluster, Creation, Home, Source};

use crate::cli::CreateFlags;
use crate::clusters::{self, context_of};
use crate::config::{self, IGNORE_IMAGE, Overrides, Plan};

const MAX_CONFIG_BYTES: u64 = 1 << 20;

pub fn run(flags: &CreateFlags, is_verbose: bool) -> Result<()> {
    create(flags, is_verbose).context("failed to create cluster")
}

fn create(flags: &CreateFlags, is_verbose: bool) -> Result<()> {
    let text = flags.config.as_deref().filter(|file| !file.is_empty()).map(read_config).transpose()?;
    let overrides = Overrides {
        name: flags.name.given(),
        image: flags.image.clone().filter(|image| !image.is_empty()),
        ignore_image: std::env::var(IGNORE_IMAGE)
            .is_ok_and(|value| go_compat::parse_bool(&value) == Some(true)),
        working_directory: std::env::current_dir().context("finding the working directory")?,
    };
    let Plan { name, spec, warnings } = config::plan(text.as_deref(), &overrides)?;
    if clusters::find(&name)?.is_some() {
        bail!("node(s) already exist for a cluster with the name {name:?}");
    }
    warnings.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
    eprintln!("Creating cluster {name:?} ...");
    if is_verbose {
        eprintln!("{}", serde_json::to_string_pretty(&spec)?);
    }
    create_missing_host_paths(&spec)?;

    let (context, kubeconfig) = (context_of(&name), flags.kubeconfig.path());
    let creation = Creation {
        source: Source::Spec(spec),
        context: context.clone(),
        kubeconfig: kubeconfig.clone(),
        keep_on_failure: flags.retain,
        ..Creation::default()
    };
    let cluster = Home::find()?.create(&name, creation)?;
    eprintln!(" ✓ Starting nodes (Corten)");
    if let Err(error) = rename_storage_class(&cluster) {
        if !flags.retain {
            cluster.delete().with_context(|| format!("deleting the cluster after: {error:#}"))?;
        }
        return Err(error.context("installing the StorageClass"));
    }
    eprintln!(" ✓ Installing StorageClass");

    let flag =
        kubeconfig.map(|path| format!(" --kubeconfig {}", go_compat::shell_quote(&path.to_string_lossy())));
    eprintln!("Set kubectl context to {context:?}\nYou can now use your cluster with:\n");
    eprintln!("kubectl cluster-info --context {context}{}", flag.unwrap_or_default());
    Ok(())
}

fn read_config(file: &OsStr) -> Result<String> {
    let read = || {
        let source: Box<dyn Read> =
            if file == "-" { Box::new(std::io::stdin()) } else { Box::new(File::open(file)?) };
        let mut bytes = Vec::new();
        source.take(MAX_CONFIG_BYTES + 1).read_to_end(&mut bytes)?;
        ensure!(bytes.len() as u64 <= MAX_CONFIG_BYTES, "it is larger than 1 MiB");
        Ok(yaml::text_of(&bytes)?.into_owned())
    };
    read().with_context(|| format!("error reading file {}", file.display()))
}

/// Docker creates the source of a mount as a directory, and configurations rely on that.
fn create_missing_host_paths(spec: &ClusterSpec) -> Result<()> {
    let paths = spec.nodes.iter().flat_map(|node| &node.mounts).map(|mount| &mount.host_path);
    paths.filter(|path| !path.exists()).try_for_each(|path| {
        fs::create_dir_all(path).with_context(|| format!("creating the hostPath {}", path.display()))
    })
}

/// Gives Corten's default class the name of kind's.
fn rename_storage_class(cluster: &Cluster) -> Result<()> {
    const OWN_NAME: &str = "local-path";
    let access = Access::from_kubeconfig_text(&cluster.kubeconfig()?, Path::new(""), None)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let client = Client::new(Arc::new(HttpTransport::new(access)?), "kind");
        let own: StorageClass = client.get("", OWN_NAME).await?;
        let annotations = own.metadata.annotations.clone();
        let metadata = ObjectMeta { name: Some("standard".to_owned()), annotations, ..ObjectMeta::default() };
        client.create(&StorageClass { metadata, ..own }).await?;
        Ok(client.delete::<StorageClass>("", OWN_NAME, &DeleteOptions::default()).await?)
    })
}
