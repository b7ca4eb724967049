//! Pages follow the cluster, and keep what the user reads or types.

use super::{Cluster, run_script, script, with_browser};

#[test]
fn pages_follow_the_cluster_and_keep_what_the_user_reads_or_types() {
    with_browser(|| run_script(&mut script("live.js", &Cluster::start().unwrap())));
}
