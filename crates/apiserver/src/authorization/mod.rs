//! Authorization. [`Authorizer::decide`] allows `system:masters` at once, and otherwise runs the configured
//! authorizers in order (upstream's union: `Node,RBAC`). The first that allows or denies decides.
//!
//! [`rbac`] has the compiled roles and bindings, [`node`] the node authorizer, [`webhook`] the webhook
//! authorizer and [`abac`] the file-based one. [`configuration`] reads the file that lists them. Denial
//! messages are upstream's (`endpoints/handlers/responsewriters/errors.go`).

pub mod abac;
pub mod configuration;
pub mod metrics;
pub mod node;
pub mod rbac;
mod store_sync;
pub mod webhook;

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use apimachinery::{field::aggregate_messages, status::Status};
use arc_swap::ArcSwap;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::request::{RequestInfo, UserInfo};

pub(crate) use self::store_sync::SyncedResources;

/// The group whose members may do everything, whatever the stored roles say.
pub const PRIVILEGED_GROUP: &str = "system:masters";

/// The attributes to authorize, borrowed from a request or an access review.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attributes<'a> {
    pub is_resource: bool,
    pub verb: &'a str,
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    /// The path of a non-resource request.
    pub path: &'a str,
    /// The unparsed selector of a list, watch or deletecollection. The node authorizer reads it.
    pub field_selector: &'a str,
    /// Also unparsed; it is sent to webhooks.
    pub label_selector: &'a str,
}

impl<'a> From<&'a RequestInfo> for Attributes<'a> {
    fn from(info: &'a RequestInfo) -> Self {
        Self {
            is_resource: info.is_resource_request,
            verb: &info.verb,
            group: &info.api_group,
            version: &info.api_version,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name: &info.name,
            path: &info.path,
            field_selector: &info.field_selector,
            label_selector: &info.label_selector,
        }
    }
}

impl Attributes<'_> {
    /// `pods/log`, or `pods` without a subresource.
    pub fn combined_resource(&self) -> String {
        match self.subresource {
            "" => self.resource.to_owned(),
            sub => format!("{}/{sub}", self.resource),
        }
    }
}

/// The reason for a decision. Cheap to create on the hot path, and formatted only when printed.
#[derive(Clone, Debug, Default)]
pub enum Reason {
    #[default]
    None,
    /// The binding that allows, and which of its subjects is the user.
    Binding(Arc<rbac::Binding>, usize),
    Text(String),
    /// The reason, and the error of an authorizer that failed. If no authorizer allows the request, the
    /// client gets an internal error.
    Failed(String, String),
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl Reason {
    pub fn is_empty(&self) -> bool {
        match self {
            Self::None => true,
            Self::Binding(..) => false,
            Self::Text(text) | Self::Failed(text, _) => text.is_empty(),
        }
    }

    /// The authorizer's error, if one failed.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Failed(_, why) => Some(why),
            _ => None,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => Ok(()),
            Self::Binding(binding, subject) => {
                f.write_str("RBAC: allowed by ")?;
                binding.describe(*subject, f)
            }
            Self::Text(text) | Self::Failed(text, _) => f.write_str(text),
        }
    }
}

/// One authorizer's decision. `NoOpinion` from the last one denies the request.
#[derive(Clone, Debug)]
pub enum Decision {
    Allow(Reason),
    Deny(Reason),
    NoOpinion(Reason),
}

impl Decision {
    pub fn is_allowed(&self) -> bool {
        matches!(self, Self::Allow(_))
    }

    pub fn reason(&self) -> &Reason {
        match self {
            Self::Allow(r) | Self::Deny(r) | Self::NoOpinion(r) => r,
        }
    }
}

/// `--authorization-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    AlwaysAllow,
    AlwaysDeny,
    Node,
    Rbac,
}

