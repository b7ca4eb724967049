//! Validation of a device's capacities, and of the policies by which claims share them (KEP-5075).

use api::feature_gates::Gates;
use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::quantity::Quantity;
use tree::Value;

use super::parts::{QUALIFIED_MAX, map, qualified_name};
use crate::check::{flag, items, present};

const MAX_VALID_VALUES: usize = 10;

pub fn capacities(device: &Value, gates: &Gates, path: &Path<'_>, errors: &mut ErrorList) {
    let shared = flag(device, "allowMultipleAllocations");
    map(device, "capacity", QUALIFIED_MAX, path, errors, qualified_name, &mut |capacity, at, errors| {
        let Some(policy) = present(capacity, "requestPolicy") else { return };
        let at = at.child("requestPolicy");
        if shared {
            request_policy(capacity, policy, gates.enabled("DRAFractionalCapacityRange"), &at, errors);
        } else {
            errors.push(Error::forbidden(&at, "allowMultipleAllocations must be true"));
        }
    });
}

/// Validates the request policy of a shared capacity: a list of values, or a range with a step. Without
/// `fractions`, values are rounded up to integers.
fn request_policy(
    capacity: &Value,
    policy: &Value,
    fractions: bool,
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    let values = items(policy, "validValues");
    let range = present(policy, "validRange");
    if !values.is_empty() && range.is_some() {
        let why = "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the \
                   same time";
        errors.push(Error::forbidden(path, why));
        return;
    }
    let of = |value: &Value| Quantity::from_value(value).ok();
    let (Some(most), default) = (of(&capacity["value"]), present(policy, "default").and_then(of)) else {
        return;
    };
    let field = if range.is_some() { "validRange" } else { "validValues" };
    if range.is_none() && values.is_empty() {
        return;
    }
    let Some(default) = default else {
        errors.push(Error::required(&path.child("default"), format!("required when {field} is defined")));
        return;
    };
    match range {
        Some(range) => valid_range(range, &most, &default, fractions, &path.child(field), errors),
        None => {
            let values: Vec<Quantity> = values.iter().filter_map(of).collect();
            valid_values(&values, &most, &default, fractions, &path.child(field), errors);
        }
    }
}

fn valid_values(
    values: &[Quantity],
    most: &Quantity,
    default: &Quantity,
    fractions: bool,
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    for (index, pair) in values.windows(2).enumerate() {
        if let [before, after] = pair
            && before > after
        {
            let why = "values must be sorted in ascending order";
            errors.push(Error::invalid(&path.index(index + 1), after.canonical(), why));
        }
    }
    if values.len() > MAX_VALID_VALUES {
        errors.push(Error::too_many(path, values.len(), MAX_VALID_VALUES));
    } else {
        for (index, value) in values.iter().enumerate().filter(|(_, value)| *value > most) {
            let why = format!("option is larger than capacity value: {}", most.canonical());
            errors.push(Error::invalid(&path.index(index), value.canonical(), why));
        }
        let keys: Vec<String> = values
            .iter()
            .map(|value| {
                if fractions && value.has_fraction() {
                    value.as_f64().to_string()
                } else {
                    value.value().to_string()
                }
            })
            .collect();
        for (index, key) in keys.iter().enumerate().filter(|(index, key)| keys[..*index].contains(key)) {
            errors.push(Error::duplicate(&path.index(index), key.as_str()));
        }
    }
    // A list that is too long is not searched, so the default counts as missing from it.
    if values.len() > MAX_VALID_VALUES || !values.contains(default) {
        let why = "default value is not valid according to the requestPolicy";
        errors.push(Error::invalid(path, default.canonical(), why));
    }
}

