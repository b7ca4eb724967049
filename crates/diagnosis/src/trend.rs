//! The recorded past of a container or volume that may reach its limit, and whether it grows steadily.

use std::collections::BTreeMap;

use jiff::Timestamp;
use ordered::CollectOrdered;
use serde::Deserialize;

/// The seconds over which growth is looked for. A long one first, since it has the better rate.
const WINDOWS: [i64; 3] = [18 * 3600, 6 * 3600, 2 * 3600];
/// A window is judged by the lowest use in each of its parts, which ignores what comes and goes.
const PARTS: usize = 6;
/// A forecast reaches at most this many windows ahead.
const MAX_EXTRAPOLATION: i64 = 4;

/// The response to `/corten/v1/usage?view=trends`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrendList {
    start: String,
    step_seconds: i64,
    trends: Vec<Trend>,
    is_complete: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Trend {
    resource: String,
    namespace: String,
    name: String,
    container: String,
    pub limit_bytes: i64,
    used_bytes: Vec<Option<i64>>,
    /// Not 0 if the figures are those of a disk that the volume shares. Equal numbers are the same disk.
    pub disk: i64,
    own_bytes: Vec<Option<i64>>,
    /// In Unix seconds.
    #[serde(skip)]
    start: i64,
    #[serde(skip)]
    step: i64,
}

#[derive(Default)]
pub struct Trends {
    /// By resource, namespace, name and container.
    all: BTreeMap<[String; 4], Trend>,
    pub is_cut: bool,
}

impl From<TrendList> for Trends {
    fn from(list: TrendList) -> Trends {
        let (start, step) =
            (list.start.parse::<Timestamp>().unwrap_or_default().as_second(), list.step_seconds);
        let keyed = list.trends.into_iter().filter(|_| (1..=3600).contains(&step)).map(|trend| {
            let key = [&trend.resource, &trend.namespace, &trend.name, &trend.container].map(String::clone);
            (key, Trend { start, step, ..trend })
        });
        Trends { all: keyed.collect_map(), is_cut: !list.is_complete }
    }
}

impl Trends {
    pub fn get(&self, resource: &str, namespace: &str, name: &str, container: &str) -> Option<&Trend> {
        self.all.get(&[resource, namespace, name, container].map(str::to_owned))
    }

