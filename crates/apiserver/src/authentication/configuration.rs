//! Structured authentication configuration (`--authentication-config`). An `AuthenticationConfiguration` of
//! `apiserver.config.k8s.io` lists the JWT issuers, and the paths that allow anonymous access. The `--oidc-*`
//! flags are a subset of it. Validation rules and messages are upstream's
//! (`apiserver/pkg/apis/apiserver/validation`), and all errors are reported.

use std::collections::BTreeSet;

use apimachinery::{
    field::{Error as Fault, Path, aggregate},
    names,
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde::Deserialize;
use tree::List;

use super::oidc::claims::{Mapper, Rule, Source};
use crate::config_file::{GROUP, document};

/// The contents of a configuration file.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Configuration {
    pub jwt: Vec<JwtAuthenticator>,
    pub anonymous: Option<AnonymousConfig>,
}

/// Settings for requests without credentials.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AnonymousConfig {
    pub enabled: bool,
    /// The paths that allow anonymous access; all paths if empty.
    pub conditions: Vec<AnonymousCondition>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AnonymousCondition {
    pub path: String,
}

impl AnonymousConfig {
    /// On or off for all paths.
    pub fn everywhere(enabled: bool) -> Self {
        Self { enabled, conditions: Vec::new() }
    }

    pub fn allows(&self, path: &str) -> bool {
        self.enabled && (self.conditions.is_empty() || self.conditions.iter().any(|c| c.path == path))
    }
}

