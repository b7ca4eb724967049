//! The result of a diagnosis. Its JSON form is that of `corten why -o json`, and its `Display` form the text.

use std::fmt;

use go_compat::shell_quote;
use serde::Serialize;
use tree::Value;

use crate::fields::Fields;
use crate::resource::{Resource, group};
use crate::snapshot::LogSource;
use crate::text::{kubectl, printable, shell};

/// The most characters in a message, and in a line of a log.
const MAX_MESSAGE: usize = 600;
const MAX_LOG_LINE: usize = 300;

/// For how long a state that may pass by itself is left out of an overview, and for how long it is only a warning.
pub(crate) const TRANSIENT_SECONDS: i64 = 10;
pub(crate) const SETTLE_SECONDS: i64 = 60;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Errors first.
    pub problems: Vec<Problem>,
    /// What could not be read or decided. There may be problems there.
    pub unknown: Vec<String>,
    /// Whether the scope's namespaces are all missing or unreadable, so that the report says nothing about health.
    #[serde(skip)]
    pub has_checked_nothing: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    /// The first object of the chain.
    pub object: ObjectRef,
    pub severity: Severity,
    pub cause: Cause,
    /// One sentence. It names no pod, so that the equal problems of a workload's pods can be grouped by it.
    pub summary: String,
    /// From the object asked about, or the top workload, to the cause.
    pub chain: Vec<Link>,
    pub details: Vec<String>,
    /// The last lines of the container's log.
    pub logs: Vec<String>,
    pub fix: Fix,
    /// Whether it is young enough to pass by itself. An overview leaves it out.
    #[serde(skip)]
    pub(crate) is_transient: bool,
    #[serde(skip)]
    pub(crate) follow_up: Option<FollowUp>,
}

/// Costly work, which is done once for a group of equal problems, and only for the first problems.
#[derive(Clone, Debug)]
pub(crate) enum FollowUp {
    Log(LogSource),
    /// The scheduler's advice for this pod.
    Advice(Value),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Error,
    Warning,
}

