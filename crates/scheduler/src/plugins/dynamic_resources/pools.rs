//! The devices that drivers publish, grouped into pools, and which of them a node can reach (upstream's
//! `GatherPools`).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex, PoisonError};

use api::core::v1::NodeSelector;
use api::dynamic_resources::v1::{Device, ResourceSlice};
use apimachinery::quantity::Quantity;
use kinds::pod::scheduling::selector_matches;
use ordered::StableSort;

use super::capacity::{Capacity, amount};
use crate::node::Node;

/// A device that a driver offers.
pub(super) struct Offer {
    pub slice: Arc<ResourceSlice>,
    /// Its index in the slice.
    index: usize,
    /// Its index in the inventory.
    pub number: usize,
    /// `driver/pool/device`.
    pub id: Arc<str>,
    pub capacity: Vec<Capacity>,
    /// The pool counters that it consumes.
    takes: Vec<(Counter, Quantity)>,
}

/// The counter set and the counter's name.
type Counter = (String, String);

/// The nodes that can use a device: one by name, or those that a selector matches.
pub(super) type Reach<'a> = (Option<&'a str>, Option<&'a NodeSelector>);

impl Offer {
    pub fn device(&self) -> &Device {
        &self.slice.spec.devices.as_deref().unwrap_or_default()[self.index]
    }

    /// Whether several claims can have it at the same time.
    pub fn is_shared(&self) -> bool {
        self.device().allow_multiple_allocations == Some(true)
    }

    pub fn takes_counters(&self) -> bool {
        !self.takes.is_empty()
    }

    pub fn reach(&self) -> Reach<'_> {
        let (spec, device) = (&self.slice.spec, self.device());
        match spec.per_device_node_selection {
            Some(true) => (device.node_name.as_deref(), device.node_selector.as_ref()),
            _ => (spec.node_name.as_deref(), spec.node_selector.as_ref()),
        }
    }
}

/// A slice with its devices.
struct Slice {
    slice: Arc<ResourceSlice>,
    offers: Vec<Arc<Offer>>,
}

/// A pool as a node sees it.
#[derive(Default)]
pub(super) struct Pool {
    /// `driver/pool`.
    pub id: String,
    pub state: State,
    /// The devices that the node can reach.
    pub offers: Vec<Arc<Offer>>,
    counters: BTreeMap<Counter, Quantity>,
    /// All devices that consume these counters, including those that only other nodes reach.
    takers: Vec<Arc<Offer>>,
    /// Some device must be prepared before its pod can be bound.
    waits: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Good,
    /// Its driver has not published all slices yet.
    Incomplete,
    /// Its slices are inconsistent.
    Invalid,
}

type Map<K, V> = HashMap<K, V, BuildHasherDefault<DefaultHasher>>;

/// All devices that drivers publish.
#[derive(Default)]
pub(super) struct Inventory {
    /// Unique for each inventory.
    pub version: u64,
    /// By driver and name.
    pools: Vec<((String, String), Vec<Slice>)>,
    /// Pools with slices for a single node, by its name.
    of_node: Map<String, BTreeSet<usize>>,
    /// Pools that several nodes may reach.
    shared: Vec<usize>,
    /// The cached pools of each node, valid until the node changes.
    near: Mutex<Map<String, NodePools>>,
}

type NodePools = (Arc<Node>, Arc<Vec<Arc<Pool>>>);

fn reaches(name: Option<&str>, all: Option<bool>, selector: Option<&NodeSelector>, node: &Node) -> bool {
    match name.filter(|name| !name.is_empty()) {
        Some(name) => name == node.name(),
        None => {
            all == Some(true)
                || selector.is_some_and(|selector| selector_matches(selector, node.labels(), node.name()))
        }
    }
}

fn device_reaches(device: &Device, node: &Node) -> bool {
    reaches(device.node_name.as_deref(), device.all_nodes, device.node_selector.as_ref(), node)
}

