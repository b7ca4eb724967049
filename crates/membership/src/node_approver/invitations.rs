//! Migrates the files `nodes/NAME`, which 0.1.0 and 0.2.0 wrote for each node that they admitted by a file, into
//! the ledger. 0.3.0 reads the claims from there too, so a program on trial need not wait.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use anyhow::{Context, Result};
use client::Client;
use settings::Directory;
use settings::data_dir::node_conf::JoinedNode;

use super::ledger::Ledger;
use super::plan::{Claim, Claims, Origin};

struct Invitation {
    file: PathBuf,
    node_name: String,
    claim: Claim,
}

fn read(file: PathBuf) -> Option<Invitation> {
    let node: JoinedNode = serde_json::from_slice(&std::fs::read(&file).ok()?).ok()?;
    let since = file.metadata().ok()?.mtime();
    let claim = Claim { addresses: node.address.iter().collect(), ..Claim::new(Origin::Invitation, since) };
    Some(Invitation { file, node_name: node.name, claim })
}

/// A name that has been given away since keeps its claim. It can be repeated after a crash.
pub async fn migrate(directory: &Directory, client: &Client, ledger: &mut Ledger) -> Result<()> {
    let files = directory.joined_nodes().read_dir().into_iter().flatten().flatten();
    let invitations = Vec::from_iter(files.filter_map(|entry| read(entry.path())));
    if invitations.is_empty() {
        return Ok(());
    }
    ledger.refresh(client).await?;
    let mut claims = Claims::default();
    for Invitation { node_name, claim, .. } in &invitations {
        if ledger
            .get(node_name)
            .is_none_or(|known| known.origin != Origin::Server && known.since < claim.since)
        {
            claims.0.insert(node_name.clone(), claim.clone());
        }
    }
    ledger.record(client, &claims).await?;
    // Until now, the files have shown that workers have joined.
    directory.pin_address()?;
    for Invitation { file, .. } in invitations {
        std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
    }
    Ok(())
}
