//! Decides whether a request goes to a route's canary.

use http::HeaderMap;

use super::{State, forward, headers};
use crate::model::{Backend, Canary, Endpoint, Route};

/// `sticky` is the ID of the endpoint that the client has used before.
pub fn takes_request(
    state: &State,
    canary: &Canary,
    route: &Route,
    headers: &HeaderMap,
    sticky: Option<&[u8]>,
) -> bool {
    let endpoints = |backend: &Backend| state.routing.table().endpoints(backend.target.as_ref()?);
    let is_sticky = |all: &[Endpoint]| sticky.is_some_and(|id| all.iter().any(|it| it.id.as_bytes() == id));
    let Some(own) = endpoints(&canary.backend).filter(|own| !own.is_empty()) else { return false };
    if sticky.is_some() && route.backends.iter().filter_map(endpoints).any(|main| is_sticky(&main)) {
        return false;
    }
    let by_weight = || forward::draw(state) % u64::from(canary.total_weight.max(1)) < canary.weight.into();
    is_sticky(&own) || client_choice(canary, headers).unwrap_or_else(by_weight)
}

fn client_choice(canary: &Canary, headers: &HeaderMap) -> Option<bool> {
    let keyword = |value: &[u8]| match value {
        b"always" => Some(true),
        b"never" => Some(false),
        _ => None,
    };
    let header = canary.header.as_ref().and_then(|name| headers.get(name));
    let by_header = header.and_then(|value| match &canary.header_value {
        Some(condition) => condition.matches(value.as_bytes()).then_some(true),
        None => keyword(value.as_bytes()),
    });
    by_header.or_else(|| keyword(headers::cookie(headers, canary.cookie.as_ref()?)?))
}
