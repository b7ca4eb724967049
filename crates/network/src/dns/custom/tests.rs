use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn config(data: &[(&str, &str)]) -> CustomConfig {
    let data = data.iter().map(|(key, text)| (key.to_string(), text.to_string())).collect();
    CustomConfig::parse(&data, "cluster.local", &["10.96.0.10".parse().unwrap()])
}

fn zones(config: &CustomConfig) -> Vec<String> {
    let server = |it: &NameServer| match &it.tls {
        Some(tls) => format!("{} as {}", it.address, tls.server_name.to_str()),
        None => it.address.to_string(),
    };
    let zone = |(zone, upstream): (&String, &Upstream)| match upstream {
        Upstream::Servers(all) => {
            format!("{zone}. Servers([{}])", Vec::from_iter(all.iter().map(server)).join(", "))
        }
        other => format!("{zone}. {other:?}"),
    };
    config.zones.iter().map(zone).collect()
}

/// Hosts, zones and warnings, separated by `; `.
fn parse(data: &[(&str, &str)]) -> String {
    let config = config(data);
    let hosts = config.hosts.iter().map(|(name, addresses)| format!("{name} {addresses:?}"));
    Vec::from_iter(hosts.chain(zones(&config)).chain(config.warnings.iter().cloned())).join("; ")
}

#[test]
fn server_blocks() {
    const NAS: &str = "nas.site {192.0.2.40}; site. None";
    for (text, expect) in [
        ("site {\n  hosts {\n    192.0.2.40 nas.site\n  }\n}\n", NAS),
        ("\u{feff}Site.:53 {\r\n\thosts{ # ours\r\n\t\t192.0.2.40\tNAS.site.\r\n\t}\r\n}\r\n", NAS),
        ("site { hosts { 192.0.2.40 nas.site } }", NAS),
        (
            "site {\nhosts {\n::1 a.site\nfallthrough\n}\nforward . 192.0.2.1\n}",
            "a.site {::1}; site. Servers([192.0.2.1:53])",
        ),
        (
            "a, b {\nforward . dns://192.0.2.1:54\ncache 30\n}",
            "a. Servers([192.0.2.1:54]); b. Servers([192.0.2.1:54]); k.server, line 3: the plugin cache is not supported",
        ),
        ("a {\nforward . /etc/resolv.conf\n}", "a. Node"),
        (
            "a {\nforward . 192.0.2.1 {\nmax_age 30s\n}\n}",
            "a. Servers([192.0.2.1:53]); k.server, line 3: the option max_age 30s has no effect",
        ),
        ("a {\nforward . tls://192.0.2.1\n}", "a. Servers([192.0.2.1:853 as 192.0.2.1])"),
        (
            "a {\nforward . 10.96.0.10\n}",
            "a. Failure; k.server, line 2: 10.96.0.10 is the cluster DNS itself; k.server, line 2: the names of this rule fail",
        ),
        (
            "a:5353 {\nforward . 192.0.2.1\n}",
            "k.server, line 1: a:5353: only plain DNS on port 53 is supported",
        ),
        (
            "x.cluster.local {\nforward . 192.0.2.1\n}",
            "k.server, line 1: x.cluster.local is in the cluster domain, whose names cannot be changed",
        ),
        (
            "a {\nhosts {\n192.0.2.1 b\nb.a 192.0.2.1\n}\n}",
            "a. None; k.server, line 3: b is not in the zone a; k.server, line 4: expected ADDRESS NAME, found b.a 192.0.2.1",
        ),
        ("a {\nhosts {\n}", "k.server: a } is missing; the whole key is ignored"),
        ("}", "k.server: line 1: this } closes no block; the whole key is ignored"),
        ("a { b { c { d { e {", "k.server: line 1: blocks are nested too deeply; the whole key is ignored"),
        ("log", "k.server, line 1: expected ZONE { PLUGINS }"),
    ] {
        assert_eq!(parse(&[("k.server", text)]), expect, "{text}");
    }
}

#[test]
fn overrides_and_other_keys() {
    let data = [
        ("a.override", "hosts /etc/coredns/custom/lan\nforward corp 192.0.2.1\nrewrite name a b"),
        ("lan", "192.0.2.7 printer"),
        ("Corefile", ""),
    ];
    assert_eq!(
        parse(&data),
        "printer {192.0.2.7}; corp. Servers([192.0.2.1:53]); a.override, line 3: the plugin rewrite is not supported; \
         Corefile: a key must end in .server or .override"
    );
}

