//! Picks the containers and volumes that may reach their limit, so that `corten why` needs one small response.

use serde::Serialize;

use crate::chart::Grid;
use crate::key::{Key, Kind};
use crate::point::*;
use crate::series::Series;

/// `corten why` looks four times as far ahead as it looks back. This leaves it a margin.
const MAX_GROWTH_FACTOR: i64 = 8;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Trend {
    pub resource: &'static str,
    pub namespace: Box<str>,
    pub name: Box<str>,
    pub container: Box<str>,
    pub limit_bytes: i64,
    /// What counts against the limit at each step: unreclaimable memory, or the space that is not available.
    pub used_bytes: Vec<Option<i64>>,
    /// Not 0 if those are the figures of a shared disk. Equal numbers are the same disk.
    pub disk: i64,
    /// On a shared disk, the volume's own data.
    pub own_bytes: Vec<Option<i64>>,
}

/// What is used, and its limit.
fn usage(kind: Kind, point: &Point) -> (i64, i64) {
    match kind {
        Kind::Claim => {
            (point.values[CAPACITY].saturating_sub(point.values[AVAILABLE]), point.values[CAPACITY])
        }
        _ => (point.values[UNRECLAIMABLE], point.values[MEMORY_LIMIT]),
    }
}

impl Trend {
    /// `None` for other kinds, and for what is far from its limit or is not measured any more.
    pub fn of(key: &Key, series: &Series, grid: Grid) -> Option<Trend> {
        let last = series.last().filter(|_| matches!(key.kind, Kind::Claim | Kind::Pod))?;
        let (used, limit) = usage(key.kind, last);
        let is_recent = last.end() > grid.start + (grid.count as i64 - 6) * grid.step;
        if limit <= 0 || !is_recent || key.kind == Kind::Pod && used < limit / 2 {
            return None;
        }
        let lowest = series.points().map(|point| usage(key.kind, &point).0).min()?;
        if limit.saturating_sub(used)
            > used.saturating_sub(lowest).saturating_mul(MAX_GROWTH_FACTOR).max(limit / 10)
        {
            return None;
        }
        let (cells, bytes) = (grid.cells(series, key.kind.shape()), |kib: i64| kib.saturating_mul(1024));
        let line = |value: &dyn Fn(&Point) -> Option<i64>| {
            cells.iter().map(|cell| value(&cell.as_ref()?.point).map(bytes)).collect()
        };
        let disk = if key.kind == Kind::Claim { last.values[DISK] } else { 0 };
        // A volume that was moved has come from another disk.
        let is_comparable = |point: &Point| key.kind == Kind::Pod || point.values[DISK] == disk;
        let own = |point: &Point| Some(point.values[USED]).filter(|used| *used > 0);
        Some(Trend {
            resource: key.kind.resource(),
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            container: key.container.clone(),
            limit_bytes: bytes(limit),
            used_bytes: line(&|point| is_comparable(point).then(|| usage(key.kind, point).0)),
            disk,
            own_bytes: if disk == 0 { Vec::new() } else { line(&own) },
        })
    }
}
