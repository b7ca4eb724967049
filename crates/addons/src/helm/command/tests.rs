use super::super::{inputs, objects};
use super::*;

const DOCKER: &[u8] =
    br#"{"auths": {"b.test": {"auth": "eDp5"}}, "credsStore": "x", "credHelpers": {"b.test": "x"}}"#;
const SECRETS: &[(&str, &str, &[u8])] = &[
    ("login", "username", b"ann\r\n"),
    ("login", "password", b"\xef\xbb\xbfopen sesame\n"),
    ("docker", ".dockerconfigjson", DOCKER),
];

fn invoke(spec: Value, change: impl FnOnce(&mut Request)) -> Result<Invocation> {
    let (chart, inputs) = (objects::example(spec), inputs::example(json!({}), SECRETS));
    let location = chart.desired_location();
    let mut request = Request {
        chart: &chart,
        inputs: &inputs,
        operation: Operation::Install,
        location: &location,
        timeout: Duration::from_secs(90),
        has_server_side_apply: true,
        was_server_side: false,
    };
    change(&mut request);
    build(&request, Some(Source::of(&chart.spec)?))
}

fn file(invocation: &Invocation, name: &str) -> Value {
    str::from_utf8(&invocation.files[name]).unwrap().parse().unwrap()
}

#[test]
fn users_text_is_in_a_file_or_the_value_of_a_flag() {
    let spec = json!({
        "repo": "https://a.test", "chart": "--debug", "version": "1 --debug", "valuesContent": "a: 1",
        "set": {"--debug": 1, "password": "$(id) --debug"}, "authSecret": {"name": "login"}, "repoCA": "PEM",
    });
    let invocation = invoke(spec, |_| {}).unwrap();
    let install = [
        "install",
        "--replace",
        "--namespace=kube-system",
        "--timeout=1m30s",
        "--values=/input/0-HelmChart.valuesContent",
        "--set=--debug=1",
        "--set-file=password=/input/set-1",
        "--version=1 --debug",
        "--ca-file=/input/repo-ca.pem",
        "--",
        "web",
        "source/--debug",
    ];
    assert_eq!(invocation.commands, [&["repo", "update"][..], &install]);
    assert_eq!(invocation.files["set-1"], b"$(id) --debug");
    let repository = &file(&invocation, "repositories.yaml")["repositories"][0];
    assert_eq!([&repository["username"], &repository["password"]], [&json!("ann"), &json!("open sesame")]);
}

#[test]
fn the_credentials_of_a_url_are_in_no_argument() {
    let invocation = invoke(json!({"chart": "https://ann:p%40ss@a.test/w.tgz?token=t0k"}), |_| {}).unwrap();
    assert!(invocation.commands.concat().ends_with(&["web".to_owned(), "source/chart".to_owned()]));
    assert_eq!(file(&invocation, "repositories.yaml")["repositories"][0]["password"], "p@ss");
    assert_eq!(
        file(&invocation, INDEX)["entries"]["chart"][0]["urls"],
        json!(["https://a.test/w.tgz?token=t0k"])
    );

    let spec = json!({"chart": "oci://a:b@a.test:5000/web", "dockerRegistrySecret": {"name": "docker"}});
    let invocation = invoke(spec, |_| {}).unwrap();
    assert_eq!(invocation.commands.concat().last().unwrap(), "oci://a.test:5000/web");
    // It names no credential helper.
    let logins = json!({"a.test:5000": {"auth": "YTpi"}, "b.test": {"auth": "eDp5"}});
    assert_eq!(file(&invocation, "registries.json"), json!({"auths": logins}));

    let invocation = invoke(json!({"chart": "oci://a:b@registry-1.docker.io/ann/web"}), |_| {}).unwrap();
    assert_eq!(file(&invocation, "registries.json")["auths"][DOCKER_HUB_LOGIN]["auth"], "YTpi");
}

#[test]
fn a_missing_or_wrong_reference_names_its_field() {
    for field in ["authSecret", "dockerRegistrySecret", "repoCAConfigMap"] {
        for name in ["absent", if field == "authSecret" { "docker" } else { "login" }] {
            let mut spec = json!({"chart": "oci://a.test/web"});
            spec[field] = json!({"name": name});
            let error = format!("{:#}", invoke(spec, |_| {}).err().unwrap());
            assert!(error.starts_with(field) && error.contains(name), "{error}");
        }
    }
}

#[test]
fn conflicts_are_forced_only_with_server_side_apply() {
    use Operation::{Install, Upgrade};
    for (mode, operation, has, was, expected) in [
        ("", Install, true, false, "--force-conflicts"),
        ("", Install, false, false, ""),
        ("auto", Upgrade, true, false, ""),
        ("auto", Upgrade, true, true, "--force-conflicts"),
        ("true", Upgrade, true, false, "--server-side=true --force-conflicts"),
        ("false", Upgrade, true, true, "--server-side=false"),
    ] {
        let spec = json!({"chartContent": "H4sIAA==", "serverSide": mode, "forceConflicts": true});
        let invocation = invoke(spec, |request| {
            (request.operation, request.has_server_side_apply, request.was_server_side) =
                (operation, has, was);
        });
        let arguments = invocation.unwrap().commands.concat();
        assert_eq!(arguments[4..arguments.len() - 3].join(" "), expected, "{mode} {operation:?} {has} {was}");
    }
}
