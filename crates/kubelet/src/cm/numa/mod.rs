//! The topology manager: gives a container its exclusive CPUs, its memory and its devices from the same NUMA nodes.
//!
//! [`place`] tries a pod's allocation on drafts of the three managers, and returns the nodes for each container. The
//! managers then allocate with those.
//!
//! **Invariant.** No other pod is allocated anything between the two: [`TopologyManager::turn`] is held.

pub mod hints;
pub mod machine;
pub mod settings;

use std::collections::BTreeMap;
use std::path::Path;

use api::core::v1::{Container, Pod};

use self::hints::{Hint, Nodes};
use self::machine::NumaMachine;
use self::settings::{Policy, TopologySettings};
use crate::pod::status::Verdict;
use crate::pod::{resources, spec};

/// The NUMA nodes of a pod's containers, by name. Empty if there is no policy.
pub type Affinities = BTreeMap<String, Nodes>;

/// What is aligned as a whole.
#[derive(Clone, Copy)]
pub enum Scope<'a> {
    Pod(&'a Pod),
    Container(&'a Container),
}

impl Scope<'_> {
    /// The most that is needed at one time, if each container needs this much.
    pub fn amount(self, of: &dyn Fn(&Container) -> i64) -> i64 {
        match self {
            Scope::Pod(pod) => resources::sum(pod, of),
            Scope::Container(container) => of(container),
        }
    }
}

/// A manager's pure trial of one pod's allocation.
pub trait Draft {
    /// For each resource that is requested and has a place, the sets of `all` nodes that could provide it.
    fn hints(&self, all: Nodes, scope: Scope) -> Vec<Vec<Hint>>;
    /// Takes from `affinity` first.
    fn allocate(&mut self, container: &Container, affinity: Option<Nodes>) -> Result<(), Verdict>;
}

/// Allocates for all containers, in the order of their start.
pub fn allocate_all(draft: &mut impl Draft, pod: &Pod, affinities: &Affinities) -> Result<(), Verdict> {
    spec::in_start_order(pod).try_for_each(|it| draft.allocate(it, affinities.get(&it.name).copied()))
}

pub struct TopologyManager {
    settings: TopologySettings,
    machine: NumaMachine,
    pub turn: tokio::sync::Mutex<()>,
}

impl TopologyManager {
    /// `None` with the policy `none`.
    pub fn new(settings: &TopologySettings) -> Result<Option<TopologyManager>, String> {
        if settings.policy == Policy::None {
            return Ok(None);
        }
        let machine = NumaMachine::read(Path::new(machine::NODES), settings.max_nodes)?;
        Ok(Some(TopologyManager { settings: settings.clone(), machine, turn: Default::default() }))
    }

    pub fn place(&self, pod: &Pod, drafts: &mut [&mut dyn Draft]) -> Result<Affinities, Verdict> {
        place(&self.settings, &self.machine, pod, drafts)
    }
}

/// Pure.
fn place(
    settings: &TopologySettings,
    machine: &NumaMachine,
    pod: &Pod,
    drafts: &mut [&mut dyn Draft],
) -> Result<Affinities, Verdict> {
    let choose = |drafts: &[&mut dyn Draft], scope| {
        let hints = Vec::from_iter(drafts.iter().flat_map(|draft| draft.hints(machine.all(), scope)));
        hints::merge(settings, machine, hints).ok_or_else(|| Verdict {
            reason: "TopologyAffinityError".into(),
            message: "Resources cannot be allocated with Topology locality".into(),
        })
    };
    let of_pod = settings.is_pod_scope.then(|| choose(drafts, Scope::Pod(pod))).transpose()?;
    let mut affinities = Affinities::new();
    for container in spec::in_start_order(pod) {
        let nodes = of_pod.map_or_else(|| choose(drafts, Scope::Container(container)), Ok)?;
        drafts.iter_mut().try_for_each(|draft| draft.allocate(container, Some(nodes)))?;
        affinities.insert(container.name.clone(), nodes);
    }
    Ok(affinities)
}

#[cfg(test)]
pub mod tests;