    pub fn on_disk(&self, disk: i64) -> impl Iterator<Item = &Trend> {
        self.all.values().filter(move |trend| trend.disk == disk)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forecast {
    pub used_bytes: i64,
    pub bytes_per_hour: i64,
    /// For how long it has grown.
    pub window_seconds: i64,
    /// Until the limit is reached.
    pub seconds_left: i64,
}

impl Trend {
    /// The steps from a time on, up to the last one that was measured.
    fn since(&self, time: i64) -> &[Option<i64>] {
        let end = self.used_bytes.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        let first = usize::try_from(time.saturating_sub(self.start) / self.step).unwrap_or_default();
        self.used_bytes.get(first..end).unwrap_or_default()
    }

    /// The lowest use in the last `seconds`, if all of them are after `since` and were measured.
    pub fn lowest(&self, since: i64, seconds: i64) -> Option<i64> {
        let values = self.since(since);
        let last = values.get(values.len().checked_sub((seconds / self.step) as usize)?..)?;
        *last.iter().min()?
    }

    /// How much the volume's own data has grown in the last `seconds`, if that is known.
    pub fn own_growth(&self, seconds: i64) -> Option<i64> {
        let known =
            Vec::from_iter(self.own_bytes.iter().rev().take((seconds / self.step) as usize + 1).flatten());
        Some(known.first()?.saturating_sub(**known.last()?))
    }

    /// The forecast by the figures after `since`, if they reach the limit within `horizon` seconds.
    pub fn forecast(&self, since: i64, horizon: i64) -> Option<Forecast> {
        let values = self.since(since);
        let is_in_reach =
            |it: &Forecast| it.seconds_left <= horizon.min(it.window_seconds * MAX_EXTRAPOLATION);
        WINDOWS.into_iter().filter_map(|window| self.steady_growth(values, window)).find(is_in_reach)
    }

    fn steady_growth(&self, values: &[Option<i64>], window_seconds: i64) -> Option<Forecast> {
        let length = Some((window_seconds / self.step) as usize / PARTS).filter(|length| *length > 0)?;
        let window = &values[values.len().checked_sub(length * PARTS)?..];
        let floor = |part: &[Option<i64>]| {
            let known = part.iter().flatten();
            known.clone().min().copied().filter(|_| known.count() * 2 >= length)
        };
        let floors = window.chunks(length).map(floor).collect::<Option<Vec<i64>>>()?;
        let rises =
            Vec::from_iter(floors.array_windows().map(|[before, after]| after.saturating_sub(*before)));
        // A step rises in one part only, and a start-up ramp slows down.
        let rise = rises.iter().min().copied().filter(|rise| *rise > 0)?;
        let is_slowing = rises[PARTS - 2] < rises[0] / 4 * 3;
        // What was about as high before and came down again is a sawtooth, until it passes that peak.
        let near_peak = window.iter().flatten().max()?.saturating_sub(rise.saturating_mul(2));
        let up_to_first_part = &values[..values.len() - length * (PARTS - 1)];
        let has_been_higher = up_to_first_part.iter().flatten().any(|value| *value > near_peak);
        // Growth may also have stopped, or been cleaned up, within the last part.
        let used_bytes = (*window.last()?)?;
        let has_stopped = used_bytes.saturating_sub(floors[PARTS - 1]) < rise / 4;
        let bytes_per_second = rise as f64 / (length as i64 * self.step) as f64;
        (!is_slowing && !has_been_higher && !has_stopped).then(|| Forecast {
            used_bytes,
            bytes_per_hour: (bytes_per_second * 3600.0) as i64,
            window_seconds,
            seconds_left: (self.limit_bytes.saturating_sub(used_bytes).max(0) as f64 / bytes_per_second)
                as i64,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::f64::consts::TAU;

    use super::*;

    /// The hours that are left of a limit of 1,000 MB. `megabytes` gets the hours since the figures began.
    fn hours_left(hours: f64, megabytes: impl Fn(f64) -> f64) -> Option<i64> {
        let value = |step: i32| {
            Some(megabytes(f64::from(step) / 12.0) * 1e6).filter(|it| !it.is_nan()).map(|it| it as i64)
        };
        let used_bytes = (0..=(hours * 12.0) as i32).map(value).chain([None]).collect();
        let trend = Trend { limit_bytes: 1_000_000_000, used_bytes, step: 300, ..Trend::default() };
        trend.forecast(0, 24 * 3600).map(|forecast| (forecast.seconds_left + 1800) / 3600)
    }

    type Shape = fn(f64) -> f64;

    #[test]
    fn steady_growth_is_forecast() {
        let rows: [(&str, f64, Shape, i64); 7] = [
            ("a day of slow growth", 24.0, |hour| 560.0 + 10.0 * hour, 20),
            ("fast growth after a quiet day", 24.0, |hour| 300.0 + 100.0 * (hour - 21.0).max(0.0), 4),
            ("a leak below a sawtooth", 12.0, |hour| 500.0 + 25.0 * hour + 160.0 * (hour % 0.5), 8),
            ("a file each hour", 23.0, |hour| 570.0 + 10.0 * hour.floor(), 20),
            (
                "growth with a step in it",
                24.0,
                |hour| 360.0 + 10.0 * hour + if hour > 14.0 { 200.0 } else { 0.0 },
                20,
            ),
            (
                "growth with a gap",
                24.0,
                |hour| if (14.0..15.0).contains(&hour) { f64::NAN } else { 560.0 + 10.0 * hour },
                20,
            ),
            ("growth that speeds up", 12.0, |hour| 500.0 + 3.0 * hour * hour, 2),
        ];
        for (name, hours, shape, expected) in rows {
            assert_eq!(hours_left(hours, shape), Some(expected), "{name}");
        }
    }

    #[test]
    fn other_shapes_are_never_forecast() {
        let rows: [(&str, Shape); 9] = [
            ("flat", |_| 900.0),
            ("noise", |hour| 850.0 + 50.0 * (hour * 977.0).sin()),
            ("a fast sawtooth", |hour| 500.0 + 1000.0 * (hour % 0.4)),
            ("a linear start", |hour| 900.0 * hour.min(1.0)),
            ("a cache that warms up", |hour| 900.0 * (1.0 - (-hour / 2.0).exp())),
            ("a step", |hour| if hour > 7.0 { 900.0 } else { 300.0 }),
            ("two steps", |hour| 300.0 + 300.0 * (hour / 5.0).floor().min(2.0)),
            ("growth that is too slow", |hour| 500.0 + 5.0 * hour),
            ("mostly gaps", |hour| if hour % 1.0 < 0.1 { 500.0 + 20.0 * hour } else { f64::NAN }),
        ];
        for (name, shape) in rows {
            for step in 0..=288 {
                assert_eq!(hours_left(f64::from(step) / 12.0, shape), None, "{name} after {step} steps");
            }
        }
    }

    #[test]
    fn a_slow_sawtooth_is_known_after_its_first_tooth() {
        for step in 8 * 12..=288 {
            assert_eq!(
                hours_left(f64::from(step) / 12.0, |hour| 400.0 + 60.0 * (hour % 8.0)),
                None,
                "{step}"
            );
        }
    }

    #[test]
    fn a_daily_wave_is_not_forecast() {
        for phase in 0..288 {
            let wave = |hour: f64| 650.0 + 250.0 * ((hour + f64::from(phase) / 12.0) / 24.0 * TAU).sin();
            assert_eq!(hours_left(24.0, wave), None, "{phase}");
        }
    }

    #[test]
    fn too_little_data_and_growth_that_has_stopped_are_not_forecast() {
        assert_eq!(hours_left(1.5, |hour| 500.0 + 300.0 * hour), None);
        assert_eq!(hours_left(3.0, |hour| 500.0 + 25.0 * hour), None);
        assert_eq!(hours_left(24.0, |hour| 500.0 + 20.0 * hour.min(21.0)), None);
        assert_eq!(hours_left(24.0, |hour| if hour > 23.9 { 100.0 } else { 500.0 + 20.0 * hour }), None);
    }
}