impl Mode {
    /// The name used in a configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::AlwaysAllow => "AlwaysAllow",
            Self::AlwaysDeny => "AlwaysDeny",
            Self::Node => "Node",
            Self::Rbac => "RBAC",
        }
    }
}

/// One authorizer in the chain.
#[derive(Clone)]
pub enum AuthorizerEntry {
    Mode(Mode),
    Policies(Arc<abac::Policies>),
    Webhook(Arc<webhook::Webhook>),
}

impl From<Mode> for AuthorizerEntry {
    fn from(mode: Mode) -> Self {
        Self::Mode(mode)
    }
}

impl std::str::FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match text {
            "AlwaysAllow" => Self::AlwaysAllow,
            "AlwaysDeny" => Self::AlwaysDeny,
            "Node" => Self::Node,
            "RBAC" => Self::Rbac,
            other => return Err(format!("unknown authorization mode {other:?}")),
        })
    }
}

/// The union of the configured authorizers.
pub struct Authorizer {
    authorizers: ArcSwap<Vec<AuthorizerEntry>>,
    pub rbac: Arc<rbac::Rbac>,
    pub node: Arc<node::Node>,
    followed: OnceLock<store_sync::SyncedSets>,
    pub counts: metrics::Counts,
}

impl Authorizer {
    pub fn new(authorizers: Vec<AuthorizerEntry>, rbac: Arc<rbac::Rbac>, node: Arc<node::Node>) -> Self {
        Self {
            authorizers: ArcSwap::from_pointee(authorizers),
            rbac,
            node,
            followed: OnceLock::new(),
            counts: metrics::Counts::default(),
        }
    }

    /// Replaces the chain. The set of watched resources stays as it was at startup.
    pub fn reconfigure(&self, authorizers: Vec<AuthorizerEntry>) {
        self.authorizers.store(Arc::new(authorizers));
    }

    /// The built-in modes in the chain.
    pub fn modes(&self) -> Vec<Mode> {
        let mode = |authorizer: &AuthorizerEntry| match authorizer {
            AuthorizerEntry::Mode(mode) => Some(*mode),
            AuthorizerEntry::Policies(_) | AuthorizerEntry::Webhook(_) => None,
        };
        self.authorizers.load().iter().filter_map(mode).collect()
    }

    /// Loads roles, bindings and the node graph from the store, and watches it from then on, so every
    /// decision reflects all earlier writes. Call it once; decisions before that see no roles.
    pub fn follow(&self, store: &etcd::Store) {
        let _ = self.followed.set(store_sync::SyncedSets::new(store, &self.modes()));
        self.catch_up_roles();
    }

    fn catch_up_roles(&self) {
        if let Some(followed) = self.followed.get() {
            followed.catch_up_roles(&self.rbac);
        }
    }

    fn catch_up_graph(&self) {
        if let Some(followed) = self.followed.get() {
            followed.catch_up_graph(&self.node);
        }
    }