fn valid_range(
    range: &Value,
    most: &Quantity,
    default: &Quantity,
    fractions: bool,
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    let of = |field: &str| present(range, field).and_then(|value| Quantity::from_value(value).ok());
    let Some(min) = of("min") else {
        errors.push(Error::required(&path.child("min"), "required when validRange is defined"));
        return;
    };
    let range = Range { default: default.clone(), min, max: of("max"), step: of("step") };
    let mut report = |field: &str, value: &Quantity, why: &str| {
        errors.push(Error::invalid(&path.child(field), value.canonical(), why));
    };
    range.check_bounds(most, &mut report);
    let in_thousandths = fractions && range.values().any(|(_, value)| value.has_fraction());
    if !in_thousandths || range.fits_thousandths(&mut report) {
        range.check_step(most, in_thousandths, &mut report);
    }
}

/// Reports an invalid value: the field, its value, and why.
type Report<'a> = &'a mut dyn FnMut(&str, &Quantity, &str);

struct Range {
    default: Quantity,
    min: Quantity,
    max: Option<Quantity>,
    step: Option<Quantity>,
}

impl Range {
    fn values(&self) -> impl Iterator<Item = (&'static str, &Quantity)> {
        let values = [Some(&self.default), Some(&self.min), self.max.as_ref(), self.step.as_ref()];
        ["default", "min", "max", "step"]
            .into_iter()
            .zip(values)
            .filter_map(|(name, value)| Some((name, value?)))
    }

    fn check_bounds(&self, most: &Quantity, report: Report<'_>) {
        let (Range { default, min, .. }, shown) = (self, Quantity::canonical);
        if min > most {
            report("min", min, &format!("min is larger than capacity value: {}", shown(most)));
        }
        if default < min {
            report("default", default, &format!("default is less than min: {}", shown(min)));
        }
        let Some(max) = &self.max else { return };
        if min > max {
            report("max", min, &format!("min is larger than max: {}", shown(max)));
        }
        if max > most {
            report("max", max, &format!("max is larger than capacity value: {}", shown(most)));
        }
        if default > max {
            report("default", default, &format!("default is more than max: {}", shown(max)));
        }
    }

    /// Reports each value for which `problem` has a message, and returns whether there was none.
    fn all(&self, problem: fn(&Quantity) -> Option<&'static str>, report: Report<'_>) -> bool {
        let mut is_valid = true;
        for (field, value) in self.values() {
            if let Some(why) = problem(value) {
                report(field, value, why);
                is_valid = false;
            }
        }
        is_valid
    }

    fn fits_thousandths(&self, report: Report<'_>) -> bool {
        let problem = |value: &Quantity| {
            (*value != Quantity::from_milli(value.milli_value()))
                .then_some("value cannot be represented as a milli value")
        };
        self.all(problem, report)
    }

    fn fits_integers(&self, report: Report<'_>) -> bool {
        let problem = |value: &Quantity| {
            if value.sign() < 0 {
                return Some("must be greater than or equal to 0");
            }
            (*value > Quantity::new(i64::MAX, value.format()))
                .then_some("must not be larger than 9223372036854775807")
        };
        self.all(problem, report)
    }

    fn check_step(&self, most: &Quantity, in_thousandths: bool, report: Report<'_>) {
        let (Some(step), shown) = (&self.step, Quantity::canonical) else { return };
        if step.sign() <= 0 {
            return report("step", step, "must be greater than zero");
        }
        let mut one = self.min.clone();
        one.add(step);
        if one > *most {
            report(
                "step",
                step,
                &format!("one step {} is larger than capacity value: {}", shown(&one), shown(most)),
            );
        }
        if !in_thousandths && !self.fits_integers(report) {
            return;
        }
        let units = if in_thousandths { Quantity::milli_value } else { Quantity::value };
        for value in [Some(&self.default), self.max.as_ref()].into_iter().flatten() {
            if units(value).wrapping_sub(units(&self.min)).checked_rem(units(step)) != Some(0) {
                let why = format!(
                    "value is not a multiple of a given step ({}) from ({})",
                    shown(step),
                    shown(&self.min)
                );
                report("step", value, &why);
            }
        }
    }
}
