//! Describes the containers of a pod or pod template.

use apimachinery::percent;
use apimachinery::quantity::Quantity;
use tree::Value;

use super::description::Description;
use super::values::{find, host_and_port, join, or_none, quantity, sorted_by};
use crate::object::ValueExt as _;

/// The title, and the fields in the pod's spec and status.
const LISTS: [(&str, &str, &str); 3] = [
    ("Init Containers", "initContainers", "initContainerStatuses"),
    ("Containers", "containers", "containerStatuses"),
    ("Ephemeral Containers", "ephemeralContainers", "ephemeralContainerStatuses"),
];

pub fn describe(out: &mut Description, indent: &str, pod: &Value) {
    for (title, field, statuses) in LISTS {
        let containers = pod["spec"][field].items();
        if !containers.is_empty() {
            out.push(format_args!("{indent}{title}:"));
        }
        for container in containers {
            out.line(container, if indent.is_empty() { "  {name}:" } else { "   {name}:" });
            one_container(
                out,
                pod,
                container,
                find(&pod["status"][statuses], "name", container["name"].text()),
            );
        }
    }
}

fn one_container(out: &mut Description, pod: &Value, container: &Value, status: Option<&Value>) {
    if let Some(status) = status {
        out.line(status, "    Container ID:\t{containerID}");
    }
    out.line(container, "    Image:\t{image}");
    if let Some(status) = status {
        out.line(status, "    Image ID:\t{imageID}");
    }
    let ports = container["ports"].items();
    for (title, template) in
        [("Port", "{containerPort|0}/{protocol}"), ("Host Port", "{hostPort|0}/{protocol}")]
    {
        let shown =
            join(ports.iter().map(|port| out.filled(port, template) + &out.filled(port, " ({name?})")), ", ");
        out.push(format_args!("    {title}{}:\t{}", if ports.len() > 1 { "s" } else { "" }, or_none(shown)));
    }
    let seccomp = &container["securityContext"]["seccompProfile"];
    out.lines(seccomp, &["    SeccompProfile:\t{type?}", "      LocalhostProfile:\t{localhostProfile?}"]);
    for (title, field) in [("Command", "command"), ("Args", "args")] {
        let words = container[field].items();
        if !words.is_empty() {
            let lines = words.iter().flat_map(|word| word.text().split('\n'));
            out.push(format_args!("    {title}:\n      {}", join(lines, "\n      ")));
        }
    }
    if let Some(status) = status {
        state(out, "State", &status["state"]);
        if status["lastState"]["terminated"].is_object() {
            state(out, "Last State", &status["lastState"]);
        }
        out.lines(status, &["    Ready:\t{ready:Bool}", "    Restart Count:\t{restartCount|0}"]);
    }
    resources(out, "    ", &container["resources"]);
    for (title, field) in
        [("Liveness", "livenessProbe"), ("Readiness", "readinessProbe"), ("Startup", "startupProbe")]
    {
        if let Some(found) = container.get(field) {
            out.push(format_args!("    {title}:\t{}", probe(out, found)));
        }
    }
    environment(out, pod, container);
    mounts(out, container);
}

fn state(out: &mut Description, title: &str, state: &Value) {
    let (name, details, templates): (_, _, &[&str]) = if let Some(running) = state.get("running") {
        ("Running", running, &["Started:\t{startedAt:time}"])
    } else if let Some(terminated) = state.get("terminated") {
        (
            "Terminated",
            terminated,
            &[
                "Reason:\t{reason?}",
                "Message:\t{message?}",
                "Exit Code:\t{exitCode|0}",
                "Signal:\t{signal?}",
                "Started:\t{startedAt:time}",
                "Finished:\t{finishedAt:time}",
            ],
        )
    } else {
        ("Waiting", &state["waiting"], &["Reason:\t{reason?}"])
    };
    out.push(format_args!("    {title}:\t{name}"));
    for template in templates {
        out.indented("      ", details, template);
    }
}

pub fn resources(out: &mut Description, indent: &str, resources: &Value) {
    for (title, field) in [("Limits", "limits"), ("Requests", "requests")] {
        if resources[field].entries().next().is_some() {
            out.push(format_args!("{indent}{title}:"));
            out.fields(&format!("{indent}  "), &resources[field]);
        }
    }
}

fn probe(out: &Description, probe: &Value) -> String {
    const ACTIONS: [(&str, &str); 3] = [
        ("exec", "exec {command:list}"),
        ("tcpSocket", "tcp-socket {host}:{port}"),
        ("grpc", "grpc <pod>:{port} {service}"),
    ];
    let action = if let Some(get) = probe.get("httpGet") {
        let path = percent::encode_path(get["path"].text());
        let slash = if path.is_empty() || path.starts_with('/') { "" } else { "/" };
        let authority = host_and_port(get["host"].text(), &get["port"]);
        format!("http-get {}://{authority}{slash}{path}", get["scheme"].text().to_lowercase())
    } else {
        let known =
            ACTIONS.iter().find_map(|(field, template)| Some(out.filled(probe.get(*field)?, template)));
        known.unwrap_or_else(|| "unknown".to_owned())
    };
    action
        + &out.filled(
            probe,
            " delay={initialDelaySeconds|0}s timeout={timeoutSeconds|0}s period={periodSeconds|0}s",
        )
        + &out.filled(probe, " successThreshold={successThreshold|0} failureThreshold={failureThreshold|0}")
}

