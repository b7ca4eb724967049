//! Consumable capacity of shared devices (KEP-5075): how much a request consumes, and whether that much is
//! left.

use std::collections::BTreeMap;

use api::dynamic_resources::v1::{CapacityRequestPolicyRange, Device, DeviceCapacity};
use api::resource::Quantity as Text;
use apimachinery::quantity::Quantity;

/// Amounts by name.
pub(super) type Amounts = BTreeMap<String, Quantity>;

/// One named capacity of a device.
pub(super) struct Capacity {
    pub name: String,
    value: Quantity,
    /// The amount consumed by a request that specifies none.
    default: Option<Quantity>,
    range: Option<Range>,
    /// The only valid amounts, in ascending order.
    valid: Vec<Quantity>,
}

struct Range {
    min: Quantity,
    max: Option<Quantity>,
    step: Option<Quantity>,
}

pub(super) fn amount(text: &Text) -> Quantity {
    Quantity::parse(&text.0).unwrap_or_default()
}

/// Whether it is a whole number of thousandths that fits 64 bits.
fn is_milli(amount: &Quantity) -> bool {
    Quantity::from_milli(amount.milli_value()) == *amount
}

impl Range {
    fn new(range: &CapacityRequestPolicyRange) -> Range {
        let step = range.step.as_ref().map(amount).filter(|step| step.sign() > 0);
        Range { min: amount(&range.min), max: range.max.as_ref().map(amount), step }
    }

    /// Rounds up to the minimum plus a whole number of steps. Without `is_fractional`, or in a range that
    /// thousandths cannot hold, it counts in whole units.
    fn round_up(&self, requested: &Quantity, is_fractional: bool) -> Result<Quantity, String> {
        if *requested < self.min {
            return Ok(self.min.clone());
        }
        let Some(step) = &self.step else { return Ok(requested.clone()) };
        let in_milli = is_fractional && [&self.min, step].into_iter().chain(&self.max).all(is_milli);
        let too_precise = |why: String| {
            format!("capacity request cannot be represented in the device's range arithmetic: {why}")
        };
        if in_milli && !is_milli(requested) {
            return Err(too_precise(format!("request {requested} is not a representable milli value")));
        }
        if *requested > Quantity::new(i64::MAX, step.format()) {
            return Err(too_precise(format!("request {requested} exceeds MaxInt64")));
        }
        let units =
            |amount: &Quantity| i128::from(if in_milli { amount.milli_value() } else { amount.value() });
        let (min, size) = (units(&self.min), units(step).max(1));
        let rounded =
            i64::try_from(min + (units(requested) - min + size - 1) / size * size).map_err(|_| {
                let limit = if in_milli { "the milli-value range" } else { "MaxInt64" };
                too_precise(format!("rounding request {requested} up to the next step passes {limit}"))
            })?;
        Ok(match in_milli {
            true if rounded % 1000 != 0 => Quantity::from_milli(rounded).with_format(step.format()),
            true => Quantity::new(rounded / 1000, step.format()),
            false => Quantity::new(rounded, step.format()),
        })
    }
}

impl Capacity {
    fn new(name: &str, DeviceCapacity { request_policy: policy, value }: &DeviceCapacity) -> Capacity {
        let policy = policy.as_ref();
        Capacity {
            name: name.to_owned(),
            value: amount(value),
            default: policy.and_then(|policy| policy.default.as_ref()).map(amount),
            range: policy.and_then(|policy| policy.valid_range.as_ref()).map(Range::new),
            valid: policy
                .iter()
                .flat_map(|policy| policy.valid_values.iter().flatten())
                .map(amount)
                .collect(),
        }
    }

    pub fn of(device: &Device) -> Vec<Capacity> {
        device.capacity.iter().flatten().map(|(name, capacity)| Capacity::new(name, capacity)).collect()
    }

    /// The amount that a request consumes.
    fn taken(&self, requested: Option<&Quantity>, is_fractional: bool) -> Result<Quantity, String> {
        let taken = match (requested, &self.range) {
            (None, _) => self.default.as_ref().unwrap_or(&self.value).clone(),
            (Some(requested), Some(range)) => range.round_up(requested, is_fractional)?,
            (Some(requested), None) => {
                self.valid.iter().find(|valid| requested <= *valid).unwrap_or(requested).clone()
            }
        };
        // It would add capacity for others.
        if taken.sign() < 0 { Err("capacity value is negative".to_owned()) } else { Ok(taken) }
    }

    /// Whether one request may consume this result of [`Capacity::taken`].
    fn allows(&self, taken: &Quantity) -> bool {
        self.default.as_ref() == Some(taken)
            || match &self.range {
                Some(range) => range.max.as_ref().is_none_or(|max| taken <= max),
                None => self.valid.is_empty() || self.valid.contains(taken),
            }
    }
}

