use std::fs;
use std::process::Command;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use tempfile::TempDir;

use super::*;

const MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {x: y}}";

fn folder<N: AsRef<Path>, T: AsRef<[u8]>>(files: impl IntoIterator<Item = (N, T)>) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    root
}

fn output(directory: &Path, options: &Options, host: &dyn Host) -> String {
    let result = build(directory.to_str().unwrap(), options, host);
    result.map_or_else(|error| format!("error: {error}"), |objects| to_yaml(&objects))
}

fn local_output(root: &TempDir) -> String {
    output(root.path(), &Options::default(), &LocalFiles)
}

type Encoding<'a> = &'a dyn Fn(&str) -> Vec<u8>;

/// The name and the files of each case.
fn cases() -> Vec<(&'static str, Vec<(&'static str, String)>)> {
    let file = |text: &'static str| {
        text.split_once('\n').map(|(name, text)| (name, format!("{}\n", text.trim_end())))
    };
    let case = |text: &'static str| {
        (text.lines().next().unwrap(), text.split("\n-- ").skip(1).filter_map(file).collect())
    };
    include_str!("../cases/builds.txt").split("\n== ").skip(1).map(case).collect()
}

#[test]
fn the_output_is_upstreams_however_the_files_were_saved() {
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let encodings: [Encoding; 3] = [&|text| text.into(), &|text| windows(text).into(), &|text| {
        windows(text).encode_utf16().flat_map(u16::to_le_bytes).collect()
    }];
    assert!(!cases().is_empty());
    for (name, files) in cases() {
        let expected = &files.iter().find(|(path, _)| *path == "expected").expect(name).1;
        for encode in encodings {
            // A generator takes the bytes of its `files` as they are.
            let saved =
                |path: &str, text: &str| if path.ends_with(".txt") { text.into() } else { encode(text) };
            let root = folder(files.iter().map(|(path, text)| (path, saved(path, text))));
            assert_eq!(local_output(&root), *expected, "{name}");
        }
    }
}

#[test]
fn lines_of_an_env_file_may_end_in_a_carriage_return() {
    let kustomization = "configMapGenerator: [{name: a, envs: [a.env]}]";
    let root = folder([("kustomization.yaml", kustomization), ("a.env", "# both\rA=x\rB=z\r")]);
    assert!(local_output(&root).contains("data:\n  A: x\n  B: z\n"));
}

#[test]
fn errors_name_the_place_and_the_cause() {
    let plugin = "{apiVersion: example.test/v1, kind: Sops, metadata: {name: secrets}}";
    let pod =
        "{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {priority: 1, containers: [{name: a}]}}";
    for (kustomization, expected) in [
        ("", "kustomization.yaml: it is empty"),
        (" namePrefix: a\nresources: [map.yaml]", "line 2, column 1"),
        ("resource: [map.yaml]", "unknown field \"resource\""),
        ("images: [{name: a, newTag: 1.10}]", "images[0]: newTag: expected a string: put it in quotes"),
        ("resources: [missing.yaml]", "missing.yaml: No such file"),
        ("resources: [map.yaml, map.yaml]", "ConfigMap a (v1, namespace default) is already defined"),
        ("resources: [joined.yaml]", "joined.yaml: line 4: key \"kind\" already set"),
        ("resources: [../outside.yaml]", "security; file"),
        ("resources: [link.yaml]", "security; file"),
        ("resources: [.]", "cycle detected"),
        ("resources: [../other]", "../other: ../app: cycle detected"),
        ("components: [../other]", "it is not a Component"),
        ("resources: [https://example.test/a/b]", "remote resources are not supported here"),
        ("helmCharts: [{name: a}]", "helmCharts: Helm charts are not supported"),
        (
            "generators: [plugin.yaml]",
            "Sops secrets (example.test/v1, namespace default): external plugins are not",
        ),
        (
            "transformers: [plugin.yaml]",
            "Sops secrets (example.test/v1, namespace default): external plugins are not",
        ),
        (
            "secretGenerator: [{name: a, literals: [a=1, a=2]}]",
            "generating the Secret a: it repeats the key a",
        ),
        ("secretGenerator: [{name: a, behavior: merge}]", "cannot merge or replace"),
        ("patches: [{path: map.yaml}]", "patches: map.yaml: the patch has no target"),
        ("replicas: [{name: a, count: 1}]", "is named a"),
        (
            "{resources: [pod.yaml], patches: [{target: {}, patch: '{kind: A, metadata: {name: a}, spec: {containers: [{image: b}]}}'}]}",
            "spec: containers: an item lacks name",
        ),
        (
            "{resources: [pod.yaml], replacements: [{sourceValue: x, targets: [{select: {}, fieldPaths: [spec.priority]}]}]}",
            "into a field of type Number",
        ),
    ] {
        let root = folder([
            ("app/kustomization.yaml", kustomization),
            ("app/map.yaml", MAP),
            ("app/pod.yaml", pod),
            ("app/plugin.yaml", plugin),
            ("app/joined.yaml", "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nkind: Service\n"),
            ("other/kustomization.yaml", "resources: [../app]"),
            ("outside.yaml", MAP),
        ]);
        std::os::unix::fs::symlink("../outside.yaml", root.path().join("app/link.yaml")).unwrap();
        let found = output(&root.path().join("app"), &Options::default(), &LocalFiles);
        assert!(found.starts_with("error: ") && found.contains(expected), "{kustomization}: {found}");
    }
}

