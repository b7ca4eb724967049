//! Tests that both implementations can use each other's data in etcd. The API servers take turns over one
//! etcd, and snapshots are restored. Each time all objects are read and compared field by field, then
//! modified, and new ones are created.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;

use super::objects::{self, HOME};
use super::script::{beginning, items, jobs, retry, settled, timed};
use super::side::{Implementation, Side};
use super::{Options, snapshots};

/// Every object, by kind, namespace and name.
pub type Objects = BTreeMap<String, Value>;

pub fn run(options: &Options) -> Result<()> {
    let mut side = Side::start(Implementation::Upstream, options)?;
    let mut report = Report::default();
    let done = trip(&mut side, &mut report);
    side.stop();
    let path = options.out.join("report.md");
    std::fs::write(&path, &report.text).with_context(|| format!("writing {}", path.display()))?;
    println!("{}\nwritten: {}", report.text, path.display());
    done?;
    ensure!(report.faults == 0, "{} differences", report.faults);
    Ok(())
}

fn trip(side: &mut Side, report: &mut Report) -> Result<()> {
    beginning(side)?;
    jobs(side, 0)?;
    make(side, "first")?;
    settled(side)?;
    // Stop all other writers.
    for name in ["kube-scheduler", "kube-controller-manager", "nodes", "gate"] {
        side.end(name, "TERM")?;
    }
    let mut before = everything(side)?;
    let mut forms = Vec::new();
    for (make, name) in [
        (Implementation::Corten, "second"),
        (Implementation::Upstream, "third"),
        (Implementation::Corten, "fourth"),
    ] {
        timed(side, "the other API server over the same data", |side| side.serve_with(make))?;
        let after = everything(side)?;
        report.compare(&format!("Read by {} after the other", make.name()), &before, &after)?;
        change(side, name)?;
        self::make(side, name)?;
        // Record them now, because the other server will rewrite these objects.
        forms.push(stored(side, name)?);
        before = everything(side)?;
    }
    let [corten, upstream, ..] = &forms[..] else { bail!("too few rounds") };
    report.storage(&[upstream.clone(), corten.clone()])?;
    snapshots::run(side, report)
}

/// Creates an object with this name of every kind that can be stored.
fn make(side: &mut Side, name: &str) -> Result<()> {
    let mut all = objects::every(name)?;
    all.push(objects::definition(&format!("{name}s")));
    let mut request = side.certificate_request()?;
    request["metadata"]["name"] = name.into();
    all.push(request);
    // A server that has just started does not know all schemas yet.
    retry(side, |side| side.apply_as("maker", &all))
        .with_context(|| format!("creating the objects named {name}"))?;
    let kind = format!("{}{}", name[..1].to_uppercase(), &name[1..]);
    retry(side, |side| side.apply(&[objects::custom(&kind, name, name)]))
}

/// Changes every object, and deletes some.
fn change(side: &Side, name: &str) -> Result<()> {
    let kinds = kinds(side, "list,create,patch")?.join(",");
    let all = ["label", &kinds, "--all", "--all-namespaces", "--overwrite", &format!("changed-by={name}")];
    side.kubectl(&all).context("changing every object")?;
    // One object is deleted, and another waits for its finalizer.
    side.kubectl(&["delete", "service", "web", "-n", HOME, "--ignore-not-found", "--wait=false"])?;
    side.kubectl(&["delete", "configmap", "first", "-n", "first", "--wait=false"]).map(drop)
}

fn kinds(side: &Side, verbs: &str) -> Result<Vec<String>> {
    let kinds =
        side.kubectl(&["api-resources", "--cached=false", &format!("--verbs={verbs}"), "-o", "name"])?;
    // The same Events are served in two groups.
    Ok(kinds.lines().filter(|kind| *kind != "events.events.k8s.io").map(str::to_owned).collect())
}

pub fn everything(side: &Side) -> Result<Objects> {
    let kinds = kinds(side, "list,create")?;
    let all = side.get(&[&kinds.join(","), "--all-namespaces", "--show-managed-fields"])?;
    let name = |item: &Value| {
        let part = |name: &str| item["metadata"][name].as_str().unwrap_or_default().to_owned();
        format!("{} {}/{}", item["kind"].as_str().unwrap_or_default(), part("namespace"), part("name"))
    };
    Ok(items(&all).iter().map(|item| (name(item), item.clone())).collect())
}

/// The etcd keys of all objects with this name, and the kinds and encodings of their values, with the name
/// masked.
fn stored(side: &Side, name: &str) -> Result<BTreeMap<String, String>> {
    let all = side.etcdctl(&["get", "/registry/", "--prefix", "-w", "json"])?;
    let all: Value = serde_json::from_str(&all).context("reading what etcdctl printed")?;
    let bytes = |value: &Value| BASE64.decode(value.as_str().unwrap_or_default()).context("reading Base64");
    let kvs = all["kvs"].as_array().context("etcd is empty")?;
    let capital = format!("{}{}", name[..1].to_uppercase(), &name[1..]);
    let plain = |text: &str| text.replace(name, "NAME").replace(&capital, "NAME");
    let mut found = BTreeMap::new();
    for kv in kvs {
        let key = String::from_utf8(bytes(&kv["key"])?)?;
        if key.contains(name) {
            found.insert(plain(&key), plain(&form(&bytes(&kv["value"])?)));
        }
    }
    Ok(found)
}