    /// The user's rules in a namespace, as far as rules can express the permissions, and any resolution
    /// error.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<rbac::Rule>, Option<String>) {
        self.catch_up_roles();
        let (mut rules, mut error) = (Vec::new(), None);
        let note = |error: Option<String>, more: Option<String>| match (error, more) {
            (Some(a), Some(b)) => Some(format!("[{a}, {b}]")),
            (a, b) => a.or(b),
        };
        for authorizer in self.authorizers.load().iter() {
            let mode = match authorizer {
                AuthorizerEntry::Mode(mode) => mode,
                AuthorizerEntry::Policies(policies) => {
                    rules.extend(policies.rules_for(user, namespace));
                    continue;
                }
                AuthorizerEntry::Webhook(_) => {
                    let why = "webhook authorizer does not support user rule resolution";
                    error = note(error, Some(why.to_owned()));
                    continue;
                }
            };
            match mode {
                Mode::AlwaysAllow => {
                    rules.push(rbac::Rule::resources(&["*"], &["*"], &["*"], &[]));
                    rules.push(rbac::Rule::urls(&["*"], &["*"]));
                }
                Mode::AlwaysDeny => {}
                Mode::Node if node::identity(user).is_some() => {
                    let why = "node authorizer does not support user rule resolution";
                    error = note(error, Some(why.to_owned()));
                }
                Mode::Node => {}
                Mode::Rbac => {
                    let (more, missing) = self.rbac.rules_for(user, namespace);
                    rules.extend(more);
                    error = note(error, missing);
                }
            }
        }
        (rules, error)
    }

    /// Whether the user may have permissions that no rule expresses. A binding to a missing role grants none.
    pub fn has_unlisted_permissions(&self, user: &UserInfo) -> bool {
        self.authorizers.load().iter().any(|authorizer| match authorizer {
            AuthorizerEntry::Webhook(_) => true,
            AuthorizerEntry::Mode(Mode::Node) => node::identity(user).is_some(),
            _ => false,
        })
    }

    /// Returns the decision and its reason. It takes about a microsecond, and allocates only for a denial. If
    /// a webhook must be called, this blocks the thread; [`Authorizer::ask`] does not.
    pub fn decide(&self, user: &UserInfo, a: &Attributes<'_>) -> Decision {
        match self.decide_alone(user, a) {
            Ok(decision) => decision,
            Err(asking) => wait(asking.finish(self, user, a)),
        }
    }

    /// Like [`Authorizer::decide`], but awaits webhooks.
    pub async fn ask(&self, user: &UserInfo, a: &Attributes<'_>) -> Decision {
        match self.decide_alone(user, a) {
            Ok(decision) => decision,
            Err(asking) => crate::boxed_future(|| asking.finish(self, user, a)).await,
        }
    }

    /// The decision, unless it needs a webhook call.
    fn decide_alone(&self, user: &UserInfo, a: &Attributes<'_>) -> Result<Decision, PendingDecision> {
        if user.groups.iter().any(|g| g == PRIVILEGED_GROUP) {
            return Ok(Decision::Allow(Reason::None));
        }
        self.catch_up_roles();
        let authorizers = self.authorizers.load();
        let mut abstentions = Abstentions::default();
        for (at, one) in authorizers.iter().enumerate() {
            let decision = match one {
                AuthorizerEntry::Mode(mode) => self.by_mode(*mode, user, a),
                AuthorizerEntry::Policies(policies) => policies.authorize(user, a),
                AuthorizerEntry::Webhook(_) => {
                    return Err(PendingDecision { authorizers: authorizers.clone(), at, abstentions });
                }
            };
            if let Some(decision) = abstentions.take(decision) {
                return Ok(decision);
            }
        }
        Ok(abstentions.nothing())
    }

    fn by_mode(&self, mode: Mode, user: &UserInfo, a: &Attributes<'_>) -> Decision {
        match mode {
            Mode::AlwaysAllow => Decision::Allow(Reason::None),
            Mode::AlwaysDeny => Decision::NoOpinion(Reason::Text("Everything is forbidden.".into())),
            Mode::Node => self.node.authorize(user, a, &|| self.catch_up_graph()),
            Mode::Rbac => self.rbac.authorize(user, a),
        }
    }
}

/// The reasons and errors of authorizers that had no opinion.
#[derive(Default)]
struct Abstentions {
    reasons: String,
    failures: Vec<String>,
}

impl Abstentions {
    /// Returns the decision if it allows or denies.
    fn take(&mut self, decision: Decision) -> Option<Decision> {
        let Decision::NoOpinion(reason) = decision else { return Some(decision) };
        self.failures.extend(reason.failure().map(str::to_owned));
        if !reason.is_empty() {
            if !self.reasons.is_empty() {
                self.reasons.push('\n');
            }
            self.reasons.push_str(&reason.to_string());
        }
        None
    }

