//! Tracks which devices are in use: allocations from the API, and assumed allocations that are not written
//! yet.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use api::dynamic_resources::v1::{AllocationResult, DeviceRequestAllocationResult};
use ordered::CollectOrdered;

use super::capacity::{Amounts, amount};

type Map<K, V> = HashMap<K, V, BuildHasherDefault<DefaultHasher>>;

/// Devices by their ids, `driver/pool/device`.
#[derive(Default)]
pub(super) struct Ledger {
    /// By the uids of claims.
    claims: Map<String, Entry>,
    /// Exclusively allocated devices, with the number of their claims. There may briefly be two.
    whole: Map<Arc<str>, usize>,
    /// Devices that claims share.
    shared: Map<Arc<str>, SharedDevice>,
}

struct Entry {
    held: Vec<DeviceUse>,
    /// The allocation is assumed, and not yet confirmed by the API.
    decided: bool,
}

struct DeviceUse {
    device: Arc<str>,
    /// The consumed capacity, unless the device is allocated whole.
    share: Option<Amounts>,
}

#[derive(Default)]
struct SharedDevice {
    claims: usize,
    consumed: Amounts,
}

/// The devices of a claim. Admin access does not count as use.
fn held(allocation: &AllocationResult) -> Vec<DeviceUse> {
    let results = allocation.devices.iter().flat_map(|devices| devices.results.iter().flatten());
    let held = |result: &DeviceRequestAllocationResult| {
        let consumed = || result.consumed_capacity.iter().flatten();
        DeviceUse {
            device: format!("{}/{}/{}", result.driver, result.pool, result.device).into(),
            share: result
                .share_id
                .as_ref()
                .map(|_| consumed().map(|(name, text)| (name.clone(), amount(text))).collect_map()),
        }
    };
    results.filter(|result| result.admin_access != Some(true)).map(held).collect()
}

impl Ledger {
    /// Records a claim's allocation from the API. This is ignored while an assumed allocation is unwritten.
    pub fn show(&mut self, claim: &str, allocation: Option<&AllocationResult>) {
        if !self.is_decided(claim) {
            self.set(claim, allocation, false);
        }
    }

    /// Assumes an allocation for the claim.
    pub fn decide(&mut self, claim: &str, allocation: &AllocationResult) {
        self.set(claim, Some(allocation), true);
    }

    /// Replaces the assumed allocation with the API's, once it has been written or abandoned.
    pub fn settle(&mut self, claim: &str, allocation: Option<&AllocationResult>) {
        self.set(claim, allocation, false);
    }

    /// Whether the claim has an assumed allocation.
    pub fn is_decided(&self, claim: &str) -> bool {
        self.claims.get(claim).is_some_and(|entry| entry.decided)
    }

    fn set(&mut self, claim: &str, allocation: Option<&AllocationResult>, decided: bool) {
        for DeviceUse { device, share } in self.claims.remove(claim).into_iter().flat_map(|entry| entry.held)
        {
            let Some(share) = share else {
                let count = self.whole.entry(device.clone()).or_default();
                *count = count.saturating_sub(1);
                if *count == 0 {
                    self.whole.remove(&device);
                }
                continue;
            };
            let Some(shared) = self.shared.get_mut(&device) else { continue };
            shared.claims = shared.claims.saturating_sub(1);
            for (name, amount) in &share {
                shared.consumed.entry(name.clone()).or_default().sub(amount);
            }
            if shared.claims == 0 {
                self.shared.remove(&device);
            }
        }
        let Some(held) = allocation.map(held) else { return };
        for DeviceUse { device, share } in &held {
            let Some(share) = share else {
                *self.whole.entry(device.clone()).or_default() += 1;
                continue;
            };
            let shared = self.shared.entry(device.clone()).or_default();
            shared.claims += 1;
            for (name, amount) in share {
                shared.consumed.entry(name.clone()).or_default().add(amount);
            }
        }
        self.claims.insert(claim.to_owned(), Entry { held, decided });
    }

    /// Whether a claim has the device exclusively.
    pub fn is_taken(&self, device: &str) -> bool {
        self.whole.contains_key(device)
    }

    /// The consumed capacity of a shared device. `None` if no claim has a share.
    pub fn consumed(&self, device: &str) -> Option<&Amounts> {
        self.shared.get(device).map(|shared| &shared.consumed)
    }

    pub fn is_in_use(&self, device: &str) -> bool {
        self.is_taken(device) || self.shared.contains_key(device)
    }
}
