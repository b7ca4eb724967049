//! The responses that the proxy creates itself.

use client::{Body, empty_body, full_body};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};

pub fn respond(code: StatusCode, headers: &[(HeaderName, &str)], body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let valid = headers
        .iter()
        .filter_map(|(name, value)| Some((name.clone(), HeaderValue::from_bytes(value.as_bytes()).ok()?)));
    response.headers_mut().extend(valid);
    response
}

pub fn text_error(code: StatusCode, text: &str) -> Response<Body> {
    let headers =
        [(header::CONTENT_TYPE, "text/plain; charset=utf-8"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    respond(code, &headers, full_body(format!("{text}\n")))
}

pub fn redirect(code: StatusCode, path: &str, query: Option<&str>) -> Response<Body> {
    respond(code, &[(header::LOCATION, &with_query(path, query))], empty_body())
}

pub fn with_query(path: &str, query: Option<&str>) -> String {
    query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
}
