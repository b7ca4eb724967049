//! Refuses to start a server that has lost its store or its CA, which a start would replace with new ones.

use anyhow::{Result, bail};

use crate::{Directory, Role, Settings};

/// Whether a server has run in this directory. One whose ID is not saved, such as a copy, has these files.
pub fn has_run(directory: &Directory, settings: &Settings) -> bool {
    settings.cluster_id.is_some() || directory.etcd_socket().exists() || directory.storage_class().exists()
}

pub fn check(directory: &Directory, settings: &Settings) -> Result<()> {
    if settings.role() != Role::Server {
        return Ok(());
    }
    let (has_run, flag) = (has_run(directory, settings), directory.as_flag());
    let is_local = settings.etcd.is_none();
    // A member gets its data back from the others.
    let has_peers = settings.replication.as_ref().is_some_and(|replication| !replication.peers.is_empty());
    if has_run && is_local && !has_peers && !directory.has_store() {
        bail!(
            "the cluster's store is missing from {}, and a start would create an empty cluster: mount its disk, \
             or run corten snapshot restore{flag} FILE. For a new cluster, run corten down --purge{flag} first",
            directory.store().display()
        );
    }
    let has_ca = directory.authority().exists() || directory.pki().join("ca.key").exists();
    if (has_run || (is_local && directory.has_store())) && !has_ca {
        bail!(
            "the cluster's CA is missing from {}, and a new one would lock out every kubeconfig and node: put \
             that folder back. If it is lost, run corten snapshot save{flag} FILE and corten snapshot \
             restore{flag} --new-keys FILE",
            directory.pki().display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Replication, example as settings};

    #[test]
    fn a_server_that_has_run_needs_its_store_and_its_ca() {
        let new = settings();
        let known = Settings { cluster_id: Some("1".into()), ..settings() };
        let member = |peers: &[&str]| {
            let peers = peers.iter().map(|peer| (*peer).to_owned()).collect();
            Settings { replication: Some(Replication { peers, witness: false }), ..known.clone() }
        };
        let worker = Settings { server: Some("https://192.0.2.9:6443".into()), ..known.clone() };
        for (settings, files, expect) in [
            (&new, "", None),
            (&new, "pki/ca.crt", None),
            (&new, "store/meta", Some("CA is missing")),
            (&new, "pki/ca.crt etcd.sock", Some("store is missing")),
            (&new, "pki/ca.crt storage-class.json", Some("store is missing")),
            (&known, "pki/ca.crt store/meta", None),
            (&known, "pki/ca.crt store/lost+found", Some("store is missing")),
            (&known, "store/meta", Some("CA is missing")),
            (&member(&[]), "pki/ca.crt", Some("store is missing")),
            (&member(&["https://192.0.2.3:2380"]), "pki/ca.crt", None),
            (&member(&["https://192.0.2.3:2380"]), "", Some("CA is missing")),
            (&worker, "", None),
        ] {
            let temporary = tempfile::tempdir().unwrap();
            for file in files.split_whitespace().map(|file| temporary.path().join(file)) {
                std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                std::fs::write(file, "").unwrap();
            }
            match (check(&Directory::new(temporary.path()).unwrap(), settings), expect) {
                (Ok(()), None) => {}
                (Err(error), Some(expect)) if error.to_string().contains(expect) => {}
                (result, _) => panic!("{files}: {result:?}"),
            }
        }
    }
}
