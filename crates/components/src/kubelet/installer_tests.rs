//! Tests of whole configurations: a file together with its flags.

use clap::{CommandFactory as _, Parser};

use super::*;
use crate::flags::go_compat::without_empty_flags;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    flags: Flags,
}

/// The resulting settings as text, or the error.
fn outcome(text: &str, line: &str) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let line = format!("{line} --config={}", file.path().display());
    let words = without_empty_flags(&Line::command(), line.split_whitespace());
    let flags = Line::try_parse_from(words).map_err(|error| error.to_string())?.flags;
    let log = flags.common.over_file(Some(file.path()));
    configure(flags).map(|settings| format!("{log:?} {settings:?}")).map_err(|error| format!("{error:#}"))
}

/// Each sample has the installer's command line in its comments.
#[test]
fn the_defaults_of_installers_are_accepted() {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/installers");
    for (installer, expect) in [
        ("kubeadm", "rotate_certificates: true"),
        ("kubespray", "max_parallel_image_pulls: Some(1)"),
        ("kind", r#"cgroup_root: "/kubelet""#),
        ("minikube", "runtime_request_timeout: 900s"),
        ("k0s", "server_tls_bootstrap: true"),
        ("talos", r#"kubelet_cgroups: "/podruntime/kubelet", system_cgroups: "/system""#),
    ] {
        let text = read(&samples.join(format!("kubelet-{installer}.yaml"))).unwrap();
        let line: String = text.lines().filter_map(|line| line.strip_prefix('#')).collect();
        let found = outcome(&text, &line).unwrap_or_else(|error| panic!("{installer}: {error}"));
        assert!(found.contains(expect), "{installer}: {found}");
    }
}

#[test]
fn fields_and_their_flags() {
    for (body, line, expect) in [
        ("logging: {format: json, verbosity: 4}", "", Ok("v: Some(4), logging_format: Some(Json)")),
        (
            "logging: {format: json, verbosity: 4}",
            "-v=0 --logging-format=text",
            Ok("(0), logging_format: Some(Text)"),
        ),
        ("logging: {format: xml}", "", Err("give text or json")),
        ("logging: {verbosity: -1}", "", Err("-1")),
        ("logging: {options: {json: {splitStream: true}}}", "", Err("logging.options is not supported")),
        ("staticPodURL: 'http://u:secret@a/b'", "", Ok("static_pod_url: Some(http://a/b)")),
        ("staticPodURL: 'http://a/b'", "--manifest-url=https://c", Ok("static_pod_url: Some(https://c/)")),
        ("staticPodURL: 'ftp://u:secret@a'", "", Err("staticPodURL: give a URL")),
        ("staticPodURLHeader: {A: [secret, b]}", "", Ok(r#"{"a": Sensitive, "a": Sensitive}"#)),
        ("staticPodURLHeader: {A: [b]}", "--manifest-url-header=c:secret", Ok(r#"{"c": Sensitive}"#)),
        ("staticPodURLHeader: {A: secret}", "", Err("give a list of strings")),
        ("staticPodURLHeader: {A: [\"secret\\nb\"]}", "", Err("a has an invalid value")),
        ("", "--manifest-url-header=secret", Err("give NAME:VALUE")),
        ("httpCheckFrequency: 3s", "", Ok("http_check_frequency: 3s")),
        ("", "--rotate-server-certificates", Ok("server_tls_bootstrap: true")),
        ("kubeletCgroups: /a", "--kubelet-cgroups=/b", Ok(r#"kubelet_cgroups: "/b""#)),
        ("kubeletCgroups: /../a", "", Err("without . and ..")),
        ("systemCgroups: /", "", Err("cannot be the root")),
        (
            "maxParallelImagePulls: 3",
            "",
            Ok("serialize_image_pulls: false, max_parallel_image_pulls: Some(3)"),
        ),
        ("maxParallelImagePulls: 3", "--serialize-image-pulls", Err("only if serializeImagePulls is false")),
        ("maxParallelImagePulls: 0", "", Err("1 or more")),
        ("cpuManagerPolicy: static\nreservedSystemCPUs: 0-1,4", "", Ok("reserved: {0, 1, 4}")),
        ("cpuManagerPolicy: static", "--kube-reserved=cpu=1m", Ok("is_static: true")),
        ("cpuManagerPolicy: static", "--cpu-manager-policy=none", Ok("is_static: false")),
        ("cpuManagerPolicy: static", "", Err("needs a CPU for the shared pool")),
        ("cpuManagerPolicy: Static", "", Err("give none or static")),
        ("reservedSystemCPUs: '0'", "--reserved-cpus=1", Ok("reserved: {1}")),
        ("reservedSystemCPUs: 1-0", "", Err("not a list of CPUs")),
        ("cpuManagerReconcilePeriod: 5s", "", Ok("reconcile_period: 5s")),
        ("cpuManagerPolicyOptions: {full-pcpus-only: 'true'}", "", Err("need cpuManagerPolicy static")),
        (
            "cpuManagerPolicyOptions: {full-pcpus-only: 'true', align-by-socket: 'false'}",
            "--cpu-manager-policy=static --reserved-cpus=0 --cpu-manager-policy-options=strict-cpu-reservation=true",
            Ok("full_pcpus_only: false, strict_cpu_reservation: true"),
        ),
        ("cpuManagerPolicyOptions: {align-by-socket: 'true'}", "", Err("align-by-socket is not supported")),
        ("", "--cpu-manager-policy-options=full-pcpus-only=yes", Err("give true or false")),
        ("", "--cpu-manager-policy-options=full-pcpus-only", Err("give NAME=VALUE")),
        ("userNamespaces: {idsPerPod: 131072}", "", Ok("ids_per_pod: 131072")),
        ("userNamespaces: {idsPerPod: 1000}", "", Err("multiple of 65536")),
        ("userNamespaces: {idsPerPod: -65536}", "", Err("multiple of 65536")),
        ("", "--image-credential-provider-config=/a", Err("must be set together")),
        ("oomScoreAdj: -5", "--oom-score-adj -7", Ok("oom_score_adj: Some(-7)")),
        ("", "--cloud-provider=external", Ok("external_cloud_provider: true")),
        ("", "--cloud-provider=", Ok("external_cloud_provider: false")),
        ("", "--cloud-provider=aws", Err("give external")),
        (
            "featureGates: {RotateKubeletServerCertificate: true}",
            "--feature-gates=WatchListClient=true",
            Ok(""),
        ),
        ("featureGates: {KubeletInUserNamespace: true}", "", Ok("")),
        ("featureGates: {DefaultPodSysctls: true}", "", Err("DefaultPodSysctls=true is not supported")),
        ("memoryThrottlingFactor: 0.8", "", Ok("throttling_factor: Some(0.8)")),
        ("memoryThrottlingFactor: 0.8", "--feature-gates=MemoryQoS=false", Err("needs the feature gate")),
        (
            "memoryThrottlingFactor: 0.8\nfeatureGates: {MemoryQoS: false}",
            "--feature-gates=MemoryQoS=true",
            Ok(""),
        ),
        ("featureGates: [a]", "", Err("give true or false")),
    ] {
        let text = format!("apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n{body}");
        match (outcome(&text, &format!("kubelet --kubeconfig=k {line}")), expect) {
            (Ok(found), Ok(words)) | (Err(found), Err(words)) => {
                assert!(found.contains(words) && !found.contains("secret"), "{body} {line}: {found}");
            }
            (found, _) => panic!("{body} {line}: {found:?}"),
        }
    }
}