fn environment(out: &mut Description, pod: &Value, container: &Value) {
    let sources = container["envFrom"].items();
    if !sources.is_empty() {
        out.push("    Environment Variables from:");
    }
    for source in sources {
        let (kind, reference) =
            source.get("configMapRef").map_or(("Secret", &source["secretRef"]), |r| ("ConfigMap", r));
        let prefix = out.filled(source, " with prefix '{prefix?}'");
        let optional = reference["optional"].is_true();
        out.push(format_args!("      {}\t{kind}{prefix}\tOptional: {optional}", reference["name"].text()));
    }
    let variables = container["env"].items();
    out.push(if variables.is_empty() { "    Environment:\t<none>" } else { "    Environment:" });
    for variable in variables {
        if let Some(value) = variable_value(out, pod, container, variable) {
            out.push(format_args!("      {}:\t{value}", variable["name"].text()));
        }
    }
}

/// `None` for a source that upstream does not show, such as `fileKeyRef`.
fn variable_value(out: &Description, pod: &Value, container: &Value, variable: &Value) -> Option<String> {
    let Some(source) = variable.get("valueFrom") else {
        return Some(variable["value"].text().replace('\n', "\n      \t"));
    };
    if let Some(reference) = source.get("fieldRef") {
        // Upstream resolves only these two.
        let value = match reference["fieldPath"].text() {
            "metadata.name" => pod.name(),
            "metadata.namespace" => pod.namespace(),
            _ => "",
        };
        Some(format!("{value} {}", out.filled(reference, "({apiVersion}:{fieldPath})")))
    } else if let Some(reference) = source.get("resourceFieldRef") {
        Some(format!("{} ({})", resource_value(container, reference), reference["resource"].text()))
    } else if let Some(reference) = source.get("secretKeyRef") {
        Some(out.filled(reference, "<set to the key '{key}' in secret '{name}'>\tOptional: {optional|false}"))
    } else {
        let reference = source.get("configMapKeyRef")?;
        Some(
            out.filled(
                reference,
                "<set to the key '{key}' of config map '{name}'>\tOptional: {optional|false}",
            ),
        )
    }
}

/// A request or limit of `container` in units of the divisor, rounded up.
fn resource_value(container: &Value, reference: &Value) -> String {
    let (list, name) = reference["resource"].text().split_once('.').unwrap_or_default();
    let amount = quantity(&container["resources"][list][name]);
    if amount.is_zero() && list == "limits" && matches!(name, "cpu" | "memory") {
        return "node allocatable".to_owned();
    }
    let divisor = Some(quantity(&reference["divisor"])).filter(|divisor| !divisor.is_zero());
    let divisor = divisor.unwrap_or_else(|| Quantity::from_milli(1000));
    let units = if name == "cpu" { Quantity::milli_value } else { Quantity::value };
    ((units(&amount) as f64 / units(&divisor) as f64).ceil() as i64).to_string()
}

fn mounts(out: &mut Description, container: &Value) {
    let mounts = sorted_by(&container["volumeMounts"], "mountPath");
    // Upstream repeats this after `Devices:`, even though devices follow.
    let none = if mounts.is_empty() { "\t<none>" } else { "" };
    out.push(format_args!("    Mounts:{none}"));
    for mount in mounts {
        let mode = if mount["readOnly"].is_true() { "ro" } else { "rw" };
        let sub_path = out.filled(mount, ",path={subPath:quoted?}");
        out.push(format_args!("      {} ({mode}{sub_path})", out.filled(mount, "{mountPath} from {name}")));
    }
    let devices = sorted_by(&container["volumeDevices"], "devicePath");
    if !devices.is_empty() {
        out.push(format_args!("    Devices:{none}"));
    }
    for device in devices {
        out.line(device, "      {devicePath} from {name}");
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn resource_references_are_rounded_up() {
        let container = json!({"resources": {"requests": {"cpu": "250m", "memory": "1500Ki"}}});
        for (resource, divisor, expected) in [
            ("requests.cpu", "0", "1"),
            ("requests.cpu", "1m", "250"),
            ("requests.memory", "1Mi", "2"),
            ("limits.memory", "0", "node allocatable"),
            ("limits.ephemeral-storage", "0", "0"),
        ] {
            assert_eq!(
                resource_value(&container, &json!({"resource": resource, "divisor": divisor})),
                expected
            );
        }
    }
}
