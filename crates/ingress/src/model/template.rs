//! Text with nginx's variables in it, such as `https://$host/login`.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template(pub Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Piece {
    Text(String),
    /// In lower case, and without a port.
    Host,
    /// As the client sent it.
    Authority,
    Scheme,
    Port,
    Method,
    /// The path and query as the client sent them.
    RequestUri,
    /// The same, as the value of a parameter.
    EscapedRequestUri,
    Path,
    Query,
    /// `?` if there is a query.
    QueryMark,
    ClientAddress,
    /// The name in a header of basic authentication, which is not verified.
    User,
    RequestId,
    Namespace,
    IngressName,
    ServiceName,
    ServicePort,
    Header(String),
    Cookie(String),
    Parameter(String),
    /// Of the route's regular expression.
    Group(usize),
}

impl Template {
    /// `None` if it has an unknown variable or a control character.
    pub fn parse(text: &str) -> Option<Template> {
        if text.contains(char::is_control) {
            return None;
        }
        let mut parts = text.split('$');
        let mut pieces = vec![Piece::Text(parts.next()?.to_owned())];
        for part in parts {
            let (name, rest) = if let Some(braced) = part.strip_prefix('{') {
                braced.split_once('}')?
            } else if part.starts_with(|c: char| c.is_ascii_digit()) {
                part.split_at(1)
            } else {
                let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
                part.split_at(end.unwrap_or(part.len()))
            };
            pieces.extend([variable(name)?, Piece::Text(rest.to_owned())]);
        }
        pieces.retain(|piece| !matches!(piece, Piece::Text(text) if text.is_empty()));
        Some(Template(pieces))
    }
}

fn variable(name: &str) -> Option<Piece> {
    Some(match name {
        "host" | "server_name" => Piece::Host,
        "http_host" | "best_http_host" => Piece::Authority,
        "scheme" | "pass_access_scheme" => Piece::Scheme,
        "server_port" | "pass_port" | "pass_server_port" => Piece::Port,
        "request_method" => Piece::Method,
        "request_uri" => Piece::RequestUri,
        "escaped_request_uri" => Piece::EscapedRequestUri,
        "uri" | "document_uri" => Piece::Path,
        "args" | "query_string" => Piece::Query,
        "is_args" => Piece::QueryMark,
        "remote_addr" | "proxy_add_x_forwarded_for" => Piece::ClientAddress,
        "remote_user" => Piece::User,
        "req_id" | "request_id" => Piece::RequestId,
        "namespace" => Piece::Namespace,
        "ingress_name" => Piece::IngressName,
        "service_name" => Piece::ServiceName,
        "service_port" => Piece::ServicePort,
        _ => match name.split_once('_') {
            Some(("http", header)) => Piece::Header(header.replace('_', "-")),
            Some(("cookie", cookie)) => Piece::Cookie(cookie.to_owned()),
            Some(("arg", parameter)) => Piece::Parameter(parameter.to_owned()),
            _ => Piece::Group(name.parse().ok().filter(|number| (1..=9).contains(number))?),
        },
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_variable_ends_where_its_name_does() {
        let text = |text: &str| Piece::Text(text.to_owned());
        for (template, expect) in [
            ("$scheme://$host", Some(vec![Piece::Scheme, text("://"), Piece::Host])),
            ("${host}_a$12", Some(vec![Piece::Host, text("_a"), Piece::Group(1), text("2")])),
            ("$http_x_a$cookie__b", Some(vec![Piece::Header("x-a".into()), Piece::Cookie("_b".into())])),
            ("$hosts", None),
            ("${host", None),
            ("$0", None),
            ("a$", None),
            ("a\r\nb", None),
        ] {
            assert_eq!(Template::parse(template), expect.map(Template), "{template}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn each_dollar_sign_is_one_variable(text in r"(\$|\$host|\$1|\$arg_|[{}a_/é]){0,8}") {
            if let Some(Template(pieces)) = Template::parse(&text) {
                let variables = pieces.iter().filter(|piece| !matches!(piece, Piece::Text(_)));
                prop_assert_eq!(variables.count(), text.matches('$').count());
            }
        }
    }
}
