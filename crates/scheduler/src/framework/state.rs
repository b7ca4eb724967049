//! The state that plugins keep for one pod between extension points (upstream's `CycleState`).

use std::any::{Any, TypeId};
use std::sync::Arc;

trait StateValue: Any + Send + Sync {
    fn copy(&self) -> Box<dyn StateValue>;
}

impl<T: Any + Clone + Send + Sync> StateValue for T {
    fn copy(&self) -> Box<dyn StateValue> {
        Box::new(self.clone())
    }
}

/// Holds one value per type, so each plugin defines a private type as its key. A clone is independent, for
/// simulating other pods. Store an [`Arc`] to share a value between clones.
#[derive(Default)]
pub struct CycleState {
    notes: Vec<(TypeId, Box<dyn StateValue>)>,
    /// The state that [`super::Reach::Node`] plugins stored for the pod's template.
    template: Option<Arc<CycleState>>,
    /// Bit sets, by index in the profile, of the plugins that skip Filter and of those that skip Score.
    skipped: [u64; 2],
}

impl Clone for CycleState {
    fn clone(&self) -> CycleState {
        let notes = self.notes.iter().map(|(kind, note)| (*kind, (**note).copy())).collect();
        CycleState { notes, template: self.template.clone(), skipped: self.skipped }
    }
}

impl CycleState {
    pub(crate) fn of_template(template: Arc<CycleState>) -> CycleState {
        CycleState { notes: Vec::new(), skipped: template.skipped, template: Some(template) }
    }

    pub fn get<T: Any>(&self) -> Option<&T> {
        let own = self.notes.iter().find(|(kind, _)| *kind == TypeId::of::<T>());
        match own {
            Some((_, note)) => (&**note as &dyn Any).downcast_ref(),
            None => self.template.as_ref()?.get(),
        }
    }

    /// Mutable access to a value stored for this pod.
    pub fn get_mut<T: Any>(&mut self) -> Option<&mut T> {
        let (_, note) = self.notes.iter_mut().find(|(kind, _)| *kind == TypeId::of::<T>())?;
        (&mut **note as &mut dyn Any).downcast_mut()
    }

    pub fn set<T: Any + Clone + Send + Sync>(&mut self, value: T) {
        self.notes.retain(|(kind, _)| *kind != TypeId::of::<T>());
        self.notes.push((TypeId::of::<T>(), Box::new(value)));
    }

    pub(crate) fn skip(&mut self, plugin: usize) {
        self.skipped[0] |= 1 << plugin;
    }

    pub(crate) fn skips(&self, plugin: usize) -> bool {
        self.skipped[0] & 1 << plugin != 0
    }

    pub(crate) fn skip_score(&mut self, plugin: usize) {
        self.skipped[1] |= 1 << plugin;
    }

    pub(crate) fn skips_score(&self, plugin: usize) -> bool {
        self.skipped[1] & 1 << plugin != 0
    }
}