#[test]
fn options_lift_the_restriction_and_keep_the_order() {
    let namespace = "{apiVersion: v1, kind: Namespace, metadata: {name: b}}";
    let root = folder([
        ("app/Kustomization", "resources: [../a.yaml, b.yaml]"),
        ("a.yaml", MAP),
        ("app/b.yaml", namespace),
    ]);
    let options = Options { allows_files_outside_root: true, keeps_order: true, ..Options::default() };
    let objects = build(root.path().join("app").to_str().unwrap(), &options, &LocalFiles).unwrap();
    assert_eq!(file_names(&objects).unwrap(), ["v1_configmap_a.yaml", "v1_namespace_b.yaml"]);
    let escaping = tree::json!({"kind": "A", "metadata": {"name": "/../../a"}});
    assert!(file_names(&[escaping]).is_err());
}

#[test]
fn small_files_cannot_describe_an_endless_build() {
    let levels = |count: usize, entries: &str| {
        let level =
            |at: usize| (format!("{at}/kustomization.yaml"), entries.replace('N', &format!("../{}", at + 1)));
        let last = (format!("{count}/kustomization.yaml"), "resources: []".to_owned());
        let top = ("kustomization.yaml".to_owned(), "resources: ['0']".to_owned());
        local_output(&folder((0..count).map(level).chain([last, top])))
    };
    assert!(levels(70, "resources: [N]").ends_with("more than 64 levels deep"));
    assert!(levels(40, "resources: [N, N]").ends_with("more than 10000 kustomizations"));

    let doubling = |path: &str, options: &str| {
        let target = format!("{{select: {{}}, fieldPaths: [{path}], options: {options}}}");
        let source = path.strip_suffix(".copy").unwrap_or(path);
        let replacement = format!("{{source: {{fieldPath: {source}}}, targets: [{target}]}},");
        let kustomization = format!("{{resources: [map.yaml], replacements: [{}]}}", replacement.repeat(250));
        local_output(&folder([("kustomization.yaml", &*kustomization), ("map.yaml", MAP)]))
    };
    assert!(doubling("data.x", "{delimiter: '-------', index: -1}").ends_with("larger than 16 MiB"));
    assert!(doubling("data.copy", "{create: true}").ends_with("levels deep"));
}

struct Remote;

impl Host for Remote {
    fn allows_remote(&self) -> bool {
        true
    }

    fn download(&self, url: &str) -> Result<Vec<u8>, String> {
        if url == "https://example.test/map.yaml" { Ok(MAP.into()) } else { Err("404".into()) }
    }
}

#[test]
fn remote_resources_are_downloaded_or_cloned() {
    let repository = folder([
        ("base/kustomization.yaml", "{namePrefix: git-, resources: ['https://example.test/map.yaml']}"),
        ("escape/kustomization.yaml", "resources: [../..]"),
        ("kustomization.yaml", "resources: [map.yaml]"),
        ("map.yaml", MAP),
    ]);
    let script =
        "git init -qb v1 && git add . && git -c user.name=a -c user.email=a@example.test commit -qm a";
    let mut git = Command::new("sh");
    git.args(["-c", script])
        .current_dir(repository.path())
        .env_clear()
        .envs(std::env::var("PATH").map(|it| ("PATH", it)));
    assert!(git.status().unwrap().success());
    let url = format!("file://{}?submodules=false", repository.path().display());
    let clone = git::Repository::parse(&url).unwrap().check_out().unwrap();
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&clone.path().metadata().unwrap()) & 0o777, 0o700);
    let listing = format!("{{buildMetadata: [originAnnotations], resources: ['{url}']}}");
    let found = output(folder([("kustomization.yaml", listing)]).path(), &Options::default(), &Remote);
    assert!(found.contains("path: notCloned/map.yaml\n"), "{found}");
    for (suffix, expected) in [
        ("//base?ref=v1&submodules=false", "name: git-a\n"),
        ("//base?ref=missing", "git fetch: "),
        ("//base?ref=--help", "git fetch: "),
        ("//escape?submodules=false", "must be within that repository"),
        ("//..?submodules=false", "must be within that repository"),
    ] {
        let root = folder([(
            "kustomization.yaml",
            format!("resources: ['file://{}{suffix}']", repository.path().display()),
        )]);
        let found = output(root.path(), &Options::default(), &Remote);
        assert!(found.contains(expected), "{suffix}: {found}");
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(43), failure_persistence: None, ..Config::default() })]

    /// Words of a case take each other's places, which keeps most of it valid.
    #[test]
    fn any_case_with_swapped_words_is_built_or_refused(picks in any::<[prop::sample::Index; 4]>(), extra in "[-*$=\\[\\]./é0]{0,2}") {
        let (_, mut files) = picks[0].get(&cases()).clone();
        files.retain(|(path, _)| *path != "expected");
        let text = &mut picks[1].get_mut(&mut files).1;
        let words: Vec<&str> = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
        *text = text.replacen(picks[2].get(&words), &format!("{}{extra}", picks[3].get(&words)), 1);
        let root = folder(files);
        if let Ok(objects) = build(root.path().to_str().unwrap(), &Options::default(), &LocalFiles) {
            let (read, error) = apimachinery::codec::documents::parse(to_yaml(&objects).as_bytes());
            prop_assert_eq!((read, error), (objects, None));
        }
    }
}