/// What a request consumes of each capacity of a device. `None` if the device lacks one, or its policy forbids
/// the amount.
///
/// # Errors
/// An amount is negative, or cannot be rounded.
pub(super) fn consumed(
    device: &[Capacity],
    requested: Option<&Amounts>,
    is_fractional: bool,
) -> Result<Option<Amounts>, String> {
    let has = |name: &String| device.iter().any(|capacity| capacity.name == *name);
    if !requested.into_iter().flatten().all(|(name, _)| has(name)) {
        return Ok(None);
    }
    let (mut amounts, mut is_allowed) = (Amounts::new(), true);
    for capacity in device {
        let name = &capacity.name;
        let taken = capacity.taken(requested.and_then(|requested| requested.get(name)), is_fractional);
        let taken = taken.map_err(|why| format!("capacity {name:?}: {why}"))?;
        is_allowed &= capacity.allows(&taken);
        amounts.insert(name.clone(), taken);
    }
    Ok(is_allowed.then_some(amounts))
}

/// Whether a device has these amounts left, after what `others` consume.
pub(super) fn is_left(device: &[Capacity], amounts: &Amounts, others: &[&Amounts]) -> bool {
    device.iter().all(|capacity| {
        let mut sum = Quantity::zero();
        others.iter().chain([&amounts]).filter_map(|it| it.get(&capacity.name)).for_each(|it| sum.add(it));
        sum <= capacity.value
    })
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    /// What a request for `requested` (empty for none) consumes when `used` is in use, or `None` if it is rejected.
    fn consumes(
        capacity: &Value,
        requested: &str,
        used: &str,
        is_fractional: bool,
    ) -> Result<Option<String>, String> {
        let device: Device = tree::from_value(json!({"name": "d", "capacity": {"m": capacity}})).unwrap();
        let amounts = |text: &str| Amounts::from([("m".to_owned(), Quantity::parse(text).unwrap())]);
        let (device, used) = (Capacity::of(&device), amounts(used));
        let requested = Some(requested).filter(|text| !text.is_empty()).map(amounts);
        let taken = consumed(&device, requested.as_ref(), is_fractional)?;
        Ok(taken.filter(|taken| is_left(&device, taken, &[&used])).map(|taken| taken["m"].canonical()))
    }

    fn check(capacity: Value, requested: &str, used: &str, expect: Option<&str>) {
        let got = consumes(&capacity, requested, used, true).unwrap();
        assert_eq!(got.as_deref(), expect, "{requested:?} of {capacity}");
    }

    fn range(min: &str, step: &str) -> Value {
        json!({"value": "1E", "requestPolicy": {"default": min, "validRange": {"min": min, "step": step}}})
    }

    #[test]
    fn negative_amounts_are_rejected() {
        let error = consumes(&json!({"value": "10"}), "-1000", "0", true).unwrap_err();
        assert_eq!(error, "capacity \"m\": capacity value is negative");
        check(json!({"value": "10"}), "0", "10", Some("0"));
    }

    #[test]
    fn fractional_ranges() {
        check(range("200m", "100m"), "250m", "0", Some("300m"));
        check(range("200m", "100m"), "950m", "0", Some("1"));
        check(range("200m", "100m"), "1m", "0", Some("200m"));
        // The result has the format of the step.
        check(range("1Ki", "1Ki"), "1025", "0", Some("2Ki"));
        check(range("1k", "1k"), "1001", "0", Some("2k"));
        // Thousandths cannot hold this range.
        check(range("100P", "100P"), "101P", "0", Some("200P"));
        assert_eq!(consumes(&range("200m", "100m"), "250m", "0", false), Ok(Some("1".to_owned())));
        for (requested, is_fractional, expect) in [
            ("2500u", true, "is not a representable milli value"),
            ("9223372036854775807m", true, "passes the milli-value range"),
            ("9223372036854775807", false, "passes MaxInt64"),
            ("10E", false, "exceeds MaxInt64"),
        ] {
            let error = consumes(&range("0", "2"), requested, "0", is_fractional).unwrap_err();
            assert!(error.ends_with(expect), "{requested}: {error}");
        }
    }

    #[test]
    fn requests() {
        let free = json!({"value": "10"});
        check(free.clone(), "", "0", Some("10"));
        check(free.clone(), "", "1", None);
        check(free.clone(), "4", "6", Some("4"));
        check(free, "4", "7", None);
        let range = json!({"value": "10", "requestPolicy":
            {"default": "2", "validRange": {"min": "2", "step": "2", "max": "4"}}});
        check(range.clone(), "", "8", Some("2"));
        check(range.clone(), "1", "0", Some("2"));
        check(range.clone(), "3", "0", Some("4"));
        check(range.clone(), "3", "7", None);
        check(range, "5", "0", None);
        let values = json!({"value": "10", "requestPolicy": {"default": "0", "validValues": ["1", "4"]}});
        check(values.clone(), "", "10", Some("0"));
        check(values.clone(), "2", "0", Some("4"));
        check(values, "5", "0", None);
        // Nothing but the default.
        check(
            json!({"value": "10", "requestPolicy": {"default": "0", "validValues": ["0"]}}),
            "1",
            "0",
            None,
        );
    }
}
