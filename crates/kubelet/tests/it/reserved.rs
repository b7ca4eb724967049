//! What is reserved changes between two starts of the kubelet.

use linux::cgroup::Cgroups;

use crate::node::{self, Node};

async fn restart(node: &mut Node, reserved: Option<(&str, u64)>) {
    node.stop_kubelet().await;
    node.config.reserved =
        reserved.into_iter().map(|(name, amount)| (name.to_owned(), amount.to_string())).collect();
    node.start_kubelet().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_of_tasks_goes_with_its_reservation() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("n1").await;
    let group = format!("{}/kubepods", node.config.cgroup_root);
    let file = Cgroups::discover().expect("groups").directory("pids", &group).expect("pids").join("pids.max");
    let rest = (linux::sysinfo::most_tasks().expect("a number") - 1000).to_string();
    for (reserved, expect) in [(Some(("pid", 1000)), rest.as_str()), (None, "max")] {
        restart(&mut node, reserved).await;
        node.api.until(expect, |_| std::fs::read_to_string(&file).ok().filter(|t| t.trim() == expect)).await;
    }
    node.end().await;
}
