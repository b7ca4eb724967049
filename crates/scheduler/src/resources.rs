//! Amounts of resources, as plain numbers.

use apimachinery::quantity::Quantity;
use kinds::pod::resources::Amounts;

/// Milli-CPUs, bytes, and whole units of everything else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Resources {
    pub milli_cpu: i64,
    pub memory: i64,
    pub ephemeral_storage: i64,
    /// Extended resources and huge pages, by name, in order.
    pub scalar: Vec<(Box<str>, i64)>,
}

impl Resources {
    pub fn new(amounts: &Amounts) -> Resources {
        let mut all = Resources::default();
        for (name, amount) in amounts {
            match name.as_str() {
                "cpu" => all.milli_cpu = amount.milli_value(),
                "memory" => all.memory = amount.value(),
                "ephemeral-storage" => all.ephemeral_storage = amount.value(),
                "pods" => {}
                other => all.scalar.push((other.into(), Quantity::value(amount))),
            }
        }
        all
    }

    /// Any resource by its name; 0 when there is none.
    pub fn get(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.milli_cpu,
            "memory" => self.memory,
            "ephemeral-storage" => self.ephemeral_storage,
            other => match self.find(other) {
                Ok(at) => self.scalar[at].1,
                Err(_) => 0,
            },
        }
    }

    /// Whether any amount is greater than the other's.
    pub fn exceeds(&self, other: &Resources) -> bool {
        self.milli_cpu > other.milli_cpu
            || self.memory > other.memory
            || self.ephemeral_storage > other.ephemeral_storage
            || self.scalar.iter().any(|(name, amount)| *amount > other.get(name))
    }

    /// Whether an amount is at the maximum value, and so may have been capped.
    pub fn is_saturated(&self) -> bool {
        [self.milli_cpu, self.memory, self.ephemeral_storage].contains(&i64::MAX)
            || self.scalar.iter().any(|(_, amount)| *amount == i64::MAX)
    }

    pub fn add(&mut self, other: &Resources) {
        self.change(other, i64::saturating_add);
    }

    /// Undoes [`Resources::add`], unless the sum [is saturated](Resources::is_saturated).
    pub fn subtract(&mut self, other: &Resources) {
        self.change(other, i64::saturating_sub);
    }

    fn change(&mut self, other: &Resources, by: impl Fn(i64, i64) -> i64) {
        self.milli_cpu = by(self.milli_cpu, other.milli_cpu);
        self.memory = by(self.memory, other.memory);
        self.ephemeral_storage = by(self.ephemeral_storage, other.ephemeral_storage);
        for (name, amount) in &other.scalar {
            match self.find(name) {
                Ok(at) => self.scalar[at].1 = by(self.scalar[at].1, *amount),
                Err(at) => self.scalar.insert(at, (name.clone(), by(0, *amount))),
            }
        }
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.scalar.binary_search_by(|(known, _)| known.as_ref().cmp(name))
    }
}
