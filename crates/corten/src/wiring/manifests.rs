//! Applies the manifests in `D/manifests`.

use anyhow::Result;
use client::Client;

use super::World;
use super::node::Parts;
use crate::cluster::Directory;
use crate::cluster::directory::Settings;

/// Starts following the folder.
pub async fn start(_: &Directory, _: &Settings, _: &Client, _: &World, _: &Parts) -> Result<()> {
    Ok(())
}