#[test]
fn forward_rules_are_honoured() {
    const ONE: &str = "Servers([192.0.2.1:53])";
    for (text, expect) in [
        (
            "forward . tls://192.0.2.1 tls://[::1]:54 tls://192.0.2.2%b.test:55 {\ntls_servername a.test\ntls\n}",
            ". Servers([192.0.2.1:853 as a.test, [::1]:54 as a.test, 192.0.2.2:55 as b.test])".to_owned(),
        ),
        ("forward . 192.0.2.1\nforward . /etc/resolv.conf", format!(". {ONE}")),
        ("forward . 192.0.2.1 {\nexcept corp\n}", format!(". {ONE}; corp. Node")),
        ("forward . /etc/resolv.conf {\nexcept corp\n}\nforward . 192.0.2.1", format!(". Node; corp. {ONE}")),
        ("forward 10.2.0.0/15 192.0.2.1", format!("2.10.in-addr.arpa. {ONE}; 3.10.in-addr.arpa. {ONE}")),
        ("forward fd00::/8 192.0.2.1", format!("d.f.ip6.arpa. {ONE}")),
    ] {
        assert_eq!(parse(&[("k.override", text)]), expect, "{text}");
    }
    let both = [("a.override", "forward corp 192.0.2.9"), ("b.server", "corp {\nforward . 192.0.2.1\n}")];
    assert_eq!(parse(&both), format!("corp. {ONE}"));
}

#[test]
fn a_rule_that_cannot_be_understood_fails_its_names() {
    for (key, text, expect) in [
        ("k.override", "forward . https://192.0.2.1", "."),
        ("k.override", "forward . tls://dns.test", "."),
        ("k.override", "forward tls://192.0.2.1", "."),
        ("k.override", "forward tls://192.0.2.1 tls://192.0.2.2", "."),
        ("k.override", "forward corp", "corp."),
        ("k.override", "forward *.corp 192.0.2.1", "corp."),
        ("k.override", "forward . tls://192.0.2.1 {\ntls_server_name a.test\n}", "."),
        ("k.override", "forward . tls://192.0.2.1 {\ntls /etc/coredns/custom/missing\n}", "."),
        ("k.override", "forward . tls://192.0.2.1 {\ntls own.crt own.key\n}", "."),
        ("k.override", "forward . 192.0.2.1 {\nexcept *.corp\n}", "."),
        ("k.override", "forward . tls://192.0.2.1 {\ntls_servername a.test", "."),
        ("k.override", "grpc corp 192.0.2.1", "corp."),
        ("k.override", "Forward corp 192.0.2.1", "corp."),
        ("k.override", "foward . tls://192.0.2.1", "."),
        ("k.override", "f\0o\0r\0", "."),
        ("k.server", "corp {\nforward a.corp 192.0.2.1\nacl {\nblock\n}\n}", "corp."),
        ("k.override", "corp:53 {\nforward . 192.0.2.1\n}", "corp."),
        ("k.override", "forward . 192.0.2.1\nacl {\nblock net 10.0.0.0/8\n}", "."),
        ("k.server", "forward . tls://192.0.2.1 {\ntls_servername a.test\n}", "."),
        ("k.server", "a {\nforward . tls://192.0.2.1 {\n}\nb {\nforward . 192.0.2.1\n}", "a. b."),
        ("k.server", "*.corp {\nforward . 192.0.2.1\n}", "corp."),
        ("k.server", "corp {\nfile /etc/coredns/custom/zone\n}", "corp."),
    ] {
        let config = config(&[(key, text)]);
        assert_eq!(
            zones(&config),
            Vec::from_iter(expect.split(' ').map(|it| format!("{it} Failure"))),
            "{text}"
        );
        assert!(!config.warnings.is_empty(), "{text}");
    }
}

#[test]
fn an_import_fails_names_only_if_it_may_hide_a_rule() {
    for (file, expect) in [("forward . tls://192.0.2.1", &[". Failure"][..]), ("log", &[])] {
        let config = config(&[("k.override", "import /etc/coredns/custom/more"), ("more", file)]);
        assert_eq!(zones(&config), expect);
    }
}

#[test]
fn a_key_in_binary_data_counts() {
    let latin1 = api::ByteString(b"# B\xfcro\rforward . tls://192.0.2.1\r".to_vec());
    let map = ConfigMap { binary_data: Some([("k.override".into(), latin1)].into()), ..ConfigMap::default() };
    let config = CustomConfig::parse(&custom_files(&map), "cluster.local", &[]);
    assert_eq!(zones(&config), [". Servers([192.0.2.1:853 as 192.0.2.1])"]);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn whatever_follows_a_rule_for_tls_it_does_not_become_plain(
        words in prop::collection::vec(prop::sample::select(vec![
            "{", "}", "\n", "\n", "forward", "hosts", "tls", "tls_servername", "acl", ".", "a.test", "tls://192.0.2.2",
            "tls://%", "/etc/coredns/custom/k.override", "::/0", "#", "\"", "\u{e4}",
        ]), 0..24),
    ) {
        let config = config(&[("k.override", &format!("forward . tls://192.0.2.1 {}", words.join(" ")))]);
        match &config.zones[""] {
            Upstream::Servers(servers) => prop_assert!(servers.iter().all(|server| server.tls.is_some())),
            other => prop_assert_eq!(other, &Upstream::Failure),
        }
    }
}
