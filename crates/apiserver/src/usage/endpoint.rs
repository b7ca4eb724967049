//! `GET /corten/v1/usage`: the figures of an object or a sum on a grid of times, or the trends that `corten why` reads.

use std::collections::BTreeSet;

use apimachinery::{field, status::Status};
use http::Response;
use jiff::Timestamp;
use serde_json::json;
use usage::point::Shape;
use usage::{Chart, Grid, Key, Kind, Lines, Trend};

use super::{Usage, objects, seconds};
use crate::body::Body;
use crate::history::Caller;
use crate::request::Query;
use crate::response;

pub const PATH: &str = "/corten/v1/usage";

const MAX_NAMESPACES: usize = 256;
const MAX_TRENDS: usize = 200;
/// How many series are read before other requests get the thread.
const SERIES_PER_TURN: usize = 32;

impl Usage {
    pub(crate) async fn serve(
        &self,
        mut caller: Caller<'_>,
        query: &Query,
    ) -> Result<Response<Body>, Status> {
        if caller.is_anonymous() {
            return Err(Status::forbidden("", "usage", "", "it is only for authenticated users"));
        }
        let invalid = |name: &str, expected: &str| {
            let given = field::quote(query.get(name).unwrap_or_default());
            Status::bad_request(format!("invalid {name} {given}: expected {expected}"))
        };
        let retention = seconds(self.config.retention);
        let since = match query.get("sinceSeconds").unwrap_or_default() {
            "" => retention,
            given => given
                .parse()
                .ok()
                .filter(|it| *it > 0)
                .ok_or_else(|| invalid("sinceSeconds", "a positive number"))?,
        };
        let grid = Grid::until(self.clock.now().as_second(), since.min(retention));
        let namespaces = ordered::btree_set(query.all("namespace").filter(|name| !name.is_empty()));
        if namespaces.len() > MAX_NAMESPACES {
            return Err(Status::bad_request(format!("name at most {MAX_NAMESPACES} namespaces")));
        }
        let start = apimachinery::time::format(Timestamp::from_second(grid.start).unwrap_or_default());
        let mut body =
            json!({"kind": "Usage", "start": start, "stepSeconds": grid.step, "steps": grid.count});
        match query.get("view").unwrap_or_default() {
            "" => {
                let [group, resource, name] =
                    ["group", "resource", "name"].map(|it| query.get(it).unwrap_or_default());
                let kind = Kind::all().find(|kind| (kind.group(), kind.resource()) == (group, resource));
                let kind =
                    kind.ok_or_else(|| invalid("resource", "one whose usage is recorded, with its group"))?;
                let keys = self.select(&mut caller, kind, &namespaces, name).await?;
                body["lines"] = json!(self.chart(kind, &keys, grid).await?);
            }
            "trends" => {
                let (trends, is_complete) = self.trends(&mut caller, &namespaces, grid).await?;
                (body["trends"], body["isComplete"]) = (json!(trends), json!(is_complete));
            }
            _ => return Err(invalid("view", "trends, or none")),
        }
        Ok(response::bytes(200, "application/json", format!("{body}\n")))
    }

    /// The objects whose figures are added up, if the caller may see them.
    async fn select(
        &self,
        caller: &mut Caller<'_>,
        kind: Kind,
        namespaces: &BTreeSet<&str>,
        name: &str,
    ) -> Result<Vec<Key>, Status> {
        let find = |kind, namespace, name| objects::find(&self.storage, kind, namespace, name);
        let namespace = namespaces.first().copied().filter(|_| kind.is_namespaced()).unwrap_or_default();
        match (kind, name) {
            (Kind::Node, "") => {
                caller.require("list", "", "nodes", "", "").await?;
                Ok(vec![Key::total(Shape::Compute)])
            }
            (Kind::Pod, "") if !namespaces.is_empty() => {
                for namespace in namespaces {
                    caller.require("list", "", "pods", namespace, "").await?;
                }
                Ok(namespaces.iter().filter_map(|name| find(Kind::Namespace, "", name)).collect())
            }
            (_, "") => Err(Status::bad_request(
                "give a name; without one, only nodes and a namespace's pods are added up",
            )),
            _ if kind.is_namespaced() && namespaces.len() != 1 => {
                Err(Status::bad_request("a name needs one namespace"))
            }
            (Kind::Namespace, _) => {
                caller.require("list", "", "pods", name, "").await?;
                Ok(Vec::from_iter(find(kind, "", name)))
            }
            _ => {
                caller.require("get", kind.group(), kind.resource(), namespace, name).await?;
                if kind.is_workload() {
                    caller.require("list", "", "pods", namespace, "").await?;
                }
                Ok(Vec::from_iter(find(kind, namespace, name)))
            }
        }
    }

    async fn chart(&self, kind: Kind, objects: &[Key], grid: Grid) -> Result<Lines, Status> {
        let _turn = self.queries.acquire().await.map_err(Status::internal)?;
        let mut chart = Chart::new(grid, kind.shape());
        for object in objects {
            let recording = self.recording.lock().await;
            let can_be_idle = !matches!(object.kind, Kind::Node | Kind::Pod | Kind::Claim);
            let total = recording.get(&Key::total(kind.shape())).filter(|_| can_be_idle);
            recording.of_object(object).for_each(|series| chart.add(series, total));
            drop(recording);
            tokio::task::yield_now().await;
        }
        Ok(chart.lines())
    }

    /// Those of the namespaces in which the caller may list their resource, and whether that is all of them.
    async fn trends(
        &self,
        caller: &mut Caller<'_>,
        namespaces: &BTreeSet<&str>,
        grid: Grid,
    ) -> Result<(Vec<Trend>, bool), Status> {
        let _turn = self.queries.acquire().await.map_err(Status::internal)?;
        let (mut trends, mut position) = (Vec::new(), None);
        loop {
            let recording = self.recording.lock().await;
            let part = Vec::from_iter(recording.after(position.as_ref()).take(SERIES_PER_TURN));
            let Some((last, _)) = part.last() else { return Ok((trends, true)) };
            position = Some((*last).clone());
            let selected =
                part.iter().filter(|(key, _)| namespaces.is_empty() || namespaces.contains(&*key.namespace));
            let found = Vec::from_iter(selected.filter_map(|(key, series)| {
                Trend::of(key, series, grid).filter(|_| objects::exists(&self.storage, key))
            }));
            drop(recording);
            for trend in found {
                if caller.may_list(trend.resource, &trend.namespace).await? {
                    if trends.len() == MAX_TRENDS {
                        return Ok((trends, false));
                    }
                    trends.push(trend);
                }
            }
            tokio::task::yield_now().await;
        }
    }
}