    fn nothing(self) -> Decision {
        Decision::NoOpinion(match aggregate_messages(self.failures) {
            None => Reason::Text(self.reasons),
            Some(why) => Reason::Failed(self.reasons, why),
        })
    }
}

/// A pending decision whose next authorizer is a webhook.
struct PendingDecision {
    authorizers: Arc<Vec<AuthorizerEntry>>,
    at: usize,
    abstentions: Abstentions,
}

impl PendingDecision {
    async fn finish(mut self, authorizer: &Authorizer, user: &UserInfo, a: &Attributes<'_>) -> Decision {
        while let Some(one) = self.authorizers.get(self.at).cloned() {
            self.at += 1;
            let decision = match one {
                AuthorizerEntry::Mode(mode) => authorizer.by_mode(mode, user, a),
                AuthorizerEntry::Policies(policies) => policies.authorize(user, a),
                AuthorizerEntry::Webhook(webhook) => webhook.authorize(user, a, &authorizer.counts).await,
            };
            if let Some(decision) = self.abstentions.take(decision) {
                return decision;
            }
        }
        self.abstentions.nothing()
    }
}

/// Blocks this thread, while other workers take over its tasks. That is impossible on a single-threaded
/// runtime, where the result is no opinion.
fn wait(decision: impl Future<Output = Decision>) -> Decision {
    match Handle::try_current() {
        Ok(handle) if handle.runtime_flavor() == RuntimeFlavor::MultiThread => {
            tokio::task::block_in_place(|| handle.block_on(decision))
        }
        _ => {
            let why = "cannot wait for a webhook on a single-threaded runtime";
            Decision::NoOpinion(Reason::Failed(String::new(), why.into()))
        }
    }
}

/// The denial: 403 with upstream's text.
pub fn forbidden(user: &UserInfo, a: &Attributes<'_>, reason: &Reason) -> Status {
    let (group, resource) = if a.is_resource { (a.group, a.resource) } else { ("", "") };
    Status::forbidden(group, resource, a.name, forbidden_message(user, a, reason))
}

/// The denial message: upstream's `forbiddenMessage` with HTML characters sanitized, and the reason.
pub fn forbidden_message(user: &UserInfo, a: &Attributes<'_>, reason: &Reason) -> String {
    let user = &user.name;
    let what = if !a.is_resource {
        format!("User {user:?} cannot {} path {:?}", a.verb, a.path)
    } else {
        let scope = match a.namespace {
            "" => "at the cluster scope".to_owned(),
            ns => format!("in the namespace {ns:?}"),
        };
        let resource = a.combined_resource();
        format!("User {user:?} cannot {} resource {resource:?} in API group {:?} {scope}", a.verb, a.group)
    };
    let what = what.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    match reason.to_string() {
        reason if reason.is_empty() => what,
        reason => format!("{what}: {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_texts() {
        let pods = Attributes { is_resource: true, verb: "list", resource: "pods", ..Attributes::default() };
        let table = [
            (
                Attributes { namespace: "y", ..pods },
                Reason::None,
                r#"User "x" cannot list resource "pods" in API group "" in the namespace "y""#,
            ),
            (
                pods,
                Reason::None,
                r#"User "x" cannot list resource "pods" in API group "" at the cluster scope"#,
            ),
            (
                Attributes {
                    subresource: "scale",
                    resource: "deployments",
                    group: "apps",
                    verb: "get",
                    ..pods
                },
                Reason::Text("RBAC: no".into()),
                r#"User "x" cannot get resource "deployments/scale" in API group "apps" at the cluster scope: RBAC: no"#,
            ),
            (
                Attributes { verb: "get", path: "/metrics<", ..Attributes::default() },
                Reason::None,
                r#"User "x" cannot get path "/metrics&lt;""#,
            ),
        ];
        for (attributes, reason, expect) in table {
            assert_eq!(forbidden_message(&UserInfo::new("x", &[]), &attributes, &reason), expect);
        }
    }
}
