//! A release's values, in k3s's order: the files for `--values`, and the entries of `set`. Helm merges them.

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::codec::yaml;
use tree::Value;

use super::inputs::Inputs;
use super::objects::{HelmChart, Spec, ValuesSecret};

/// Leaves room in a file's name.
const MAX_ORIGIN: usize = 200;

pub struct ValuesFile {
    /// Where the text is from. Helm's errors show it, as a part of the file's name.
    pub origin: String,
    pub text: String,
    pub is_secret: bool,
    pub ignores_updates: bool,
}

/// A later file overrides an earlier one.
pub fn files(chart: &HelmChart, inputs: &Inputs) -> Result<Vec<ValuesFile>> {
    let mut files = Vec::new();
    for (kind, spec) in [("HelmChart", &chart.spec), ("HelmChartConfig", &inputs.config)] {
        files.extend(inline_files(kind, spec));
        for secret in &spec.values_secrets {
            files.extend(secret_files(chart, inputs, secret).context("valuesSecrets")?);
        }
    }
    Ok(files)
}

fn inline_files(kind: &str, spec: &Spec) -> impl Iterator<Item = ValuesFile> {
    let structured = if spec.values.is_null() { String::new() } else { yaml::to_string(&spec.values) };
    let texts = [("valuesContent", spec.values_content.clone()), ("values", structured)];
    texts.into_iter().filter(|(_, text)| !text.is_empty()).map(move |(field, text)| ValuesFile {
        origin: format!("{kind}.{field}"),
        text,
        is_secret: false,
        ignores_updates: false,
    })
}

fn secret_files(chart: &HelmChart, inputs: &Inputs, secret: &ValuesSecret) -> Result<Vec<ValuesFile>> {
    let (name, is_optional) = (&secret.name, secret.ignore_updates);
    if secret.keys.is_empty() || (is_optional && !inputs.secrets.contains_key(name)) {
        return Ok(Vec::new());
    }
    let (data, mut files) = (inputs.secret(chart, name)?, Vec::new());
    for key in &secret.keys {
        match data.text(key).with_context(|| format!("the Secret {name}"))? {
            Some(text) => {
                // Both exist, so they have only letters, digits and `-._`.
                let origin = format!("Secret.{name}.{key}").chars().take(MAX_ORIGIN).collect();
                files.push(ValuesFile { origin, text, is_secret: true, ignores_updates: is_optional });
            }
            None if is_optional => {}
            None => bail!("the Secret {name} has no key {key:?}"),
        }
    }
    Ok(files)
}

/// How an entry of `set` reaches Helm.
#[derive(Debug, PartialEq, Eq)]
pub enum SetValue {
    /// An integer, a boolean or null, for `--set`.
    Typed(String),
    /// In Helm's `{…}` syntax, for `--set-string`.
    List(String),
    /// It may be a password, so it goes into a file for `--set-file`.
    Text(String),
}

/// The flag and the value that k3s gives to Helm.
pub fn as_in_k3s(value: &Value) -> (&'static str, String) {
    match value.as_str() {
        Some(text) if ["true", "false", "null"].iter().any(|word| text.eq_ignore_ascii_case(word)) => {
            ("--set", text.to_owned())
        }
        Some(text) => ("--set-string", escape_commas(text)),
        None => ("--set", value.to_string()),
    }
}

/// Gives the value that k3s's argument would.
pub fn set_value(key: &str, value: &Value) -> Result<SetValue> {
    // Helm would read the rest of such a key as a value or as another entry.
    let is_one_key = !key.is_empty() && !key.contains('\0') && escape_count(key).is_multiple_of(2);
    let is_unescaped = |(index, _): (usize, &str)| escape_count(&key[..index]).is_multiple_of(2);
    ensure!(
        is_one_key && !key.match_indices(['=', ',']).any(is_unescaped),
        "set: {key:?} is not one key; put a backslash before each `=`, `,` and backslash in it"
    );
    Ok(match as_in_k3s(value) {
        ("--set", typed) => SetValue::Typed(typed),
        (_, list) if list.starts_with('{') => SetValue::List(list),
        (_, text) => SetValue::Text(unescape(&text)),
    })
}

