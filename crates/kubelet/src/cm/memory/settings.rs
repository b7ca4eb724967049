//! The memory manager's configuration.

use std::collections::BTreeMap;

use apimachinery::quantity::Quantity;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemorySettings {
    /// Whether `memoryManagerPolicy` is `Static`.
    pub is_static: bool,
    /// `reservedMemory`: bytes by NUMA node.
    pub reserved: BTreeMap<i64, i64>,
}

impl MemorySettings {
    pub fn set_policy(&mut self, name: &str) -> Result<(), String> {
        if !matches!(name, "" | "None" | "Static") {
            return Err(format!("memoryManagerPolicy {name:?}: give None or Static"));
        }
        self.is_static = name == "Static";
        Ok(())
    }

    pub fn reserve(&mut self, node: i64, resource: &str, amount: &str) -> Result<(), String> {
        if resource != "memory" {
            return Err(format!("reservedMemory: {resource} cannot be reserved, only memory"));
        }
        let bytes = Quantity::parse(amount).ok().map(|it| it.value()).filter(|bytes| *bytes > 0);
        let bytes = bytes.ok_or_else(|| format!("reservedMemory: {amount:?} is not a positive quantity"))?;
        match self.reserved.insert(node, bytes) {
            Some(_) => Err(format!("reservedMemory names the NUMA node {node} twice")),
            None => Ok(()),
        }
    }
}
