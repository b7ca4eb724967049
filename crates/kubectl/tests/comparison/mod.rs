//! Runs the command lines of `tests/cases/*.cases` through upstream's kubectl and ours, against one cluster, and
//! reports where they differ. Used by Corten's end-to-end tests and by the `compare` example.
//!
//! A line is a bash command in which `kubectl` is the program under test. Indented lines continue it, without
//! their first two spaces. Each side has its own directory (also `$HOME`), its own copy of the kubeconfig, and
//! its own namespace `$NS`, which is the context's default. Put `$NS` in the names of cluster-scoped objects.
//! `$UPSTREAM` is upstream's kubectl, and `$IMAGE` a busybox.
//!
//! | start of the line | meaning |
//! | --- | --- |
//! | none | Each side runs it. Standard output, standard error and exit code must be equal. |
//! | `= ` | Both programs run on upstream's side, so on the same objects. |
//! | `~ ` | Standard error may differ. `=~ ` combines this with `=`. |
//! | `! ` | Setup: both sides run it with upstream's kubectl, and it must succeed. |
//! | `? ` | Compares the objects of these types in the namespace. Every file ends with this for the common types. |
//! | `1.37 ` | Precedes one of the above. The line is left out if upstream's kubectl is older than this version. |
//!
//! Times, ages, UIDs, resource versions and cluster IPs are masked.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use regex::Regex;
use tree::Value;

const COMMON_TYPES: &str = "pods,services,configmaps,secrets,serviceaccounts,replicationcontrollers,resourcequotas,\
    persistentvolumeclaims,deployments,replicasets,statefulsets,daemonsets,jobs,cronjobs,ingresses,roles,\
    rolebindings,poddisruptionbudgets,horizontalpodautoscalers";

static MASKS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    [
        (r"\bcmp[ab]-", "cmp?-"),
        // These depend on how upstream's was built: the code of the proxy's redirects, and a source file's path.
        (r"(?m)^30[17] http", "30x http"),
        (r"k8s\.io/kubectl/(pkg/scheme/)", "$1"),
        // How kubectl v1.36 describes a probe.
        (r"#(success|failure)=", "${1}Threshold="),
        (r"(?m)^([IWE])\d{4} \d\d:\d\d:\d\d\.\d+ +\d+ \S+\]", "$1 LOG]"),
        (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)", "TIME"),
        (r"\w{3}, \d\d \w{3} \d{4} \d\d:\d\d:\d\d [+-]\d{4}", "TIME"),
        (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
        (r#"(resourceVersion\\?"?: ?\\?"?|Resource Version: +)\d+"#, "${1}RV"),
        (r"\b10\.(96|24\d)\.\d+\.\d+ *", "IP "),
        (r"(?m)(^|[ (])\d+(s|m|m\d+s)\b *", "${1}AGE "),
    ]
    .into_iter()
    .map(|(pattern, mask)| (Regex::new(pattern).unwrap(), mask))
    .collect()
});

pub struct Comparison {
    pub upstream: PathBuf,
    pub ours: PathBuf,
    pub kubeconfig: PathBuf,
}

#[derive(Default)]
pub struct Report {
    /// The number of command lines that were compared.
    pub compared: usize,
    /// The number of lines that need a newer kubectl of upstream.
    pub left_out: usize,
    pub differences: Vec<String>,
}

struct Side {
    directory: PathBuf,
    namespace: String,
}

struct Outcome {
    code: Option<i32>,
    out: String,
    err: String,
}

pub fn case_files(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "cases"));
    files.sort();
    files
}

/// The commands of a file, with their line numbers.
fn commands(text: &str) -> Vec<(usize, String)> {
    let mut commands: Vec<(usize, String)> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        match (line.strip_prefix("  "), commands.last_mut()) {
            (Some(continued), Some((_, command))) => *command = format!("{command}\n{continued}"),
            _ if line.is_empty() || line.starts_with('#') => {}
            _ => commands.push((number, line.to_owned())),
        }
    }
    commands
}

