//! The current device inventory, and the amount of an extended resource that it provides on a node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use api::dynamic_resources::v1::{DeviceClass, ResourceSlice};
use client::{Event, Informer};

use super::Claims;
use super::pools::Inventory;
use super::selectors::Expressions;
use super::taint_rules::{DeviceTaintRule, TaintRules};
use crate::device_classes::DeviceClasses;
use crate::framework::Handle;
use crate::node::Node;
use crate::resources::Resources;

/// An inventory that is rebuilt when ResourceSlices or DeviceTaintRules change.
pub(crate) struct InventoryCache {
    slices: Informer<ResourceSlice>,
    /// `None` without DRADeviceTaintRules: the server may not have them then.
    rules: Option<Informer<DeviceTaintRule>>,
    /// The number of changes so far.
    changes: Arc<AtomicU64>,
    inventory: Mutex<Arc<Inventory>>,
}

impl InventoryCache {
    pub(super) fn of(handle: &Handle) -> Arc<InventoryCache> {
        handle.offered.get_or_init(|| Arc::new(InventoryCache::new(handle))).clone()
    }

    fn new(handle: &Handle) -> InventoryCache {
        let slices = handle.informers.get::<ResourceSlice>();
        // The first inventory is built on demand.
        let changes = Arc::new(AtomicU64::new(1));
        let counter = changes.clone();
        slices.add_handler(move |_| {
            counter.fetch_add(1, Ordering::SeqCst);
        });
        let rules =
            handle.gates.enabled("DRADeviceTaintRules").then(|| handle.informers.get::<DeviceTaintRule>());
        if let Some(rules) = &rules {
            let counter = changes.clone();
            rules.add_handler(move |event| {
                // The eviction controller reports its progress in the status.
                if !matches!(event, Event::Updated { old, new } if old.spec == new.spec) {
                    counter.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        InventoryCache { slices, rules, changes, inventory: Mutex::default() }
    }

    pub(super) fn has_taint_rules(&self) -> bool {
        self.rules.is_some()
    }

    pub(super) fn now(&self) -> Arc<Inventory> {
        let version = self.changes.load(Ordering::SeqCst);
        let mut inventory = self.inventory.lock().unwrap_or_else(PoisonError::into_inner);
        if inventory.version != version {
            let rules = self.rules.as_ref().map(|rules| rules.store().list()).unwrap_or_default();
            let rules = TaintRules::new(&rules);
            let slices = self.slices.store().list().iter().map(|slice| rules.apply(slice)).collect();
            *inventory = Arc::new(Inventory::new(slices, version));
        }
        inventory.clone()
    }
}

/// Counts devices for plugins that score nodes by extended resources, which DeviceClasses may provide.
pub(crate) struct Stock {
    resources: Vec<Box<str>>,
    given: DeviceClasses,
    classes: Informer<DeviceClass>,
    offered: Arc<InventoryCache>,
    expressions: Expressions,
    claims: Arc<Claims>,
}

impl Stock {
    /// `None` if no DeviceClass can provide any of these resources.
    pub(crate) fn new<'a>(handle: &Handle, resources: impl Iterator<Item = &'a str>) -> Option<Stock> {
        let resources: Vec<Box<str>> = resources.filter(|name| name.contains('/')).map(Into::into).collect();
        if resources.is_empty() {
            return None;
        }
        Some(Stock {
            resources,
            given: handle.device_classes.clone(),
            classes: handle.informers.get(),
            offered: InventoryCache::of(handle),
            expressions: Expressions::default(),
            claims: Claims::of(handle),
        })
    }

    /// Whether devices count for a pod with these requests.
    pub(crate) fn concerns(&self, requested: &Resources) -> bool {
        self.resources.iter().any(|name| requested.get(name) != 0 && self.given.of(name).is_some())
    }

    /// How many devices of the resource's class the node can reach, and how many of them are in use. `None`
    /// if it reaches none, or a selector fails.
    pub(crate) fn on(&self, resource: &str, node: &Arc<Node>) -> Option<(i64, i64)> {
        let class = self.classes.store().get("", &self.given.of(resource)?)?;
        let selectors = class
            .spec
            .iter()
            .flat_map(|spec| &spec.selectors)
            .flatten()
            .filter_map(|selector| selector.cel.as_ref());
        let expressions: Vec<_> = selectors.map(|cel| self.expressions.get(&cel.expression)).collect();
        let inventory = self.offered.now();
        let (pools, known) = (inventory.on(node), self.claims.known());
        let (mut all, mut in_use) = (0, 0);
        for offer in pools.iter().flat_map(|pool| &pool.offers) {
            let mut selected = true;
            for expression in &expressions {
                selected = selected && expression.selects(offer, inventory.version).ok()?;
            }
            if selected {
                all += 1;
                in_use += i64::from(known.ledger.is_in_use(&offer.id));
            }
        }
        (all > 0).then_some((all, in_use))
    }
}
