//! Adds series up, and puts them on an even grid of times.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::point::{self, *};
use crate::series::Series;

const MAX_CELLS: i64 = 300;
const STEPS: [i64; 3] = [60, 120, 300];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grid {
    /// In Unix seconds.
    pub start: i64,
    pub step: i64,
    pub count: usize,
}

/// What a series has within one step of a grid.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cell {
    /// Its span is the part of the step that was measured.
    pub point: Point,
    /// Of a route: each field per second. A count cannot be divided among cells.
    rates: [f64; FIELDS],
}

impl Grid {
    /// The finest grid for the `seconds` before `now`, of at most a day.
    pub fn until(now: i64, seconds: i64) -> Grid {
        let seconds = seconds.clamp(1, 86_400);
        let step = STEPS.into_iter().find(|step| seconds <= step * MAX_CELLS).unwrap_or(300);
        let count = (seconds + step - 1) / step;
        Grid { start: (now / step + 1 - count) * step, step, count: count as usize }
    }

    pub(crate) fn cells(&self, series: &Series, shape: Shape) -> Vec<Option<Cell>> {
        let mut cells = vec![None::<Cell>; self.count];
        for point in series.points().filter(|point| point.end() > self.start) {
            let first = (point.time.max(self.start) - self.start) / self.step;
            for (index, cell) in cells.iter_mut().enumerate().skip(first as usize) {
                let start = self.start + index as i64 * self.step;
                let (from, until) = (point.time.max(start), point.end().min(start + self.step));
                if until <= from {
                    break;
                }
                let mut part = Point { time: from, span: until - from, ..point };
                if shape == Shape::Compute && until < point.end() {
                    part.values[RESTARTS] = 0;
                }
                let cell = cell.get_or_insert(Cell { point: Point { span: 0, ..part }, ..Cell::default() });
                let (old, new) = (cell.point.span as f64, part.span as f64);
                for (rate, count) in cell.rates.iter_mut().zip(point.values) {
                    *rate = (*rate * old + count as f64 / point.span as f64 * new) / (old + new);
                }
                cell.point = if cell.point.span == 0 { part } else { cell.point.merged(&part, shape) };
            }
        }
        cells
    }
}

/// The sum of some series of one shape.
pub struct Chart {
    grid: Grid,
    shape: Shape,
    cells: Vec<Option<Cell>>,
}

/// A value for each step, or `None` where nothing was measured.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Lines(pub BTreeMap<&'static str, Vec<Option<f64>>>);

impl Chart {
    pub fn new(grid: Grid, shape: Shape) -> Chart {
        Chart { grid, shape, cells: vec![None; grid.count] }
    }

    /// With the `total` of its shape, the series is zero where it has no point though everything was measured.
    pub fn add(&mut self, series: &Series, total: Option<&Series>) {
        let mut cells = self.grid.cells(series, self.shape);
        if let Some((total, first)) = total.zip(series.points().next()) {
            for (cell, total) in cells.iter_mut().zip(self.grid.cells(total, self.shape)) {
                let is_idle =
                    |total: Cell| total.point.values[MISSING] == 0 && total.point.time >= first.time;
                *cell = cell.or(total.is_some_and(is_idle).then(Cell::default));
            }
        }
        for (sum, cell) in self.cells.iter_mut().zip(cells) {
            let Some(cell) = cell else { continue };
            let sum = sum.get_or_insert_default();
            point::add(&mut sum.point.values, &cell.point.values);
            sum.rates.iter_mut().zip(cell.rates).for_each(|(sum, rate)| *sum += rate);
        }
    }

    /// The lines by their names in the API. There are none if nothing was measured.
    pub fn lines(&self) -> Lines {
        let mut lines = Lines::default();
        if self.cells.iter().all(Option::is_none) {
            return lines;
        }
        let mut line = |name, value: &dyn Fn(&Cell) -> Option<f64>| {
            let rounded = |cell: &Option<Cell>| Some((value(cell.as_ref()?)? * 1e4).round() / 1e4);
            lines.0.insert(name, self.cells.iter().map(rounded).collect());
        };
        let field = |cell: &Cell, field: usize| cell.point.values[field] as f64;
        let flag = |is_set: bool| Some(f64::from(u8::from(is_set)));
        match self.shape {
            Shape::Compute => {
                line("cpuCores", &|cell| Some(field(cell, CPU) / CPU_UNITS_PER_CORE));
                line("memoryBytes", &|cell| Some(field(cell, MEMORY) * 1024.0));
                line("restarts", &|cell| Some(field(cell, RESTARTS)));
            }
            Shape::Volume => {
                line("usedBytes", &|cell| Some(field(cell, USED) * 1024.0).filter(|bytes| *bytes > 0.0));
                line("availableBytes", &|cell| Some(field(cell, AVAILABLE) * 1024.0));
                line("capacityBytes", &|cell| Some(field(cell, CAPACITY) * 1024.0));
                line("sharesDisk", &|cell| flag(cell.point.values[DISK] != 0));
            }
            Shape::Route => {
                line("requestsPerSecond", &|cell| Some(cell.rates[FIRST_DURATION..].iter().sum()));
                line("clientErrorsPerSecond", &|cell| Some(cell.rates[CLIENT_ERRORS]));
                line("serverErrorsPerSecond", &|cell| Some(cell.rates[SERVER_ERRORS]));
                line("medianSeconds", &|cell| quantile(&cell.rates[FIRST_DURATION..], 0.5));
                line("p95Seconds", &|cell| quantile(&cell.rates[FIRST_DURATION..], 0.95));
            }
        }
        line("partial", &|cell| flag(cell.point.values[MISSING] > 0));
        lines
    }
}

/// As Prometheus' `histogram_quantile`: linear within a bucket, and at most the highest finite bound.
fn quantile(counts: &[f64], share: f64) -> Option<f64> {
    let (mut rank, mut lower) = (counts.iter().sum::<f64>() * share, 0.0);
    for (count, upper) in counts.iter().zip(DURATIONS) {
        if *count > 0.0 && rank <= *count {
            return Some(if upper.is_finite() { lower + (upper - lower) * rank / count } else { lower });
        }
        (rank, lower) = (rank - count, upper);
    }
    None
}
