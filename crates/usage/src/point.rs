//! The figures of one period, and how periods are merged. The positions and units of the fields are stored in files.

/// How many of a sum's nodes or pods could not be measured. Every shape has it.
pub const MISSING: usize = 0;

/// In ten-thousandths of a core.
pub const CPU: usize = 1;
pub const CPU_UNITS_PER_CORE: f64 = 1e4;
/// The highest working set. This and all other sizes are in KiB.
pub const MEMORY: usize = 2;
/// Only of a container: the lowest amount of memory that the kernel could not reclaim.
pub const UNRECLAIMABLE: usize = 3;
pub const RESTARTS: usize = 4;
/// Only of a container; 0 without a limit.
pub const MEMORY_LIMIT: usize = 5;

/// The volume's own data; 0 if that is not known.
pub const USED: usize = 1;
pub const AVAILABLE: usize = 2;
pub const CAPACITY: usize = 3;
/// Not 0 if the two fields above are those of a disk that the volume shares. Equal numbers are the same disk.
pub const DISK: usize = 4;

/// The requests with a status of 4xx, and of 5xx.
pub const CLIENT_ERRORS: usize = 1;
pub const SERVER_ERRORS: usize = 2;
/// From here on, the requests that took up to each of [`DURATIONS`], and longer than the one before.
pub const FIRST_DURATION: usize = 3;
pub const DURATIONS: [f64; 12] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, f64::INFINITY];

pub const FIELDS: usize = FIRST_DURATION + DURATIONS.len();
pub type Values = [i64; FIELDS];

/// Which fields a point has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Compute,
    Volume,
    Route,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// The start, in Unix seconds.
    pub time: i64,
    /// The seconds that were measured.
    pub span: i64,
    pub values: Values,
}

impl Point {
    pub fn end(&self) -> i64 {
        self.time.saturating_add(self.span)
    }

    /// The part from `time` on, with its share of the counts.
    pub(crate) fn since(&self, time: i64, shape: Shape) -> Point {
        let time = time.max(self.time);
        let mut part = Point { time, span: self.end() - time, ..*self };
        let counts = match shape {
            Shape::Compute => RESTARTS..RESTARTS + 1,
            Shape::Volume => 0..0,
            Shape::Route => CLIENT_ERRORS..FIELDS,
        };
        let share = part.span as f64 / self.span as f64;
        part.values[counts].iter_mut().for_each(|count| *count = (*count as f64 * share).round() as i64);
        part
    }

    /// One point for this period and a later one. A gap between them moves to the end.
    pub(crate) fn merged(&self, later: &Point, shape: Shape) -> Point {
        let span = self.span.saturating_add(later.span);
        let values = std::array::from_fn(|field| {
            let (first, second) = (self.values[field], later.values[field]);
            match (shape, field) {
                (_, MISSING) | (Shape::Compute, MEMORY) | (Shape::Volume, USED) => first.max(second),
                (Shape::Compute, UNRECLAIMABLE) | (Shape::Volume, AVAILABLE) => first.min(second),
                (Shape::Compute, RESTARTS) | (Shape::Route, _) => first.saturating_add(second),
                (Shape::Compute, CPU) => {
                    let sum = first as f64 * self.span as f64 + second as f64 * later.span as f64;
                    (sum / span as f64).round() as i64
                }
                _ => second,
            }
        });
        Point { time: self.time, span, values }
    }
}

/// The values with these fields, and otherwise 0.
pub fn values(fields: &[(usize, i64)]) -> Values {
    let mut values = Values::default();
    fields.iter().for_each(|(field, value)| values[*field] = *value);
    values
}

pub(crate) fn add(sum: &mut Values, more: &Values) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
}
