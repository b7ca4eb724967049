//! A configurable function from utilization to score, for NodeResourcesFit and VolumeBinding.

use serde::Deserialize;

use crate::framework::MAX_NODE_SCORE;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Shape {
    pub shape: Vec<ShapePoint>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ShapePoint {
    /// Percent.
    pub utilization: i64,
    /// 0 to 10.
    pub score: i64,
}

impl Shape {
    /// Interpolates linearly between the points, and is constant before the first and after the last.
    pub fn score(&self, utilization: i64) -> i64 {
        let value = |point: &ShapePoint| point.score * (MAX_NODE_SCORE / 10);
        let Some(next) = self.shape.iter().position(|point| utilization <= point.utilization) else {
            return self.shape.last().map_or(0, value);
        };
        let to = &self.shape[next];
        let Some(from) = next.checked_sub(1).map(|before| &self.shape[before]) else { return value(to) };
        let rise = (value(to) - value(from)) * (utilization - from.utilization);
        value(from) + rise / (to.utilization - from.utilization)
    }
}

/// Rounded down; a percent is a point of [`MAX_NODE_SCORE`]. Only amounts beyond 92 PB need the slower division.
pub fn percent(part: i64, whole: i64) -> i64 {
    match part.checked_mul(100) {
        Some(product) => product / whole,
        None => (i128::from(part) * 100 / i128::from(whole)) as i64,
    }
}
