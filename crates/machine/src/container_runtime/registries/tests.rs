use super::*;

fn plan(flags: &[&str], text: &str) -> Result<Registries> {
    let base = tempfile::tempdir().unwrap();
    std::fs::write(base.path().join("ca.pem"), "-----BEGIN CERTIFICATE-----\r\n").unwrap();
    let mut entries = Entries::default();
    flags.iter().try_for_each(|flag| entries.add_flag(flag))?;
    entries.add_file(text, base.path())?;
    Ok(entries.plan())
}

fn urls(hosts: &Hosts) -> Vec<(&str, bool)> {
    hosts.mirrors.iter().map(|mirror| (mirror.url.as_str(), mirror.override_path)).collect()
}

fn password(username: &str, password: &str) -> Credentials {
    Credentials::Password { username: username.into(), password: password.into() }
}

#[test]
fn flags_come_before_the_file_and_paths_are_kept() {
    let flags =
        ["docker.io=http://a.test/v2/hub", "docker.io=http://a.test/cache/", "docker.io=http://b.test"];
    let text = "mirrors:\n  index.docker.io:\n    endpoint: [http://b.test/v2/, c.test/api/hub, 'localhost:5000', docker.io]\n";
    assert_eq!(
        urls(&plan(&flags, text).unwrap().hosts["docker.io"]),
        [
            ("http://a.test/v2/hub", true),
            ("http://a.test/cache", false),
            ("http://b.test", false),
            ("https://c.test/api/hub", true),
            ("http://localhost:5000", false),
            ("https://registry-1.docker.io", false),
        ]
    );
}

#[test]
fn a_wildcard_counts_where_its_section_has_no_entry() {
    let text = r#"
mirrors:
  "*": {endpoint: ["https://m.test:5000", "http://plain.test"]}
  direct.test:
configs:
  "docker.io":
  "m.test:5000":
    tls:
      ca_file: ca.pem
      cert_file: # none
  "*":
    tls: {insecure_skip_verify: true}
"#;
    let hosts = plan(&[], text).unwrap().hosts;
    assert_eq!(hosts.keys().collect::<Vec<_>>(), ["_default", "direct.test", "docker.io", "m.test:5000"]);
    assert!(hosts["_default"].tls.skip_verify && hosts["direct.test"].tls.skip_verify);
    assert!(!hosts["docker.io"].tls.skip_verify && hosts["direct.test"].mirrors.is_empty());
    let [secure, plain] = &hosts["docker.io"].mirrors[..] else { panic!("{hosts:?}") };
    assert!(secure.tls.ca_file.as_ref().is_some_and(|path| path.is_absolute()) && !secure.tls.skip_verify);
    assert_eq!(plain.tls, Tls::default());
    assert_eq!(hosts["m.test:5000"].server.as_deref(), Some("https://m.test:5000"));
}

#[test]
fn credentials_are_text_and_go_by_the_host_that_asks() {
    let text = "configs:\n  https://index.docker.io/v2:\n    auth: {username: no, password: 00123}\n  \
                a.test:\n    auth: {auth: dTpwOnEK}\n  b.test:\n    auth: {identity_token: t}\n";
    let Registries { hosts, credentials } = plan(&[], text).unwrap();
    assert!(hosts.is_empty());
    assert_eq!(credentials["registry-1.docker.io"], password("no", "00123"));
    assert_eq!(credentials["a.test"], password("u", "p:q"));
    assert_eq!(credentials["b.test"], Credentials::IdentityToken("t".into()));
}

#[test]
fn the_wildcards_credentials_go_to_no_registry() {
    let text = "mirrors: {'*': {endpoint: [a.test, b.test, c.test]}}\n\
                configs: {'*': {auth: {username: all, password: p}}, b.test: , d.test: {auth: {username: u, identity_token: t}}}\n\
                auths: {'https://c.test': {username: old, password: q}, d.test: {username: old, password: q}}\n";
    let expect = [
        ("c.test".to_owned(), password("old", "q")),
        ("d.test".to_owned(), Credentials::IdentityToken("t".into())),
    ];
    assert_eq!(plan(&[], text).unwrap().credentials, expect.into());
}

#[test]
fn rewrites_are_for_the_files_mirrors_and_not_for_the_registry_itself() {
    let text =
        "mirrors:\n  r.test:\n    endpoint: ['r.test:443', r.test]\n    rewrite: {'^a\\.b/(.*)': c/$1}\n";
    let hosts = &plan(&["r.test=http://flag.test"], text).unwrap().hosts["r.test"];
    assert_eq!(Vec::from_iter(hosts.mirrors.iter().map(|mirror| mirror.rewrites.len())), [0, 1, 0]);
    let table = "[host.\"https://r.test:443\".rewrite]\n\"^a\\\\.b/(.*)\" = \"c/$1\"\n";
    assert!(hosts.toml().contains(table), "{}", hosts.toml());
}

