//! Allocates devices for claims on a node, by backtracking search (upstream's `structured.Allocator`). The
//! first solution is taken, so drivers can express preferences through names. It is pure except for its
//! timeout.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::dynamic_resources::v1::{DeviceAttribute, DeviceConstraint};
use client::key_of;
use tokio::time::Instant;

use super::capacity::{Amounts, consumed, is_left};
use super::ledger::Ledger;
use super::pools::{Counters, Offer, Pool, State};
use super::request::{Alternatives, ClaimToAllocate, Count, Request};

/// The maximum number of devices in one claim.
const MAX_DEVICES_PER_CLAIM: usize = 32;
/// The maximum number of devices over all claims of one search. Each device adds to the recursion depth.
const MAX_DEVICES_PER_POD: usize = 512;

/// Why devices cannot be allocated on a node.
#[derive(Debug)]
pub(super) enum AllocationError {
    TooFew,
    /// Suitable devices may exist in invalid pools.
    InvalidPools,
    TimedOut,
    /// A claim or a class is invalid, so no other node will work either.
    Wrong(String),
}

#[derive(Clone, Copy)]
pub(super) struct SearchOptions {
    pub until: Option<Instant>,
    /// Whether a capacity's range is computed in thousandths.
    pub has_fractional_ranges: bool,
}

/// A device chosen for a request.
#[derive(Clone)]
pub(super) struct DeviceChoice<'a> {
    /// The claim's index.
    pub claim: usize,
    pub request: &'a Request,
    pub offer: &'a Arc<Offer>,
    /// The consumed capacity, if the device is shareable.
    pub share: Option<Amounts>,
    counts: bool,
}

/// How a part of the search ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SearchOutcome {
    Found,
    Nothing,
    /// The claim would have too many devices, whichever they are.
    TooMany,
}

/// The inputs and the current state of a search.
struct Search<'a> {
    claims: &'a [Arc<ClaimToAllocate>],
    pools: &'a [Arc<Pool>],
    inventory: u64,
    ledger: &'a Ledger,
    /// The devices for requests with allocation mode All, by claim, request and alternative.
    all: BTreeMap<RequestPosition, Vec<(usize, &'a Arc<Offer>)>>,
    picked: Vec<DeviceChoice<'a>>,
    /// The remaining counters of each pool, computed on demand.
    counters: Vec<Option<Counters>>,
    options: SearchOptions,
}

/// Claim, request and alternative.
type RequestPosition = (usize, usize, usize);

/// Looks up an attribute by its full name, or by its short name if the domain is the driver's.
fn attribute<'a>(offer: &'a Offer, name: &str) -> Option<&'a DeviceAttribute> {
    let attributes = offer.device().attributes.as_ref()?;
    let own = || name.strip_prefix(offer.slice.spec.driver.as_str())?.strip_prefix('/');
    attributes.get(name).or_else(|| attributes.get(own()?))
}

/// Whether both have a single value, and the same.
fn is_same(one: &DeviceAttribute, other: &DeviceAttribute) -> Option<bool> {
    let single = |it: &DeviceAttribute| {
        it.string.is_some() || it.int.is_some() || it.bool.is_some() || it.version.is_some()
    };
    single(one).then(|| {
        let parts = |it: &DeviceAttribute| (it.string.clone(), it.int, it.bool, it.version.clone());
        parts(one) == parts(other)
    })
}