/// A value's encoding, and its declared type.
fn form(value: &[u8]) -> String {
    match value {
        // A protobuf message, whose first field has version and kind.
        [b'k', b'8', b's', 0, 0x0a, length, rest @ ..] => {
            let head = rest.get(..usize::from(*length)).unwrap_or_default();
            format!("protobuf {}", String::from_utf8_lossy(head).escape_debug())
        }
        _ => match serde_json::from_slice::<Value>(value) {
            Ok(object) => format!("JSON {} {}", object["apiVersion"], object["kind"]),
            Err(_) => "something else".to_owned(),
        },
    }
}

/// The comparison report, in Markdown.
#[derive(Default)]
pub struct Report {
    text: String,
    faults: usize,
}

/// Whether the API server maintains this object itself, whatever is stored.
fn is_servers_own(name: &str) -> bool {
    ["Lease kube-system/apiserver-", "Endpoints default/kubernetes", "EndpointSlice default/kubernetes"]
        .iter()
        .any(|own| name.starts_with(own))
}

impl Report {
    pub fn say(&mut self, line: &str) -> Result<()> {
        println!("{line}");
        writeln!(self.text, "{line}").context("writing the report")
    }

    pub fn compare(&mut self, title: &str, before: &Objects, after: &Objects) -> Result<()> {
        let (mut new, mut all) = (Vec::new(), Vec::new());
        let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        for name in names.into_iter().filter(|name| !is_servers_own(name)) {
            let Some(before) = before.get(name) else {
                new.push(name.as_str());
                continue;
            };
            let after = after.get(name).unwrap_or(&Value::Null);
            differences(String::new(), before, after, &mut |path, before, after| {
                let show = |value: &Value| value.to_string().chars().take(200).collect::<String>();
                all.push(format!("- {name} `{path}`: {} → {}", show(before), show(after)));
            });
        }
        self.faults += all.len();
        self.say(&format!("\n## {title}\n{} objects, {} differences", after.len(), all.len()))?;
        all.iter().try_for_each(|line| self.say(line))?;
        self.say(&format!("created by the server at startup: {}", new.join(", ")))
    }

    /// Checks that both implementations use the same keys and encodings, except for two kinds.
    fn storage(&mut self, [upstream, corten]: &[BTreeMap<String, String>; 2]) -> Result<()> {
        let keys: BTreeSet<&String> = upstream.keys().chain(corten.keys()).collect();
        // Upstream stores CRDs as JSON in a version that it no longer serves, and can read ours.
        let known =
            |key: &str| key.starts_with("/registry/apiextensions") || key.starts_with("/registry/apireg");
        // Event names contain timestamps.
        let passing = |key: &str| key.starts_with("/registry/events/");
        let odd = keys.into_iter().filter(|key| !known(key) && !passing(key));
        let odd: Vec<_> = odd.filter(|key| upstream.get(*key) != corten.get(*key)).collect();
        self.faults += odd.len();
        self.say(&format!("\n## In etcd\n{} keys of each, {} differences", upstream.len(), odd.len()))?;
        odd.iter().try_for_each(|key| {
            self.say(&format!("- {key}: upstream {:?}, Corten {:?}", upstream.get(*key), corten.get(*key)))
        })
    }
}

/// Calls `each` with the path and both values where two trees differ.
fn differences(path: String, before: &Value, after: &Value, each: &mut impl FnMut(&str, &Value, &Value)) {
    match (before, after) {
        (Value::Object(a), Value::Object(b)) => {
            let names: BTreeSet<&String> = a.keys().chain(b.keys()).collect();
            for name in names {
                let (a, b) = (a.get(name).unwrap_or(&Value::Null), b.get(name).unwrap_or(&Value::Null));
                differences(format!("{path}.{name}"), a, b, each);
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (index, (a, b)) in a.iter().zip(b).enumerate() {
                differences(format!("{path}[{index}]"), a, b, each);
            }
        }
        _ if before != after => each(&path, before, after),
        _ => {}
    }
}

/// Checks that a forbidden operation fails with the expected message.
pub fn refused<T: std::fmt::Debug>(what: &str, outcome: Result<T>, with: &str) -> Result<()> {
    match outcome {
        Ok(done) => bail!("{what} was accepted: {done:?}"),
        Err(error) if format!("{error:#}").contains(with) => Ok(()),
        Err(error) => Err(error.context(format!("{what} failed with an unexpected error"))),
    }
}