impl Slice {
    fn new(slice: Arc<ResourceSlice>, next: &mut usize) -> Slice {
        let offer = |(index, device): (usize, &Device)| {
            let (driver, pool) = (&slice.spec.driver, &slice.spec.pool.name);
            let taken = device.consumes_counters.iter().flatten();
            let takes = taken.flat_map(|taken| {
                let amounts = taken.counters.iter();
                amounts.map(|(name, it)| ((taken.counter_set.clone(), name.clone()), amount(&it.value)))
            });
            let number = *next;
            *next += 1;
            Arc::new(Offer {
                id: format!("{driver}/{pool}/{}", device.name).into(),
                capacity: Capacity::of(device),
                takes: takes.collect(),
                slice: slice.clone(),
                index,
                number,
            })
        };
        let offers = slice.spec.devices.iter().flatten().enumerate().map(offer).collect();
        Slice { slice, offers }
    }

    fn has_counters(&self) -> bool {
        self.slice.spec.shared_counters.as_ref().is_some_and(|sets| !sets.is_empty())
    }

    /// Whether the slice is needed to determine what a node can use.
    fn concerns(&self, node: &Node) -> bool {
        let spec = &self.slice.spec;
        let each = spec.per_device_node_selection == Some(true);
        reaches(spec.node_name.as_deref(), spec.all_nodes, spec.node_selector.as_ref(), node)
            || each && spec.devices.iter().flatten().any(|device| device_reaches(device, node))
    }

    fn name(&self) -> Option<&str> {
        self.slice.metadata.name.as_deref()
    }

    fn generation(&self) -> i64 {
        self.slice.spec.pool.generation
    }
}

impl Inventory {
    pub fn new(mut slices: Vec<Arc<ResourceSlice>>, version: u64) -> Inventory {
        slices.stable_sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        let (mut pools, mut next) = (BTreeMap::<_, Vec<Slice>>::new(), 0);
        for slice in slices {
            let pool = (slice.spec.driver.clone(), slice.spec.pool.name.clone());
            pools.entry(pool).or_default().push(Slice::new(slice, &mut next));
        }
        let mut inventory = Inventory { version, pools: pools.into_iter().collect(), ..Inventory::default() };
        for (at, (_, slices)) in inventory.pools.iter().enumerate() {
            let mut shared = false;
            for slice in slices {
                let node = slice.slice.spec.node_name.as_deref().filter(|name| !name.is_empty());
                match node {
                    Some(node) => {
                        inventory.of_node.entry(node.to_owned()).or_default().insert(at);
                    }
                    None => shared = true,
                }
            }
            inventory.shared.extend(shared.then_some(at));
        }
        inventory
    }