impl<'a> Search<'a> {
    fn request(&self, (claim, request, alternative): RequestPosition) -> &'a Request {
        &self.claims[claim].requests[request].all[alternative]
    }

    fn wrong(&self, at: RequestPosition, why: &str) -> AllocationError {
        let (claim, request) = (key_of(&*self.claims[at.0].claim), self.request(at).short_name());
        AllocationError::Wrong(format!("claim {claim}, request {request}: {why}"))
    }

    fn in_time(&self) -> Result<(), AllocationError> {
        if self.options.until.is_some_and(|until| Instant::now() >= until) {
            Err(AllocationError::TimedOut)
        } else {
            Ok(())
        }
    }

    /// Before the search, resolves the devices of All requests and checks the device limits.
    fn prepare(&mut self) -> Result<(), AllocationError> {
        let mut in_all = 0;
        for (index, to_allocate) in self.claims.iter().enumerate() {
            let (mut least, mut most) = (0usize, 0usize);
            for (request, Alternatives { all, .. }) in to_allocate.requests.iter().enumerate() {
                let (mut fewest, mut largest) = (usize::MAX, 0usize);
                for (alternative, it) in all.iter().enumerate() {
                    let at = (index, request, alternative);
                    let count = match it.count {
                        Count::Exactly(count) => count,
                        Count::All => {
                            let found = self.all(at)?;
                            let count = found.len();
                            self.all.insert(at, found);
                            count
                        }
                    };
                    (fewest, largest) = (fewest.min(count), largest.max(count));
                }
                (least, most) = (least.saturating_add(fewest), most.saturating_add(largest));
            }
            if least > MAX_DEVICES_PER_CLAIM {
                let claim = key_of(&*to_allocate.claim);
                let why = format!(
                    "claim {claim}: number of requested devices {least} exceeds the claim limit of {MAX_DEVICES_PER_CLAIM}"
                );
                return Err(AllocationError::Wrong(why));
            }
            in_all += most.min(MAX_DEVICES_PER_CLAIM);
            if in_all > MAX_DEVICES_PER_POD {
                return Err(AllocationError::Wrong(format!(
                    "the pod asks for more than {MAX_DEVICES_PER_POD} devices"
                )));
            }
            for (place, constraint) in to_allocate.constraints().iter().enumerate() {
                if constraint.match_attribute.is_none() && constraint.distinct_attribute.is_none() {
                    let claim = key_of(&*to_allocate.claim);
                    let why = "empty constraint (unsupported constraint type?)";
                    return Err(AllocationError::Wrong(format!("claim {claim}, constraint #{place}: {why}")));
                }
            }
        }
        Ok(())
    }

    /// Every device that a request selects, in use or not.
    fn all(&self, at: RequestPosition) -> Result<Vec<(usize, &'a Arc<Offer>)>, AllocationError> {
        let (pools, mut all) = (self.pools, Vec::new());
        for (place, pool) in pools.iter().enumerate() {
            let why = match pool.state {
                State::Good => None,
                State::Incomplete => Some("being updated"),
                State::Invalid => Some("invalid"),
            };
            if let Some(why) = why {
                let pool = &pool.id;
                let why = format!("asks for all devices, but resource pool {pool} is currently {why}");
                return Err(self.wrong(at, &why));
            }
            for offer in &pool.offers {
                if self.selects(at, offer)?
                    && self.consumed(at, offer)?.is_some_and(|it| is_left(&offer.capacity, &it, &[]))
                {
                    all.push((place, offer));
                }
            }
        }
        Ok(all)
    }

    fn selects(&self, at: RequestPosition, offer: &Offer) -> Result<bool, AllocationError> {
        let request = self.request(at);
        for selecting in &request.selectors {
            // Each selector may be slow, and many run before the search starts.
            self.in_time()?;
            let selected = selecting.expression.selects(offer, self.inventory).map_err(|fault| {
                let whose = match selecting.of_class {
                    true => format!("class {}", request.class.metadata.name.as_deref().unwrap_or_default()),
                    false => format!("claim {}", key_of(&*self.claims[at.0].claim)),
                };
                AllocationError::Wrong(format!(
                    "{whose}: selector #{}{}",
                    selecting.index,
                    fault.describe(&offer.id)
                ))
            })?;
            if !selected {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn same(&self, offer: &Offer) -> impl Iterator<Item = &DeviceChoice<'a>> {
        self.picked.iter().filter(move |picked| picked.offer.number == offer.number)
    }

    /// The capacity that a request would consume of a device. `None` if the device does not allow that.
    fn consumed(&self, at: RequestPosition, offer: &Offer) -> Result<Option<Amounts>, AllocationError> {
        consumed(&offer.capacity, self.request(at).capacity.as_ref(), self.options.has_fractional_ranges)
            .map_err(|why| self.wrong(at, &format!("checking capacity for device {}: {why}", offer.id)))
    }

    /// Whether the device has this much capacity left.
    fn has_room(&self, consumed: &Amounts, offer: &Offer) -> bool {
        let picked = self.same(offer).filter_map(|picked| picked.share.as_ref());
        let others: Vec<&Amounts> = self.ledger.consumed(&offer.id).into_iter().chain(picked).collect();
        is_left(&offer.capacity, consumed, &others)
    }

    /// Whether no other claim has the device exclusively.
    fn is_free(&self, claim: usize, request: &Request, offer: &Offer) -> bool {
        let mut whole = self.same(offer).filter(|picked| picked.share.is_none());
        match request.admin {
            true => whole.all(|picked| picked.claim != claim),
            false => whole.next().is_none() && !self.ledger.is_taken(&offer.id),
        }
    }

    /// Whether a constraint still holds with one more device.
    fn agrees(&self, constraint: &DeviceConstraint, at: RequestPosition, offer: &Offer) -> bool {
        if !self.request(at).is_in(constraint.requests.as_ref()) {
            return true;
        }
        let same = constraint.match_attribute.is_some();
        let name = constraint.match_attribute.as_ref().or(constraint.distinct_attribute.as_ref());
        let Some((name, own)) = name.and_then(|name| Some((name, attribute(offer, name)?))) else {
            return false;
        };
        let others = self.picked.iter().filter(|picked| picked.claim == at.0);
        let mut others = others.filter(|picked| picked.request.is_in(constraint.requests.as_ref()));
        others.all(|picked| attribute(picked.offer, name).and_then(|it| is_same(own, it)) == Some(same))
    }

    /// Continues the search with a request of a claim.
    fn next(&mut self, claim: usize, request: usize) -> Result<SearchOutcome, AllocationError> {
        let claims = self.claims;
        let Some(to_allocate) = claims.get(claim) else { return Ok(SearchOutcome::Found) };
        let Some(Alternatives { all, listed }) = to_allocate.requests.get(request) else {
            // Different devices for this claim may let the next claim fit its limit.
            let end = self.next(claim + 1, 0)?;
            return Ok(if end == SearchOutcome::TooMany { SearchOutcome::Nothing } else { end });
        };
        let mut end = SearchOutcome::TooMany;
        for alternative in 0..all.len() {
            match self.pick((claim, request, alternative), 0, (0, 0))? {
                SearchOutcome::TooMany => {}
                other if other == SearchOutcome::Found || !listed => return Ok(other),
                other => end = other,
            }
        }
        Ok(end)
    }

    /// Picks the remaining devices of a request, `done` being picked already, and continues the search. Their
    /// order does not matter, so devices before `from` (pool and device) are not tried again.
    fn pick(
        &mut self,
        at: RequestPosition,
        done: usize,
        from: (usize, usize),
    ) -> Result<SearchOutcome, AllocationError> {
        self.in_time()?;
        let count = match self.request(at).count {
            Count::Exactly(count) => count,
            Count::All => match self.all.get(&at).map_or(0, Vec::len) {
                0 => return Ok(SearchOutcome::Nothing),
                count => count,
            },
        };
        if done >= count {
            return self.next(at.0, at.1 + 1);
        }
        let has = self.picked.iter().filter(|picked| picked.claim == at.0).count();
        if has + count - done > MAX_DEVICES_PER_CLAIM {
            return Ok(SearchOutcome::TooMany);
        }
        if let Some((pool, offer)) = self.all.get(&at).map(|all| all[done]) {
            // If one device is unavailable, the All request fails.
            if !self.take(at, pool, offer, true)? {
                return Ok(SearchOutcome::Nothing);
            }
            let end = self.pick(at, done + 1, (0, 0))?;
            if end != SearchOutcome::Found {
                self.give_back(pool);
            }
            return Ok(end);
        }
        let pools = self.pools;
        for (place, pool) in pools.iter().enumerate().skip(from.0) {
            // Only valid, complete pools have offers.
            let first = if place == from.0 { from.1 } else { 0 };
            for (index, offer) in pool.offers.iter().enumerate().skip(first) {
                if !self.is_free(at.0, self.request(at), offer)
                    || !self.selects(at, offer)?
                    || !self.take(at, place, offer, false)?
                {
                    continue;
                }
                let end = self.pick(at, done + 1, (place, index + 1))?;
                if end == SearchOutcome::Found {
                    return Ok(end);
                }
                self.give_back(place);
                if end == SearchOutcome::TooMany {
                    return Ok(end);
                }
            }
        }
        Ok(SearchOutcome::Nothing)
    }

    /// Takes a selected device if it is available. With `must`, a violated constraint is an error.
    fn take(
        &mut self,
        at: RequestPosition,
        pool: usize,
        offer: &'a Arc<Offer>,
        must: bool,
    ) -> Result<bool, AllocationError> {
        let request = self.request(at);
        let Some(consumed) = self.consumed(at, offer)? else { return Ok(false) };
        let has_room = self.has_room(&consumed, offer);
        if !self.is_free(at.0, request, offer)
            || !has_room && !must
            || request.has_untolerated_taint(offer.device().taints.as_ref())
        {
            return Ok(false);
        }
        let shared = offer.is_shared();
        let (ledger, pools) = (self.ledger, self.pools);
        // A shared device consumes its counters only once.
        let counts = offer.takes_counters()
            && !(shared && (ledger.consumed(&offer.id).is_some() || self.same(offer).next().is_some()));
        if counts {
            let left = self.counters[pool]
                .get_or_insert_with(|| pools[pool].counters(|offer| ledger.is_in_use(&offer.id)));
            if !left.take(offer) {
                return Ok(false);
            }
        }
        let constraints = self.claims[at.0].constraints();
        let agreed = constraints.iter().all(|constraint| self.agrees(constraint, at, offer));
        let share = shared.then_some(consumed);
        self.picked.push(DeviceChoice { claim: at.0, request, offer, share, counts });
        if agreed && has_room {
            return Ok(true);
        }
        self.give_back(pool);
        if !agreed && must {
            let device = &offer.id;
            let why = format!("cannot add device {device} because a claim constraint would not be satisfied");
            return Err(self.wrong(at, &why));
        }
        Ok(false)
    }

    /// Undoes the last [`Search::take`].
    fn give_back(&mut self, pool: usize) {
        if let Some(picked) = self.picked.pop().filter(|picked| picked.counts)
            && let Some(left) = &mut self.counters[pool]
        {
            left.give_back(picked.offer);
        }
    }
}

/// Allocates devices for all claims from these pools, in the order of claims and requests.
pub(super) fn allocate<'a>(
    claims: &'a [Arc<ClaimToAllocate>],
    pools: &'a [Arc<Pool>],
    inventory: u64,
    ledger: &'a Ledger,
    options: SearchOptions,
) -> Result<Vec<DeviceChoice<'a>>, AllocationError> {
    let counters = pools.iter().map(|_| None).collect();
    let (all, picked) = (BTreeMap::new(), Vec::new());
    let mut search = Search { claims, pools, inventory, ledger, all, picked, counters, options };
    search.prepare()?;
    match search.next(0, 0)? {
        SearchOutcome::Found => Ok(search.picked),
        _ if pools.iter().any(|pool| pool.state == State::Invalid) => Err(AllocationError::InvalidPools),
        _ => Err(AllocationError::TooFew),
    }
}
