//! The known runtimes, and where their replies differ from what the CRI specifies.

use tonic::Code;

/// A runtime, as told by the name in its `Version` response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuntimeKind {
    /// The built-in runtime.
    Corten,
    Containerd,
    CriO,
    /// Docker Engine or Mirantis Container Runtime, behind cri-dockerd.
    Docker,
    Other,
}

impl RuntimeKind {
    pub fn of(runtime_name: &str) -> RuntimeKind {
        match runtime_name {
            "corten" => RuntimeKind::Corten,
            "containerd" => RuntimeKind::Containerd,
            "cri-o" => RuntimeKind::CriO,
            "docker" => RuntimeKind::Docker,
            _ => RuntimeKind::Other,
        }
    }
}

/// The code that an error should have had. cri-dockerd reports a missing container or sandbox as `Unknown`.
/// Only calls about a single one are corrected: in the others, the rest of the work may have failed too.
pub(crate) fn corrected_code(call: &str, code: Code, message: &str) -> Code {
    const CALLS: [&str; 6] =
        ["ContainerStatus", "PodSandboxStatus", "RemoveContainer", "Exec", "Attach", "PortForward"];
    let is_missing =
        code == Code::Unknown && CALLS.contains(&call) && message.contains("No such container: ");
    if is_missing { Code::NotFound } else { code }
}

/// Completes a streaming URL. cri-dockerd omits the scheme, and by default names the unspecified address,
/// on which it listens.
pub(crate) fn streaming_url(reported: String) -> String {
    let Some(rest) = reported.strip_prefix("//") else { return reported };
    // Go binds both IP families for either address, and IPv6 may be disabled on the loopback interface.
    match ["[::]:", "0.0.0.0:"].iter().find_map(|any| rest.strip_prefix(any)) {
        Some(port_and_path) => format!("http://127.0.0.1:{port_and_path}"),
        None => format!("http://{rest}"),
    }
}

/// The texts are those of cri-dockerd 0.4.3 with Docker 28.5.2, and of CRI-O 1.36.3.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_container_is_not_found() {
        let missing = "Error response from daemon: No such container: 0123ab";
        let removal = format!(
            "failed to get container \"0123ab\" log path: failed to inspect container \"0123ab\": {missing}"
        );
        for (call, code, message, expect) in [
            ("ContainerStatus", Code::Unknown, missing, Code::NotFound),
            ("PodSandboxStatus", Code::Unknown, missing, Code::NotFound),
            ("RemoveContainer", Code::Unknown, &removal, Code::NotFound),
            ("StopContainer", Code::NotFound, missing, Code::NotFound),
            ("StopPodSandbox", Code::Unknown, missing, Code::Unknown),
            ("ContainerStatus", Code::Unknown, "Cannot connect to the Docker daemon", Code::Unknown),
        ] {
            assert_eq!(corrected_code(call, code, message), expect, "{call}: {message}");
        }
    }

    #[test]
    fn streaming_urls_get_a_scheme_and_a_host() {
        for (reported, expect) in [
            ("//[::]:33447/cri/exec/HEnV5VQB", "http://127.0.0.1:33447/cri/exec/HEnV5VQB"),
            ("//0.0.0.0:1/cri/attach/a", "http://127.0.0.1:1/cri/attach/a"),
            ("//[::1]:1/cri/attach/a", "http://[::1]:1/cri/attach/a"),
            ("http://127.0.0.1:45753/portforward/-Y9NfWor", "http://127.0.0.1:45753/portforward/-Y9NfWor"),
        ] {
            assert_eq!(streaming_url(reported.to_owned()), expect);
        }
    }
}
