//! The kubelet's flags for the topology and memory managers.

use anyhow::{Context, Error, Result};
use clap::Args;
use kubelet::Config;

use super::resource_flags::options;

#[derive(Args)]
pub struct NumaFlags {
    /// How strictly a container's CPUs, memory and devices must share NUMA nodes [default: none]
    #[arg(long, value_name = "POLICY", value_parser = ["none", "best-effort", "restricted", "single-numa-node"])]
    topology_manager_policy: Option<String>,
    /// With pod, all containers of a pod get the same NUMA nodes [default: container]
    #[arg(long, value_name = "SCOPE", value_parser = ["container", "pod"])]
    topology_manager_scope: Option<String>,
    /// Options of the topology manager: prefer-closest-numa-nodes=true,max-allowable-numa-nodes=16
    #[arg(long, value_name = "NAME=VALUE", value_delimiter = ',')]
    topology_manager_policy_options: Option<Vec<String>>,
    /// With Static, containers of Guaranteed pods get their memory from the fewest NUMA nodes [default: None]
    #[arg(long, value_name = "POLICY", value_parser = ["None", "Static"])]
    memory_manager_policy: Option<String>,
    /// On which NUMA nodes the reserved memory is, such as 0:memory=1Gi;1:memory=2Gi [default: on the first]
    #[arg(long, value_name = "LIST", value_delimiter = ';')]
    reserved_memory: Option<Vec<String>>,
}

impl NumaFlags {
    /// Applies the flags over the file's settings.
    pub fn apply(self, config: &mut Config) -> Result<()> {
        let (topology, memory) = (&mut config.topology_manager, &mut config.memory_manager);
        self.topology_manager_policy.map_or(Ok(()), |name| topology.set_policy(&name)).map_err(Error::msg)?;
        self.topology_manager_scope.map_or(Ok(()), |name| topology.set_scope(&name)).map_err(Error::msg)?;
        if let Some(entries) = self.topology_manager_policy_options {
            topology
                .set_options(&options(&entries).context("--topology-manager-policy-options")?)
                .map_err(Error::msg)?;
        }
        self.memory_manager_policy.map_or(Ok(()), |name| memory.set_policy(&name)).map_err(Error::msg)?;
        let Some(nodes) = self.reserved_memory else { return Ok(()) };
        memory.reserved.clear();
        for entry in nodes.iter().filter(|entry| !entry.is_empty()) {
            let split =
                entry.split_once(':').and_then(|(node, amounts)| Some((node.trim().parse().ok()?, amounts)));
            let (node, amounts) =
                split.with_context(|| format!("--reserved-memory {entry:?}: give NODE:memory=AMOUNT"))?;
            let amounts = options(&Vec::from_iter(amounts.split(',').map(str::to_owned)))
                .context("--reserved-memory")?;
            amounts
                .iter()
                .try_for_each(|(name, amount)| memory.reserve(node, name, amount))
                .map_err(Error::msg)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        flags: NumaFlags,
    }

    #[test]
    fn reserved_memory_is_given_by_node() {
        for (list, expect) in [
            ("0:memory=1Ki;1:memory=2", "{0: 1024, 1: 2}"),
            ("memory=1Ki", "give NODE:memory=AMOUNT"),
            ("0:memory", "give NAME=VALUE"),
            ("0:memory=1;0:memory=1", "node 0 twice"),
            ("0:memory=0", "not a positive quantity"),
            ("0:memory=1,hugepages-2Mi=2Mi", "hugepages-2Mi cannot be reserved"),
        ] {
            let mut config = Config::new("n");
            let applied =
                Command::parse_from(["kubelet", "--reserved-memory", list]).flags.apply(&mut config);
            let outcome = applied
                .map_or_else(|it| format!("{it:#}"), |()| format!("{:?}", config.memory_manager.reserved));
            assert!(outcome.contains(expect), "{list}: {outcome}");
        }
    }
}
