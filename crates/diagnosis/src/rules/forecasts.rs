//! Memory limits and volumes that will soon be reached, by the usage that Corten's servers record.

use tree::Value;

use super::containers::{self, Container};
use super::volumes;
use crate::fields::Fields;
use crate::report::{Cause, Problem};
use crate::resource::{CLAIMS, PODS};
use crate::text::{bytes, count, duration};
use crate::trend::{Forecast, Trend};
use crate::view::View;

const MEMORY_HORIZON: i64 = 12 * 3600;
const VOLUME_HORIZON: i64 = 24 * 3600;
/// What a container does in its first minutes says nothing about the rest.
const START_UP_SECONDS: i64 = 15 * 60;
/// A container is at its limit if it has stayed above this share of it for so long.
const NEAR_PERCENT: i64 = 95;
const NEAR_SECONDS: i64 = 30 * 60;

fn growth(forecast: &Forecast) -> String {
    format!("{} an hour for the last {}", bytes(forecast.bytes_per_hour), duration(forecast.window_seconds))
}

fn time_left(forecast: &Forecast) -> String {
    match (forecast.seconds_left + 1800) / 3600 {
        0 => "within the hour".to_owned(),
        hours => format!("in about {}", count(hours, "hour")),
    }
}

/// For a container of a ready pod that has no other problem. Any other pod has a more urgent one.
pub fn of_container(view: &View, container: &Container) -> Option<Problem> {
    let Container { pod, status, name, title, .. } = container;
    pod.condition("Ready", "True")?;
    let since = status.time("state.running.startedAt")?.as_second() + START_UP_SECONDS;
    let limit = containers::memory_limit(container)?;
    let trend = view.trends(pod.namespace())?.get(&PODS.plural, pod.namespace(), pod.name(), name)?;
    // The limit was changed in place since the last measurement.
    if limit.value().abs_diff(trend.limit_bytes) >= 1024 {
        return None;
    }
    let is_near = |used: &i64| *used >= trend.limit_bytes / 100 * NEAR_PERCENT;
    let (used, detail, change) = match trend.forecast(since, MEMORY_HORIZON) {
        Some(forecast) => {
            let detail =
                format!("it has grown by {}, and will be killed {}", growth(&forecast), time_left(&forecast));
            (forecast.used_bytes, detail, "look for a leak in the program, or raise the limit")
        }
        None => {
            let used = trend.lowest(since, NEAR_SECONDS).filter(is_near)?;
            let detail = format!(
                "it has stayed above {NEAR_PERCENT} % for {}, so a peak will get it killed",
                duration(NEAR_SECONDS)
            );
            (used, detail, "raise the limit")
        }
    };
    let finding = format!("uses {} of {limit}, without page cache", bytes(used));
    let summary = format!("{title} is about to reach its memory limit of {limit}");
    let problem = Problem::new(Cause::MemoryNearLimit, *pod, finding, summary).warning().detail(detail);
    Some(containers::with_higher_limit(problem, container, limit, change))
}

/// For a claim whose volume is not full yet.
pub fn of_claim(view: &View, namespace: &str, name: &str) -> Option<Problem> {
    let trends = view.trends(namespace)?;
    let trend = trends.get(&CLAIMS.plural, namespace, name, "")?;
    let forecast = trend.forecast(0, VOLUME_HORIZON)?;
    let claim = view.get(&CLAIMS, namespace, name).found()?;
    let free = trend.limit_bytes.saturating_sub(forecast.used_bytes);
    let problem = |subject: &str| {
        let finding = format!("{} of {} are free", bytes(free), bytes(trend.limit_bytes));
        let summary = format!("{subject} of the claim {name} will be full {}", time_left(&forecast));
        let problem = Problem::new(Cause::VolumeFillingUp, claim, finding, summary).warning();
        problem.detail(format!("it has filled by {}", growth(&forecast)))
    };
    if trend.disk == 0 {
        view.cover(claim);
        let size = volumes::size_of_claim(claim).unwrap_or_default();
        return Some(volumes::with_expansion(view, problem("the volume"), claim, size));
    }
    // A disk is one problem, under the volume that has grown most.
    let own_growth = |trend: &Trend| trend.own_growth(forecast.window_seconds);
    let neighbours = Vec::from_iter(trends.on_disk(trend.disk));
    let first = neighbours.iter().max_by_key(|other| own_growth(other))?;
    if view.is_overview && !std::ptr::eq(*first, trend) {
        return None;
    }
    view.cover(claim);
    let own = own_growth(trend).map(|grown| match grown {
        ..=0 => "in that time, the volume itself did not grow".to_owned(),
        _ => format!("in that time, the volume itself grew by {}", bytes(grown)),
    });
    let others = (neighbours.len() > 1)
        .then(|| format!("the disk also holds {}", count(neighbours.len() - 1, "more volume")));
    let problem = problem("the disk under the volume")
        .detail(own.unwrap_or_default())
        .detail(others.unwrap_or_default())
        .detail("no quota limits the volume, so a larger claim would not help");
    Some(volumes::with_disk_space(view, problem, claim))
}

/// The volumes that a running pod writes to.
pub fn of_pod(view: &View, pod: &Value) -> Vec<Problem> {
    let problems =
        volumes::written_claims(pod).into_iter().filter_map(|name| of_claim(view, pod.namespace(), &name));
    problems.map(|problem| problem.via(pod, "ready")).collect()
}
