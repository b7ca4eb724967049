//! Sign-in for a team, and proxies in front.

use super::{Cluster, run_script, script, with_browser};

/// The script starts the identity provider on this port. The API server first contacts it when a token arrives.
const ISSUER: &str = "https://localhost:9443";

#[test]
fn a_team_signs_in_behind_proxies_and_keeps_its_forms() {
    with_browser(|| {
        prerequisites::require_programs(&["nginx", "openssl"]);
        let directory = tempfile::tempdir().unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let mut authority = rcgen::CertificateParams::default();
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let file = directory.path().join("ca.crt");
        std::fs::write(&file, authority.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(directory.path().join("ca.key"), key.serialize_pem()).unwrap();
        let cluster = Cluster::with(&[
            &format!("--kube-apiserver-arg=oidc-issuer-url={ISSUER}"),
            &format!("--kube-apiserver-arg=oidc-ca-file={}", file.display()),
            "--kube-apiserver-arg=oidc-client-id=corten",
            "--kube-apiserver-arg=oidc-username-claim=email",
            "--kube-apiserver-arg=oidc-groups-claim=groups",
        ]);
        let cluster = cluster.unwrap();
        let mut node = script("team.js", &cluster);
        run_script(node.env("CORTEN_TEST_ISSUER", ISSUER).env("CORTEN_TEST_DIRECTORY", directory.path()));
    });
}