#[test]
fn rewrites_are_read_as_they_are_written_for_k3s() {
    let text = r"mirrors: {docker.io: {endpoint: [index.docker.io], rewrite: {'^a\\.b/(.*)': c/$1}}}";
    let hosts = &plan(&[], text).unwrap().hosts["docker.io"];
    assert_eq!(Vec::from_iter(hosts.mirrors[0].rewrites.keys()), [r"^a\.b/(.*)"]);
}

#[test]
fn containerd_gets_a_prefix_as_a_path_and_no_other_rewrite() {
    for (endpoint, rules, expect) in [
        ("m.test", "'^(.*)$': hub/$1", Some("https://m.test/v2/hub")),
        ("m.test/v2/", "'(.*)': 'a/b/${1}'", Some("https://m.test/v2/a/b")),
        ("m.test/api", "'^': hub/", Some("https://m.test/api/hub")),
        ("m.test", "'^team/(.*)': hub/$1", None),
        ("m.test", "'(.*)': $1/$1", None),
        ("m.test", "'(.*)': a/$1, '^b': c", None),
    ] {
        let text = format!("mirrors:\n  r.test:\n    endpoint: [{endpoint}]\n    rewrite: {{{rules}}}\n");
        let mut hosts = plan(&[], &text).unwrap().hosts;
        match (replace_rewrites(&mut hosts), expect) {
            (Ok(()), Some(url)) => assert_eq!(urls(&hosts["r.test"]), [(url, true)]),
            (Err(error), None) => assert!(error.to_string().contains("--runtime builtin"), "{error}"),
            (result, _) => panic!("{rules}: {result:?}"),
        }
    }
}

#[test]
fn every_document_counts_and_aliases_share_entries() {
    let text = "---\nmirrors:\n  a.test: &m {endpoint: [m.test]}\n  b.test: *m\n---\nmirrors: {c.test: {endpoint: [n.test]}}\n---\n";
    let hosts = plan(&[], text).unwrap().hosts;
    assert_eq!(hosts.keys().collect::<Vec<_>>(), ["a.test", "b.test", "c.test"]);
    assert_eq!(urls(&hosts["b.test"]), urls(&hosts["a.test"]));
}

#[test]
fn a_file_without_entries_configures_nothing() {
    for text in ["", "# later\n", "---\n", "mirrors:\nconfigs: {}\n"] {
        assert!(plan(&[], text).unwrap().hosts.is_empty(), "{text}");
    }
}

#[test]
fn mistakes_are_named_and_passwords_are_not() {
    let auth = |entry: &str| format!("configs:\n  a.test:\n    auth: {entry}\n");
    let tls = |entry: &str| format!("configs:\n  a.test:\n    tls: {entry}\n");
    let mirror = |entry: &str| format!("mirrors:\n  a.test: {entry}\n");
    for (text, expect) in [
        ("mirror: {}".into(), "unknown field `mirror`"),
        (mirror("{endpoints: []}"), "mirrors: a.test: unknown field `endpoints`"),
        (
            "mirrors:\n  a.test:\n    endpoint:\u{a0}[b.test]\n".into(),
            "line 3, column 14: replace the no-break space",
        ),
        ("mirrors:\nmirrors:\n".into(), "line 2: key \"mirrors\" already set"),
        (tls("{insecure_skip_verify: maybe}"), "insecure_skip_verify: expected true or false"),
        (mirror("{rewrite: {'^(a': b}}"), "mirrors: a.test: rewrite: \"^(a\" is not a regular expression"),
        (
            "mirrors: {a.test: {x: }}\nconfigs: {b.test: {y: }}".into(),
            "`rewrite`\nconfigs: b.test: unknown field `y`",
        ),
        (mirror("{endpoint: [ftp://b.test]}"), "is not the URL of a registry"),
        (mirror("{endpoint: ['https://u:s3cret@b.test']}"), "credentials cannot be part"),
        ("mirrors: {../a: }".into(), "is not a registry"),
        ("mirrors: {'*.test': }".into(), "is not a registry"),
        ("configs: {'u:s3cret@a.test': }".into(), "credentials cannot be part"),
        (auth("{user: u, password: s3cret}"), "unknown field `user`"),
        (auth("{username: u, password:s3cret}"), "unknown field `password:"),
        (auth("{password: s3cret}"), "configs: a.test: auth: give username and password"),
        (auth("{auth: s3cret}"), "in base64"),
        (auth("u:s3cret"), "configs: a.test: expected `key: value`"),
        (auth("{username: u, password: \"s3cret}"), "line"),
        (auth("\n      username: u\n      password: *s3cret"), "line 5"),
        (auth("\n      username: u\n      password: !s3cret"), "quote a value"),
        ("configs: {docker.io: {auth: {identity_token: t}}, index.docker.io: }".into(), "keep one"),
        (tls("{ca_file: none.pem}"), "tls: ca_file: reading"),
        (tls("{cert_file: ca.pem}"), "give both"),
        (tls("{cert_file: ca.pem, key_file: ca.pem}"), "holds no private key"),
    ] {
        let error = format!("{:#}", plan(&[], &text).expect_err(&text));
        assert!(error.contains(expect) && !error.contains("s3cret"), "{text}: {error}");
    }
}