/// The number of backslashes at the end.
fn escape_count(text: &str) -> usize {
    text.len() - text.trim_end_matches('\\').len()
}

fn escape_commas(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if c == ',' && escape_count(&escaped).is_multiple_of(2) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

/// As Helm's `strvals` reads a value: a backslash stands for the character after it.
fn unescape(text: &str) -> String {
    let mut chars = text.chars();
    std::iter::from_fn(|| chars.next().and_then(|c| if c == '\\' { chars.next() } else { Some(c) })).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};
    use tree::json;

    use super::super::{inputs, objects};
    use super::*;

    fn texts(spec: Value, config: Value, secrets: &[(&str, &str, &[u8])]) -> Result<String, String> {
        let files = files(&objects::example(spec), &inputs::example(config, secrets));
        let files = files.map_err(|error| format!("{error:#}"))?;
        Ok(Vec::from_iter(files.iter().map(|file| file.text.trim())).join(" "))
    }

    #[test]
    fn files_come_in_the_order_of_k3s() {
        let secret = |keys: Value| json!([{"name": "s", "keys": keys}]);
        let spec =
            json!({"valuesSecrets": secret(json!(["z", "a"])), "values": {"b": 2}, "valuesContent": "1"});
        let config = json!({"valuesSecrets": secret(json!(["m"])), "values": {"f": 6}, "valuesContent": "5"});
        let secrets: [(_, _, &[u8]); 3] = [("s", "a", b"4"), ("s", "m", b"7"), ("s", "z", b"3")];
        assert_eq!(texts(spec, config, &secrets).unwrap(), "1 b: 2 3 4 5 f: 6 7");
    }

    #[test]
    fn a_secret_is_needed_unless_its_updates_are_ignored() {
        let read = |name: &str, key: &str, ignores: bool| {
            let spec = json!({"valuesSecrets": [{"name": name, "keys": [key], "ignoreUpdates": ignores}]});
            texts(spec, json!({}), &[("s", "utf16", b"\xff\xfea\0:\0 \x001\0"), ("s", "latin1", b"a: \xe9")])
        };
        assert_eq!(read("s", "utf16", false).unwrap(), "a: 1");
        assert_eq!([read("t", "k", true), read("s", "k", true)].map(Result::unwrap), ["", ""]);
        assert_eq!(
            read("t", "k", false).unwrap_err(),
            r#"valuesSecrets: there is no Secret "t" in kube-system"#
        );
        assert_eq!(read("s", "k", false).unwrap_err(), r#"valuesSecrets: the Secret s has no key "k""#);
        assert!(read("s", "latin1", false).unwrap_err().ends_with("its key latin1: line 1 is not UTF-8"));
    }

    #[test]
    fn entries_of_set_have_the_types_that_k3s_gives_them() {
        for (value, expected) in [
            (json!(3), SetValue::Typed("3".into())),
            (json!("True"), SetValue::Typed("True".into())),
            (json!("null"), SetValue::Typed("null".into())),
            (json!("3"), SetValue::Text("3".into())),
            (json!("a,b=c"), SetValue::Text("a,b=c".into())),
            (json!(r"a\,b\\,c"), SetValue::Text(r"a,b\,c".into())),
            (json!("{a},b=c"), SetValue::List(r"{a}\,b=c".into())),
        ] {
            assert_eq!(set_value(r"a\.b[0]\=\,", &value).unwrap(), expected);
        }
        for key in ["", "a=/input/kubeconfig,b", "a,b", r"a\", r"a\\=b"] {
            assert!(set_value(key, &json!("x")).is_err(), "{key}");
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn text_without_backslashes_arrives_unchanged(text in "x[a,={}$\n é]{0,12}") {
            prop_assert_eq!(set_value("k", &json!(text)).unwrap(), SetValue::Text(text));
        }

        #[test]
        fn no_comma_ends_a_value(text in r"[a,\\]{0,12}") {
            let escaped = escape_commas(&text);
            prop_assert!(escaped.match_indices(',').all(|(index, _)| escape_count(&escaped[..index]) % 2 == 1));
        }
    }
}