/// A JWT issuer, and the mapping of its claims to a user.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct JwtAuthenticator {
    pub issuer: Issuer,
    pub claim_validation_rules: Vec<ClaimValidationRule>,
    pub claim_mappings: ClaimMappings,
    pub user_validation_rules: Vec<UserValidationRule>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Issuer {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    /// CA certificates in PEM; if empty, the system's roots are used.
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    pub audience_match_policy: String,
    pub egress_selector_type: String,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClaimValidationRule {
    pub claim: String,
    pub required_value: String,
    pub expression: String,
    pub message: String,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClaimMappings {
    pub username: PrefixedClaimOrExpression,
    pub groups: PrefixedClaimOrExpression,
    pub uid: ClaimOrExpression,
    pub extra: Vec<ExtraMapping>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct PrefixedClaimOrExpression {
    pub claim: String,
    pub prefix: Option<String>,
    pub expression: String,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClaimOrExpression {
    pub claim: String,
    pub expression: String,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ExtraMapping {
    pub key: String,
    pub value_expression: String,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct UserValidationRule {
    pub expression: String,
    pub message: String,
}

/// Why a configuration is rejected.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    #[error("{0}")]
    Syntax(String),
    #[error("invalid authentication configuration: {0}")]
    Invalid(String),
}

impl Configuration {
    /// Parses a file without validating it.
    ///
    /// # Errors
    /// If it is not an `AuthenticationConfiguration`.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let value = document(text, GROUP, "AuthenticationConfiguration", &["v1", "v1beta1", "v1alpha1"]);
        let value = value.map_err(Error::Syntax)?;
        tree::from_value(value).map_err(|e| Error::Syntax(format!("strict decoding error: {e}")))
    }

    /// Validates the configuration and compiles its expressions. `own` are the service account issuers, which
    /// no JWT authenticator may use.
    ///
    /// # Errors
    /// All validation errors.
    pub fn compile(&self, own: &[String]) -> Result<Vec<(Issuer, Mapper)>, Error> {
        let mut faults = Vec::new();
        let root = Path::new("jwt");
        if self.jwt.len() > 64 {
            faults.push(Fault::too_many(&root, self.jwt.len(), 64));
        }
        let (mut urls, mut discoveries) = (BTreeSet::new(), BTreeSet::new());
        let mut compiled = Vec::new();
        for (i, jwt) in self.jwt.iter().enumerate().take(64) {
            let path = root.index(i);
            let issuer = path.child("issuer");
            check_issuer(&jwt.issuer, own, &issuer, &mut faults);
            let mapper = Mapper::compile(jwt, &path, &mut faults);
            compiled.push((jwt.issuer.clone(), mapper));
            if !urls.insert(&jwt.issuer.url) {
                faults.push(Fault::duplicate(&issuer.child("url"), jwt.issuer.url.as_str()));
            }
            let discovery = &jwt.issuer.discovery_url;
            if !discovery.is_empty() && !discoveries.insert(discovery) {
                faults.push(Fault::duplicate(&issuer.child("discoveryURL"), discovery.as_str()));
            }
        }
        if let Some(anonymous) = &self.anonymous
            && !anonymous.enabled
            && !anonymous.conditions.is_empty()
        {
            let shown: List = anonymous.conditions.iter().map(|c| tree::json!({"Path": c.path})).collect();
            faults.push(Fault::invalid(
                &Path::new("anonymous").child("conditions"),
                shown,
                "enabled should be set to true when conditions are defined",
            ));
        }
        match aggregate(&faults) {
            Some(text) => Err(Error::Invalid(text)),
            None => Ok(compiled),
        }
    }
}

fn check_issuer(issuer: &Issuer, own: &[String], path: &Path<'_>, faults: &mut Vec<Fault>) {
    let url = path.child("url");
    match issuer.url.is_empty() {
        true => faults.push(Fault::required(&url, "")),
        false => check_url(&issuer.url, own, &url, faults),
    }
    let discovery = path.child("discoveryURL");
    if !issuer.discovery_url.is_empty() {
        let plain = |url: &'_ str| url.trim_end_matches('/').to_owned();
        if !issuer.url.is_empty() && plain(&issuer.url) == plain(&issuer.discovery_url) {
            let why = "discoveryURL must be different from URL";
            faults.push(Fault::invalid(&discovery, issuer.discovery_url.as_str(), why));
        }
        check_url(&issuer.discovery_url, &[], &discovery, faults);
    }
    check_audiences(issuer, path, faults);
    let authority = path.child("certificateAuthority");
    if !issuer.certificate_authority.is_empty() {
        let read: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(issuer.certificate_authority.as_bytes()).collect();
        if !read.is_ok_and(|found| !found.is_empty()) {
            let why = "data does not contain any valid RSA or ECDSA certificates";
            faults.push(Fault::invalid(&authority, "<omitted>", why));
        }
    }
    if !matches!(issuer.egress_selector_type.as_str(), "" | "controlplane" | "cluster") {
        let why = "egress selector must be either controlplane or cluster";
        faults.push(Fault::invalid(
            &path.child("egressSelectorType"),
            issuer.egress_selector_type.as_str(),
            why,
        ));
    }
}

fn check_audiences(issuer: &Issuer, path: &Path<'_>, faults: &mut Vec<Fault>) {
    let (audiences, policy) = (path.child("audiences"), path.child("audienceMatchPolicy"));
    if issuer.audiences.is_empty() {
        faults.push(Fault::required(&audiences, format!("at least one {audiences} is required")));
        return;
    }
    let mut seen = BTreeSet::new();
    for (i, audience) in issuer.audiences.iter().enumerate() {
        let path = audiences.index(i);
        if audience.is_empty() {
            faults.push(Fault::required(&path, ""));
        }
        if !seen.insert(audience) {
            faults.push(Fault::duplicate(&path, audience.as_str()));
        }
    }
    let given = issuer.audience_match_policy.as_str();
    let why = match (issuer.audiences.len(), given) {
        (_, "MatchAny") | (1, "") => return,
        (1, _) => "audienceMatchPolicy must be empty or MatchAny for single audience",
        _ => "audienceMatchPolicy must be MatchAny for multiple audiences",
    };
    faults.push(Fault::invalid(&policy, given, why));
}

fn check_url(url: &str, own: &[String], path: &Path<'_>, faults: &mut Vec<Fault>) {
    let mut wrong = |why: String| faults.push(Fault::invalid(path, url, why));
    if own.iter().any(|issuer| issuer == url) {
        let mut own = own.to_vec();
        own.sort();
        wrong(format!("URL must not overlap with disallowed issuers: [{}]", own.join(" ")));
    }
    let (before, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (before, query) = before.split_once('?').unwrap_or((before, ""));
    let (scheme, rest) = before.split_once("://").unwrap_or(("", before));
    let authority = rest.split('/').next().unwrap_or_default();
    if !scheme.eq_ignore_ascii_case("https") {
        wrong("URL scheme must be https".into());
    } else if before.parse::<http::Uri>().is_err() {
        wrong(format!("parse {url:?}: invalid URL"));
    }
    if authority.contains('@') {
        wrong("URL must not contain a username or password".into());
    }
    if !query.is_empty() {
        wrong("URL must not contain a query".into());
    }
    if !fragment.is_empty() {
        wrong("URL must not contain a fragment".into());
    }
}

impl Mapper {
    fn compile(jwt: &JwtAuthenticator, path: &Path<'_>, faults: &mut Vec<Fault>) -> Self {
        let mut mapper = Mapper::default();
        let rules = path.child("claimValidationRules");
        let (mut claims, mut expressions) = (BTreeSet::new(), BTreeSet::new());
        let mut verified = false;
        for (i, rule) in jwt.claim_validation_rules.iter().enumerate() {
            let path = rules.index(i);
            match (rule.claim.is_empty(), rule.expression.is_empty()) {
                (false, false) => {
                    let why = "claim and expression can't both be set";
                    faults.push(Fault::invalid(&path, rule.claim.as_str(), why));
                }
                (true, true) => faults.push(Fault::required(&path, "claim or expression is required")),
                (false, true) => {
                    if !rule.message.is_empty() {
                        let why = "may not be specified when claim is set";
                        faults.push(Fault::invalid(&path.child("message"), rule.message.as_str(), why));
                    }
                    if !claims.insert(&rule.claim) {
                        faults.push(Fault::duplicate(&path.child("claim"), rule.claim.as_str()));
                    }
                    mapper.required.push((rule.claim.clone(), rule.required_value.clone()));
                }
                (true, false) => {
                    if !rule.required_value.is_empty() {
                        let why = "may not be specified when expression is set";
                        let path = path.child("requiredValue");
                        faults.push(Fault::invalid(&path, rule.required_value.as_str(), why));
                    }
                    let path = path.child("expression");
                    if !expressions.insert(&rule.expression) {
                        faults.push(Fault::duplicate(&path, rule.expression.as_str()));
                    } else if let Some(rule) = Rule::of_claims(&rule.expression, &rule.message, &path, faults)
                    {
                        verified |= rule.expression.selects("email_verified");
                        mapper.claim_rules.push(rule);
                    }
                }
            }
        }
        mapper.map(&jwt.claim_mappings, verified, &path.child("claimMappings"), faults);
        let rules = path.child("userValidationRules");
        let mut seen = BTreeSet::new();
        for (i, rule) in jwt.user_validation_rules.iter().enumerate() {
            let path = rules.index(i);
            let path = path.child("expression");
            if rule.expression.is_empty() {
                faults.push(Fault::required(&path, ""));
            } else if !seen.insert(&rule.expression) {
                faults.push(Fault::duplicate(&path, rule.expression.as_str()));
            } else {
                mapper.user_rules.extend(Rule::of_user(&rule.expression, &rule.message, &path, faults));
            }
        }
        mapper
    }

    fn map(&mut self, given: &ClaimMappings, mut verified: bool, path: &Path<'_>, faults: &mut Vec<Fault>) {
        self.username = prefixed(&given.username, true, &path.child("username"), faults);
        let email = self.username.selects("email");
        verified |= self.username.selects("email_verified");
        self.groups = prefixed(&given.groups, false, &path.child("groups"), faults);
        let uid = path.child("uid");
        self.uid = match (given.uid.claim.as_str(), given.uid.expression.as_str()) {
            ("", "") => Source::Nothing,
            (claim, "") => Source::Claim { name: claim.into(), prefix: String::new() },
            ("", expression) => Source::expression(expression, &uid.child("expression"), faults),
            _ => {
                faults.push(Fault::invalid(&uid, "", "claim and expression can't both be set"));
                Source::Nothing
            }
        };
        let extra = path.child("extra");
        let mut seen = BTreeSet::new();
        for (i, mapping) in given.extra.iter().enumerate() {
            let path = extra.index(i);
            let key = path.child("key");
            check_key(&mapping.key, &key, faults);
            if !seen.insert(&mapping.key) {
                faults.push(Fault::duplicate(&key, mapping.key.as_str()));
                continue;
            }
            let value = path.child("valueExpression");
            if mapping.value_expression.is_empty() {
                faults.push(Fault::required(&value, ""));
            } else if let Source::Expression(expression) =
                Source::expression(&mapping.value_expression, &value, faults)
            {
                verified |= expression.selects("email_verified");
                self.extra.push((mapping.key.clone(), expression));
            }
        }
        if email && !verified {
            let username = path.child("username");
            faults.push(Fault::invalid(
                &username.child("expression"),
                given.username.expression.as_str(),
                "claims.email_verified must be used in claimMappings.username.expression or \
                 claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used \
                 in claimMappings.username.expression",
            ));
        }
    }
}

fn prefixed(
    given: &PrefixedClaimOrExpression,
    required: bool,
    path: &Path<'_>,
    faults: &mut Vec<Fault>,
) -> Source {
    match (given.claim.as_str(), given.expression.as_str()) {
        ("", "") => {
            if required {
                faults.push(Fault::required(path, "claim or expression is required"));
            }
            Source::Nothing
        }
        ("", expression) => {
            if let Some(prefix) = &given.prefix {
                let why = "may not be specified when expression is set";
                faults.push(Fault::invalid(&path.child("prefix"), prefix.as_str(), why));
            }
            Source::expression(expression, &path.child("expression"), faults)
        }
        (claim, "") => {
            if given.prefix.is_none() {
                let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                faults.push(Fault::required(&path.child("prefix"), why));
            }
            Source::Claim { name: claim.into(), prefix: given.prefix.clone().unwrap_or_default() }
        }
        _ => {
            faults.push(Fault::invalid(path, "", "claim and expression can't both be set"));
            Source::Nothing
        }
    }
}

/// A key must be a lower-case `domain/path` outside the Kubernetes domains.
fn check_key(key: &str, path: &Path<'_>, faults: &mut Vec<Fault>) {
    let (domain, rest) = key.split_once('/').unwrap_or((key, ""));
    if key.is_empty() {
        faults.push(Fault::required(path, ""));
    } else if !key.contains('/') || domain.is_empty() || rest.is_empty() {
        let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        faults.push(Fault::invalid(path, key, why));
    } else {
        for why in names::is_dns1123_subdomain(domain) {
            faults.push(Fault::invalid(path, domain, why));
        }
        let fits = |c: char| c.is_ascii_alphanumeric() || "-._~%!$&'()*+,;=:/".contains(c);
        if !rest.chars().all(fits) {
            let why = "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
            faults.push(Fault::invalid(path, rest, why));
        }
    }
    if key != key.to_lowercase() {
        faults.push(Fault::invalid(path, key, "must be lowercase"));
    }
    let reserved = |root: &str| domain == root || domain.strip_suffix(root).is_some_and(|d| d.ends_with('.'));
    if key.contains('/') && (reserved("kubernetes.io") || reserved("k8s.io")) {
        let why = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
        faults.push(Fault::invalid(path, key, why));
    }
}

/// The values of the `--oidc-*` flags.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    pub issuer_url: String,
    pub client_id: String,
    /// CA certificates in PEM; if empty, the system's roots are used.
    pub authorities: String,
    pub username_claim: String,
    pub username_prefix: String,
    pub groups_claim: String,
    pub groups_prefix: String,
    pub required_claims: Vec<(String, String)>,
}

impl From<Flags> for JwtAuthenticator {
    fn from(flags: Flags) -> Self {
        let prefix = match (flags.username_prefix.as_str(), flags.username_claim.as_str()) {
            ("-", _) | ("", "email") => String::new(),
            // The prefix keeps users of different issuers apart.
            ("", _) => format!("{}#", flags.issuer_url),
            (prefix, _) => prefix.to_owned(),
        };
        let mut mappings = ClaimMappings::default();
        mappings.username.claim = flags.username_claim;
        mappings.username.prefix = Some(prefix);
        if !flags.groups_claim.is_empty() {
            mappings.groups.claim = flags.groups_claim;
            mappings.groups.prefix = Some(flags.groups_prefix);
        }
        let rule = |(claim, required_value)| ClaimValidationRule {
            claim,
            required_value,
            ..ClaimValidationRule::default()
        };
        Self {
            issuer: Issuer {
                url: flags.issuer_url,
                audiences: vec![flags.client_id],
                certificate_authority: flags.authorities,
                ..Issuer::default()
            },
            claim_validation_rules: flags.required_claims.into_iter().map(rule).collect(),
            claim_mappings: mappings,
            user_validation_rules: Vec::new(),
        }
    }
}