/// Scripts match on these names, which docs/why.md lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Cause {
    Unschedulable,
    SchedulingGated,
    ImageName,
    ImageCredentials,
    ImageRegistry,
    ImageMirror,
    ImagePullPolicy,
    ImagePull,
    CrashLoop,
    ContainerFailed,
    OutOfMemory,
    MemoryNearLimit,
    ProbeFailing,
    MissingConfigMap,
    MissingSecret,
    MissingKey,
    MissingClaim,
    UnboundClaim,
    VolumeMount,
    VolumeStranded,
    VolumeFull,
    VolumeFillingUp,
    VolumeOverSize,
    CannotStart,
    PodFailed,
    NotReady,
    RolloutStuck,
    JobFailed,
    HelmChartFailed,
    QuotaExceeded,
    AdmissionRefused,
    SelectorMismatch,
    PortMismatch,
    MissingService,
    NoEndpoints,
    NoAddress,
    IngressError,
    Finalizer,
    Terminating,
    NodeNotReady,
    NodePressure,
    ServerUnreachable,
    ServerUntrusted,
    NodeRejected,
    SearchDomain,
    Cordoned,
    DrainBlocked,
    NetworkPolicy,
    DnsBlocked,
    BackupFailed,
    BackupPartial,
    BackupOld,
    BackupRetention,
    BackupVerify,
    UndoUnfinished,
    Condition,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectRef {
    pub api_version: String,
    pub kind: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct Link {
    pub object: ObjectRef,
    pub finding: String,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Fix {
    pub text: String,
    /// A command for a POSIX shell. Words in capitals are for the user to fill in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The machine on which root runs the command. Without it, the command is kubectl's, and runs anywhere.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The positions in the command at which kubectl's global flags go.
    #[serde(skip)]
    flag_positions: Vec<usize>,
}

impl ObjectRef {
    pub(crate) fn new(resource: &Resource, namespace: &str, name: &str) -> ObjectRef {
        ObjectRef {
            api_version: resource.api_version.to_string(),
            kind: resource.kind.to_string(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    fn make_printable(&mut self) {
        for text in [&mut self.api_version, &mut self.kind, &mut self.namespace, &mut self.name] {
            *text = printable(text, MAX_MESSAGE);
        }
    }
}

impl From<&Value> for ObjectRef {
    fn from(object: &Value) -> ObjectRef {
        ObjectRef {
            api_version: object.text("apiVersion").to_owned(),
            kind: object.kind().to_owned(),
            namespace: object.namespace().to_owned(),
            name: object.name().to_owned(),
        }
    }
}

/// `KIND/NAME`, as kubectl and `corten why` take it.
impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = group(&self.api_version);
        let is_built_in = !group.contains('.') || matches!(group, "networking.k8s.io" | "storage.k8s.io");
        match self.kind.as_str() {
            "PersistentVolumeClaim" if is_built_in => write!(f, "pvc/{}", self.name),
            "PersistentVolume" if is_built_in => write!(f, "pv/{}", self.name),
            "PodDisruptionBudget" if is_built_in => write!(f, "pdb/{}", self.name),
            kind if is_built_in => write!(f, "{}/{}", kind.to_lowercase(), self.name),
            kind => write!(f, "{}.{group}/{}", kind.to_lowercase(), self.name),
        }
    }
}

impl Problem {
    /// An error.
    pub(crate) fn new(
        cause: Cause,
        object: impl Into<ObjectRef>,
        finding: impl Into<String>,
        summary: impl Into<String>,
    ) -> Problem {
        let object = object.into();
        Problem {
            chain: vec![Link { object: object.clone(), finding: finding.into() }],
            object,
            severity: Severity::Error,
            cause,
            summary: summary.into(),
            details: Vec::new(),
            logs: Vec::new(),
            fix: Fix::default(),
            is_transient: false,
            follow_up: None,
        }
    }

    pub(crate) fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// Whether it is about the future, and so explains nothing that is wrong now.
    pub(crate) fn is_forecast(&self) -> bool {
        matches!(self.cause, Cause::MemoryNearLimit | Cause::VolumeFillingUp)
    }

    pub(crate) fn warning(self) -> Problem {
        Problem { severity: Severity::Warning, ..self }
    }

    pub(crate) fn transient_if(self, is_transient: bool) -> Problem {
        if is_transient { Problem { is_transient, ..self.warning() } } else { self }
    }

    /// For a state that healthy objects pass through. `age` is the seconds that it has lasted.
    pub(crate) fn settling(self, age: i64) -> Problem {
        if age < SETTLE_SECONDS { self.warning().transient_if(age < TRANSIENT_SECONDS) } else { self }
    }

    /// Puts an object at the start of the chain.
    pub(crate) fn via(mut self, object: impl Into<ObjectRef>, finding: impl Into<String>) -> Problem {
        self.object = object.into();
        self.chain.insert(0, Link { object: self.object.clone(), finding: finding.into() });
        self
    }

    /// Adds a detail unless it is empty.
    pub(crate) fn detail(mut self, text: impl Into<String>) -> Problem {
        self.details.extend(Some(text.into()).filter(|text| !text.is_empty()));
        self
    }

    pub(crate) fn fix(self, text: impl Into<String>) -> Problem {
        Problem { fix: Fix { text: text.into(), ..Fix::default() }, ..self }
    }

    /// Sets the fix's command; see [`kubectl`].
    pub(crate) fn command(mut self, namespace: &str, template: &str, arguments: &[&str]) -> Problem {
        self.fix.command = kubectl(namespace, template, arguments);
        self.fix.flag_positions = vec!["kubectl".len()];
        self
    }

    /// Pipes the output of the fix's command into `kubectl ARGUMENTS`.
    pub(crate) fn piped_into(mut self, arguments: &str) -> Problem {
        if let Some(command) = &mut self.fix.command {
            command.push_str(" | kubectl");
            self.fix.flag_positions.push(command.len());
            command.extend([" ", arguments]);
        }
        self
    }

    /// Sets the fix's command to one for a machine; see [`shell`].
    pub(crate) fn host_command(mut self, machine: &str, template: &str, arguments: &[&str]) -> Problem {
        self.fix.command = shell(template, arguments);
        self.fix.machine = self.fix.command.as_ref().map(|_| machine.to_owned());
        self
    }

    /// Sets the fix's command to `kubectl VERB KIND/NAME`.
    pub(crate) fn command_on(self, verb: &str, object: impl Into<ObjectRef>) -> Problem {
        let object = object.into();
        self.command(&object.namespace, &format!("{verb} {{}}"), &[&object.to_string()])
    }
}

impl Report {
    pub fn has_errors(&self) -> bool {
        self.problems.iter().any(Problem::is_error)
    }

    /// Adds flags such as `--context=prod` to the commands, so that they reach the cluster that was diagnosed.
    pub fn add_kubectl_flags(&mut self, flags: &[String]) {
        let flags: String = flags.iter().map(|flag| format!(" {}", shell_quote(flag))).collect();
        for fix in self.problems.iter_mut().map(|problem| &mut problem.fix) {
            let Some(command) = &mut fix.command else { continue };
            fix.flag_positions.iter().rev().for_each(|position| command.insert_str(*position, &flags));
        }
    }

    pub(crate) fn make_printable(&mut self) {
        let clean = |text: &mut String| *text = printable(text, MAX_MESSAGE);
        self.unknown.iter_mut().for_each(clean);
        for problem in &mut self.problems {
            problem.object.make_printable();
            for link in &mut problem.chain {
                link.object.make_printable();
                clean(&mut link.finding);
            }
            problem.details.iter_mut().chain([&mut problem.summary, &mut problem.fix.text]).for_each(clean);
            problem.fix.machine.iter_mut().for_each(clean);
            problem.logs.iter_mut().for_each(|line| *line = printable(line, MAX_LOG_LINE));
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = |object: &ObjectRef, known: &str| match object.namespace.as_str() {
            namespace if namespace.is_empty() || namespace == known => object.to_string(),
            namespace => format!("{object} in {namespace}"),
        };
        let severity = if self.is_error() { "error" } else { "warning" };
        writeln!(f, "{severity}: {}: {}", place(&self.object, ""), self.summary)?;
        for (index, link) in self.chain.iter().enumerate() {
            let arrow = if index == 0 { "" } else { "→ " };
            writeln!(f, "  {arrow}{}: {}", place(&link.object, &self.object.namespace), link.finding)?;
        }
        self.details.iter().try_for_each(|detail| writeln!(f, "  {detail}"))?;
        self.logs.iter().try_for_each(|line| writeln!(f, "  | {line}"))?;
        writeln!(f, "  fix: {}", self.fix.text)?;
        self.fix.machine.iter().try_for_each(|machine| writeln!(f, "    # on {machine}"))?;
        self.fix.command.iter().try_for_each(|command| writeln!(f, "    {command}"))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut blocks: Vec<String> = self.problems.iter().map(ToString::to_string).collect();
        if !self.unknown.is_empty() {
            blocks.push(self.unknown.iter().map(|line| format!("unknown: {line}\n")).collect());
        }
        f.write_str(&blocks.join("\n"))
    }
}