impl Comparison {
    fn upstream_minor(&self) -> u32 {
        let output = Command::new(&self.upstream).args(["version", "--client"]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        text.split('.').nth(1).and_then(|minor| minor.parse().ok()).unwrap_or_else(|| panic!("{text}"))
    }

    pub fn run_file(&self, file: &Path, report: &mut Report) {
        let root = tempfile::Builder::new().prefix("").rand_bytes(5).tempdir().unwrap();
        let unique = root.path().file_name().unwrap().to_string_lossy().to_lowercase();
        let [upstream, ours] = [("upstream", &self.upstream), ("ours", &self.ours)].map(|(name, program)| {
            let directory = root.path().join(name);
            std::fs::create_dir(&directory).unwrap();
            std::os::unix::fs::symlink(program.canonicalize().unwrap(), directory.join("kubectl")).unwrap();
            directory
        });
        let sides = ["cmpa", "cmpb"].map(|prefix| {
            let namespace = format!("{prefix}-{unique}");
            let side = Side { directory: root.path().join(&namespace), namespace };
            std::fs::create_dir(&side.directory).unwrap();
            std::fs::copy(&self.kubeconfig, side.directory.join(".kubeconfig")).unwrap();
            side
        });
        let set_up = |command: &str| {
            for side in &sides {
                let outcome = self.run(&upstream, side, command);
                assert_eq!(outcome.code, Some(0), "{}: {command}\n{}", file.display(), outcome.err);
            }
        };
        set_up(
            "kubectl create namespace $NS && kubectl config set-context --current --namespace $NS &&
             { kubectl create serviceaccount default || kubectl get serviceaccount default; }",
        );
        let mut commands = commands(&std::fs::read_to_string(file).unwrap());
        commands.push((0, format!("? {COMMON_TYPES}")));
        let mut sides_are_alike = true;
        let upstream_minor = self.upstream_minor();
        for (number, line) in &commands {
            let marked = line.strip_prefix("1.").and_then(|rest| rest.split_once(' '));
            let (minor, line) = marked.map_or((0, &**line), |(minor, line)| (minor.parse().unwrap(), line));
            if minor > upstream_minor {
                report.left_out += 1;
                continue;
            }
            let (mode, command) = (line.split_once(' '))
                .filter(|(mode, _)| ["=", "~", "=~", "!", "?"].contains(mode))
                .unwrap_or(("", line));
            let [mut expected, mut actual] = match mode {
                "!" => {
                    set_up(command);
                    continue;
                }
                "?" if !sides_are_alike => continue,
                "?" => sides.each_ref().map(|side| self.objects(&upstream, side, command)),
                _ => {
                    report.compared += 1;
                    let our_side = &sides[usize::from(!mode.contains('='))];
                    [self.run(&upstream, &sides[0], command), self.run(&ours, our_side, command)]
                }
            };
            if mode.contains('~') {
                (expected.err, actual.err) = Default::default();
            }
            if let Some(difference) = difference(&expected, &actual) {
                sides_are_alike &= expected.code == actual.code;
                let (name, first_line) =
                    (file.file_name().unwrap().display(), line.lines().next().unwrap_or_default());
                report.differences.push(format!("{name}:{number}: {first_line}\n{difference}"));
            }
        }
        set_up("kubectl delete namespace $NS --wait=false");
    }

    fn run(&self, program_directory: &Path, side: &Side, command: &str) -> Outcome {
        let path = std::env::var("PATH").unwrap_or_default();
        let output = Command::new("timeout")
            .args(["-k", "5", "90", "bash", "-c", command])
            .current_dir(&side.directory)
            .env_clear()
            .env("PATH", format!("{}:{path}", program_directory.display()))
            .env("HOME", &side.directory)
            .env("KUBECONFIG", side.directory.join(".kubeconfig"))
            .env("NS", &side.namespace)
            .env("UPSTREAM", &self.upstream)
            .env("IMAGE", "e2e.local/busybox:1")
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let text = |bytes: &[u8]| {
            let text = String::from_utf8_lossy(bytes).replace(&*program_directory.to_string_lossy(), "BIN");
            MASKS.iter().fold(text, |text, (pattern, mask)| pattern.replace_all(&text, *mask).into_owned())
        };
        Outcome { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// The objects that no controller owns, without the parts that the cluster fills in.
    fn objects(&self, upstream: &Path, side: &Side, types: &str) -> Outcome {
        let mut outcome =
            self.run(upstream, side, &format!("kubectl get {types} -o json --show-managed-fields"));
        let list: Value =
            outcome.out.parse().unwrap_or_else(|error| panic!("{types}: {error}\n{}", outcome.err));
        outcome.out.clear();
        for mut object in list["items"].as_array().unwrap().iter().cloned() {
            let metadata = &object["metadata"];
            if metadata["ownerReferences"][0]["controller"] == true
                || metadata["deletionTimestamp"].is_string()
                || metadata["name"] == "kube-root-ca.crt"
                || (object["kind"] == "ServiceAccount" && metadata["name"] == "default")
            {
                continue;
            }
            let managers = metadata["managedFields"].as_array().into_iter().flatten();
            let mut managers: Vec<String> = managers
                .filter(|entry| {
                    entry["manager"].as_str().is_some_and(|manager| manager.starts_with("kubectl-"))
                })
                .map(|entry| format!("{} {}", entry["manager"], entry["operation"]))
                .collect();
            managers.sort();
            object["metadata"]["managedFields"] = managers.into();
            remove_generated(&mut object);
            let _ = writeln!(outcome.out, "{}", serde_json::to_string_pretty(&object).unwrap());
        }
        outcome
    }
}

fn remove_generated(value: &mut Value) {
    const FIELDS: [&str; 6] = [
        "status",
        "generation",
        "nodePort",
        "healthCheckNodePort",
        "nodeName",
        "deployment.kubernetes.io/revision",
    ];
    match value {
        Value::Object(fields) => fields.retain(|name, field| {
            remove_generated(field);
            !FIELDS.contains(&name.as_str())
                && field.as_object().is_none_or(|inner| name != "annotations" || !inner.is_empty())
        }),
        Value::Array(items) => items.iter_mut().for_each(remove_generated),
        Value::String(text) if text.starts_with("kube-api-access-") => *value = "kube-api-access".into(),
        _ => {}
    }
}

fn difference(expected: &Outcome, actual: &Outcome) -> Option<String> {
    let mut text = String::new();
    if expected.code != actual.code {
        let _ = writeln!(text, "  exit code: upstream {:?}, ours {:?}", expected.code, actual.code);
    }
    for (stream, expected, actual) in
        [("stdout", &expected.out, &actual.out), ("stderr", &expected.err, &actual.err)]
    {
        if expected != actual {
            let same = expected.split('\n').zip(actual.split('\n')).take_while(|(a, b)| a == b).count();
            for (side, output) in [("upstream", expected), ("ours    ", actual)] {
                for (number, line) in output.split('\n').enumerate().skip(same).take(4) {
                    let _ = writeln!(text, "  {stream} {side} {:>3}: {line:.300}|", number + 1);
                }
            }
        }
    }
    (!text.is_empty()).then_some(text)
}
