//! The names in the administrator's kubeconfig, and how Corten's commands use that file.
//!
//! The user may add other clusters to it and select one, so the commands name the cluster's own context.

use anyhow::Result;
use client::Access;
use settings::{Directory, Settings};

/// The name of the context, the cluster and the user. It differs between machines, and between the clusters of
/// one machine. A cluster that replaces a purged one has the same name, so the user's contexts work with it.
pub fn name(directory: &Directory, settings: &Settings) -> String {
    match directory.is_default() {
        true => format!("corten-{}", settings.node_name),
        false => format!("corten-{}-{}", settings.node_name, directory.id()),
    }
}

pub fn server(settings: &Settings) -> String {
    format!("https://127.0.0.1:{}", settings.secure_port)
}

/// The cluster's own context, if `admin.conf` has it.
pub fn own_context(directory: &Directory) -> Option<String> {
    let name = name(directory, &directory.settings().ok()??);
    let document = kubeconfig::read(&directory.admin_conf()).ok()?;
    kubeconfig::find(&document, "contexts", &name).is_some().then_some(name)
}

/// The administrator's access to this machine's server, whichever address the user has put into the file.
pub fn access(directory: &Directory) -> Result<Access> {
    let mut access = Access::from_kubeconfig(&directory.admin_conf(), own_context(directory).as_deref())?;
    if let Ok(Some(settings)) = directory.settings() {
        access.server = server(&settings);
    }
    Ok(access)
}