    /// The pools with devices for a node, in the order in which they are tried.
    pub fn on(&self, node: &Arc<Node>) -> Arc<Vec<Arc<Pool>>> {
        let mut near = self.near.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, pools)) = near.get(node.name()).filter(|(known, _)| Arc::ptr_eq(known, node)) {
            return pools.clone();
        }
        let own = self.of_node.get(node.name()).into_iter().flatten();
        let at: BTreeSet<usize> = own.chain(&self.shared).copied().collect();
        let mut pools: Vec<Arc<Pool>> =
            at.into_iter().filter_map(|at| self.pool(at, node).map(Arc::new)).collect();
        // Devices that must be prepared come last.
        pools.sort_by_key(|pool| pool.waits);
        let pools = Arc::new(pools);
        near.insert(node.name().to_owned(), (node.clone(), pools.clone()));
        pools
    }

    /// Builds a pool, if it has anything for the node. An old generation counts where no newer slice is known
    /// to concern the node.
    fn pool(&self, at: usize, node: &Node) -> Option<Pool> {
        let ((driver, name), slices) = &self.pools[at];
        let near = || slices.iter().filter(|slice| slice.concerns(node));
        let newest = near().map(Slice::generation).max()?;
        let near: Vec<&Slice> = near().filter(|slice| slice.generation() == newest).collect();
        let expected = near[0].slice.spec.pool.resource_slice_count;
        let is_all = |count: usize| i64::try_from(count) == Ok(expected);
        let mut pool = Pool { id: format!("{driver}/{name}"), ..Pool::default() };
        let mut far: Vec<&Slice> = Vec::new();
        if !is_all(near.len()) {
            if slices.iter().any(|slice| slice.generation() > newest) {
                return None;
            }
            let same = slices.iter().filter(|slice| slice.generation() == newest);
            if !is_all(same.clone().count()) {
                return Some(Pool { state: State::Incomplete, ..pool });
            }
            far.extend(same.filter(|slice| near.iter().all(|near| near.name() != slice.name())));
        }
        let devices = || near.iter().filter(|slice| !slice.has_counters()).flat_map(|slice| &slice.offers);
        let mut names = BTreeSet::new();
        let is_valid = devices().all(|offer| names.insert(&offer.id))
            && pool.add_counters(near.iter().chain(&far).copied()).is_some_and(|sets| {
                near.iter().chain(&far).flat_map(|slice| &slice.offers).all(|offer| pool.serves(offer, &sets))
            });
        if !is_valid {
            return Some(Pool { state: State::Invalid, ..pool });
        }
        let reaches = |offer: &&Arc<Offer>| {
            offer.slice.spec.per_device_node_selection != Some(true) || device_reaches(offer.device(), node)
        };
        pool.waits = devices().any(|offer| offer.device().binding_conditions.is_some());
        pool.offers = devices().filter(reaches).cloned().collect();
        let all = near.iter().chain(&far).flat_map(|slice| &slice.offers);
        pool.takers = all.filter(|offer| offer.takes_counters()).cloned().collect();
        Some(pool)
    }
}

impl Pool {
    /// Adds the slices' counters. Returns the names of the counter sets, or `None` if one is duplicated.
    fn add_counters<'a>(&mut self, slices: impl Iterator<Item = &'a Slice>) -> Option<BTreeSet<&'a str>> {
        let mut sets = BTreeSet::new();
        for set in slices.flat_map(|slice| slice.slice.spec.shared_counters.iter().flatten()) {
            let counters = set.counters.iter();
            self.counters
                .extend(counters.map(|(name, it)| ((set.name.clone(), name.clone()), amount(&it.value))));
            if !sets.insert(set.name.as_str()) {
                return None;
            }
        }
        Some(sets)
    }

    /// Whether the counters that a device consumes exist.
    fn serves(&self, offer: &Offer, sets: &BTreeSet<&str>) -> bool {
        let mut named = offer.device().consumes_counters.iter().flatten();
        named.all(|taken| sets.contains(taken.counter_set.as_str()))
            && offer.takes.iter().all(|(counter, _)| self.counters.contains_key(counter))
    }

    /// The remaining counters when these devices are in use.
    pub fn counters(&self, in_use: impl Fn(&Offer) -> bool) -> Counters {
        let mut left = Counters(self.counters.clone());
        self.takers.iter().filter(|offer| in_use(offer)).for_each(|offer| left.change(offer, Quantity::sub));
        left
    }
}

/// The remaining counters of a pool.
pub(super) struct Counters(BTreeMap<Counter, Quantity>);

impl Counters {
    fn change(&mut self, offer: &Offer, change: fn(&mut Quantity, &Quantity)) {
        for (counter, amount) in &offer.takes {
            if let Some(left) = self.0.get_mut(counter) {
                change(left, amount);
            }
        }
    }

    /// Consumes a device's counters. If there are not enough, returns false and changes nothing.
    pub fn take(&mut self, offer: &Offer) -> bool {
        self.change(offer, Quantity::sub);
        let enough = self.0.values().all(|left| left.sign() >= 0);
        if !enough {
            self.change(offer, Quantity::add);
        }
        enough
    }

    pub fn give_back(&mut self, offer: &Offer) {
        self.change(offer, Quantity::add);
    }
}
