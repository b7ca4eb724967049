//! Reverting one change, and bringing back a namespace.

use super::{run_script, script, with_browser};
use crate::undo_namespace::{DATABASE, cluster_with_repository, in_database};

#[test]
fn a_user_reverts_one_change_and_brings_back_a_namespace_in_a_browser() {
    with_browser(|| {
        let cluster = cluster_with_repository().unwrap();
        cluster.kubectl(&["create", "namespace", "shop"]).ok();
        cluster.kubectl_with(&["create", "-n", "shop", "-f", "-"], DATABASE).ok();
        in_database(&cluster, "shop", "echo saved >/data/file");
        cluster.corten(&["backup", "create"], &[]).ok();
        run_script(&mut script("undo.js", &cluster));
        assert_eq!(in_database(&cluster, "shop", "echo $PASSWORD $(cat /data/file)"), "swordfish saved");
    });
}
