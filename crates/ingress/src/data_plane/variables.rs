//! Fills a request's values into a [`Template`].

use std::borrow::Cow;

use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderValue, header};
use percent_encoding::{AsciiSet, percent_encode};

use super::filters::{PATH, QUERY, RoutedRequest};
use super::{access, headers};
use crate::model::{PathMatch, Piece, Port, Template};

/// What is escaped in the value of a parameter.
pub const PARAMETER: &AsciiSet = &QUERY.add(b'/');

pub fn expand(template: &Template, request: &RoutedRequest<'_>, headers: &HeaderMap) -> Vec<u8> {
    let mut text = Vec::new();
    for piece in &template.0 {
        text.extend_from_slice(&value(piece, request, headers).unwrap_or_default());
    }
    text
}

/// No piece has a control character: each is encoded, or was valid in the request.
pub fn header_value(template: &Template, request: &RoutedRequest<'_>, headers: &HeaderMap) -> HeaderValue {
    HeaderValue::try_from(expand(template, request, headers)).unwrap_or(HeaderValue::from_static(""))
}

/// `None` if the request lacks it.
pub fn value<'a>(
    piece: &'a Piece,
    request: &RoutedRequest<'a>,
    headers: &'a HeaderMap,
) -> Option<Cow<'a, [u8]>> {
    let RoutedRequest { exchange, route, target, uri, .. } = *request;
    let text = |text: &'a str| Cow::from(text.as_bytes());
    let owned = |text: String| Cow::from(text.into_bytes());
    let encoded = |bytes: &[u8], set: &'static AsciiSet| owned(percent_encode(bytes, set).to_string());
    let request_uri = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let service = || route.backends.first()?.target.as_ref();
    Some(match piece {
        Piece::Text(literal) => text(literal),
        Piece::Host => text(request.host_name),
        Piece::Authority => text(target.authority.as_ref().map(Authority::as_str)?),
        Piece::Scheme => text(if exchange.origin.is_https { "https" } else { "http" }),
        Piece::Port => owned(exchange.origin.port.to_string()),
        Piece::Method => text(exchange.method.as_str()),
        Piece::RequestUri => text(request_uri),
        Piece::EscapedRequestUri => encoded(request_uri.as_bytes(), PARAMETER),
        Piece::Path => encoded(&target.path, PATH),
        Piece::Query => text(uri.query()?),
        Piece::QueryMark => text(uri.query().filter(|query| !query.is_empty()).map(|_| "?")?),
        Piece::ClientAddress => exchange.origin.client_header.as_bytes().into(),
        Piece::User => {
            let (name, _) = access::basic_credentials(headers.get(header::AUTHORIZATION)?)?;
            owned(Some(name).filter(|name| !name.contains(char::is_control))?)
        }
        Piece::RequestId => exchange.request_id.as_bytes().into(),
        Piece::Namespace => text(&route.source.key.namespace),
        Piece::IngressName => text(&route.source.key.name),
        Piece::ServiceName => text(&service()?.service.name),
        Piece::ServicePort => match &service()?.port {
            Port::Number(number) | Port::Udp(number) => owned(number.to_string()),
            Port::Name(name) => text(name),
        },
        Piece::Header(name) => {
            let values = Vec::from_iter(headers.get_all(name.as_str()).iter().map(HeaderValue::as_bytes));
            values.join(if name == "cookie" { b"; ".as_slice() } else { b", ".as_slice() }).into()
        }
        Piece::Cookie(name) => headers::cookie(headers, name)?.into(),
        Piece::Parameter(name) => text(
            uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name.as_str())?.strip_prefix('='))?,
        ),
        Piece::Group(number) => {
            let condition = request.condition()?;
            let PathMatch::Regex { pattern, .. } = &condition.path else { return None };
            encoded(pattern.captures(&target.path)?.get(*number)?.as_bytes(), PATH)
        }
    })
}
