//! A request to the API server.

use std::time::Duration;

use apimachinery::percent;
use bytes::Bytes;
use http::Method;
use ordered::StableSort;
use tree::Value;

use crate::discovery::Resource;
use crate::object::to_json;
use crate::{Result, error, fail};

#[derive(Clone)]
pub struct Request {
    pub method: Method,
    /// Already escaped, and may have a query.
    path: String,
    parameters: Vec<(&'static str, String)>,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    /// The qualified resource and the name, for error messages.
    pub(super) subject: (String, String),
    pub(super) retries: bool,
}

impl Request {
    /// `path` is sent as it is, and may have a query.
    pub fn new(method: Method, path: impl Into<String>) -> Request {
        Request {
            method,
            path: path.into(),
            parameters: Vec::new(),
            headers: vec![("accept", "application/json, */*".to_owned())],
            body: Bytes::new(),
            subject: Default::default(),
            retries: true,
        }
    }

    pub fn get(path: impl Into<String>) -> Request {
        Request::new(Method::GET, path)
    }

    /// A request for the objects of a namespace, or of all if `namespace` is empty.
    pub fn collection(method: Method, resource: &Resource, namespace: &str) -> Result<Request> {
        let mut path = match resource.group.as_str() {
            "" => format!("/api/{}", resource.version),
            group => format!("/apis/{group}/{}", resource.version),
        };
        if resource.namespaced && !namespace.is_empty() {
            path = format!("{path}/namespaces/{}", segment("namespace", namespace)?);
        }
        let subject = (resource.qualified_plural(), String::new());
        Ok(Request { subject, ..Request::new(method, format!("{path}/{}", resource.plural)) })
    }

    /// A request for one object, or for its subresource if that is not empty.
    pub fn object(
        method: Method,
        resource: &Resource,
        namespace: &str,
        name: &str,
        subresource: &str,
    ) -> Result<Request> {
        if name.is_empty() {
            fail!("resource name may not be empty");
        }
        if resource.namespaced && namespace.is_empty() {
            fail!("an empty namespace may not be set when a resource name is provided");
        }
        let mut request = Request::collection(method, resource, namespace)?;
        request.path = format!("{}/{}", request.path, segment("resource name", name)?);
        if !subresource.is_empty() {
            request.path = format!("{}/{}", request.path, segment("subresource", subresource)?);
        }
        request.subject.1 = name.to_owned();
        Ok(request)
    }

    /// Adds a query parameter, unless its value is empty.
    pub fn query(mut self, name: &'static str, value: impl ToString) -> Request {
        self.parameters.extend(Some((name, value.to_string())).filter(|(_, value)| !value.is_empty()));
        self
    }

    /// Adds a query parameter even if its value is empty.
    pub fn query_exact(mut self, name: &'static str, value: &str) -> Request {
        self.parameters.push((name, value.to_owned()));
        self
    }

    /// Sets a header. `name` is in lower case.
    pub fn header(mut self, name: &'static str, value: &str) -> Request {
        self.headers.retain(|(other, _)| *other != name);
        self.headers.push((name, value.to_owned()));
        self
    }

    pub fn body(self, content_type: &str, body: impl Into<Bytes>) -> Request {
        Request { body: body.into(), ..self.header("content-type", content_type) }
    }

    pub fn json(self, value: &Value) -> Request {
        self.body("application/json", to_json(value))
    }

    /// Returns a response with `Retry-After` as an error, instead of waiting and trying again.
    pub fn without_retries(self) -> Request {
        Request { retries: false, ..self }
    }

    /// The path and the query. Parameters are sorted by name, as Go sorts them.
    pub fn uri(&self) -> String {
        let mut parameters: Vec<_> = self.parameters.iter().collect();
        parameters.stable_sort_by_key(|(name, _)| *name);
        let mut uri = self.path.clone();
        for (name, value) in parameters {
            let value = percent::encode(value.as_bytes(), const { &percent::all_except(b"-._~") });
            uri = format!(
                "{uri}{}{name}={}",
                if uri.contains('?') { '&' } else { '?' },
                value.replace("%20", "+")
            );
        }
        uri
    }

    /// Whether this writes to a CRD or an APIService.
    pub(super) fn changes_discovery(&self) -> bool {
        let groups = ["/apis/apiextensions.k8s.io/", "/apis/apiregistration.k8s.io/"];
        self.method != Method::GET && groups.iter().any(|group| self.path.starts_with(group))
    }

    pub(super) fn prepare(&self, timeout: Option<Duration>) -> Result<http::Request<Bytes>> {
        let uri = self
            .clone()
            .query("timeout", timeout.map(go_compat::format_std_duration).unwrap_or_default())
            .uri();
        let builder = http::Request::builder().method(&self.method).uri(&uri);
        let builder = self
            .headers
            .iter()
            .fold(builder, |builder, (name, value)| builder.header(*name, value.as_bytes()));
        builder
            .body(self.body.clone())
            .map_err(|error| error!("invalid request {}: {error}", go_compat::quote(&uri)))
    }
}

/// Escapes one segment of a path, and refuses text that would address something else.
fn segment(what: &str, text: &str) -> Result<String> {
    let problems: Vec<String> = match text {
        "." | ".." => vec![format!("may not be '{text}'")],
        _ => ['/', '%']
            .iter()
            .filter(|c| text.contains(**c))
            .map(|c| format!("may not contain '{c}'"))
            .collect(),
    };
    if !problems.is_empty() {
        fail!("invalid {what} {}: [{}]", go_compat::quote(text), problems.join(" "));
    }
    Ok(percent::encode(text.as_bytes(), const { &percent::all_except(b"-._~:@$&+,;=") }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_to_definitions_change_discovery() {
        for (method, path, expected) in [
            (Method::DELETE, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/a.example.com", true),
            (Method::POST, "/apis/apiregistration.k8s.io/v1/apiservices", true),
            (Method::GET, "/apis/apiregistration.k8s.io/v1/apiservices", false),
            (Method::POST, "/api/v1/namespaces", false),
        ] {
            assert_eq!(Request::new(method, path).changes_discovery(), expected, "{path}");
        }
    }

    #[test]
    fn names_and_parameters_stay_text() {
        let pods = Resource::builtin("v1", "pods");
        let uri = |name: &str| {
            Request::object(Method::GET, &pods, "dev", name, "")
                .map(|request| request.query("b", "x y&z").query("a", 1).uri())
        };
        assert_eq!(uri("a?b#c").unwrap(), "/api/v1/namespaces/dev/pods/a%3Fb%23c?a=1&b=x+y%26z");
        assert_eq!(uri("..").unwrap_err().to_string(), "invalid resource name \"..\": [may not be '..']");
        assert_eq!(
            uri("a/b").unwrap_err().to_string(),
            "invalid resource name \"a/b\": [may not contain '/']"
        );
        assert_eq!(uri("").unwrap_err().to_string(), "resource name may not be empty");
    }
}
