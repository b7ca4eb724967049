//! Compares with the results of upstream's allocator (v1.36.2) for randomly generated claims.

use serde::Deserialize;

use super::*;

#[derive(Deserialize)]
struct Case {
    /// As for [`slice`]: the first line is the pool's.
    slices: Vec<Vec<String>>,
    /// As for [`claim`].
    claims: Vec<Vec<String>>,
    /// A pool, and a device in it that another claim uses.
    #[serde(default)]
    others: Vec<[String; 2]>,
    /// The claims' devices on node `b`, or why there are none.
    expect: String,
}

fn lines(lines: &[String]) -> Vec<&str> {
    lines.iter().map(String::as_str).collect()
}

/// Since v1.37, the error of a selector also names the device, and gives advice.
fn as_recorded(message: &str) -> String {
    let message = message.split(". consider using").next().unwrap();
    match message.split_once(" on device ").zip(message.find(": CEL runtime error")) {
        Some(((selector, _), error)) => format!("{selector}{}", &message[error..]),
        None => message.to_owned(),
    }
}

#[test]
fn the_same_devices_as_upstream() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/plugins/dynamic_resources/tests/upstream.jsonl");
    let (mut cases, mut different) = (0, Vec::new());
    for line in std::fs::read_to_string(path).unwrap().lines() {
        let case: Case = serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        let slices: tree::List = case.slices.iter().map(|it| slice(&it[0], &lines(&it[1..]))).collect();
        let claims = case.claims.iter().zip(["c", "d", "e"]).map(|(it, name)| claim(name, &lines(it)));
        let others = case.others.iter().enumerate().map(|(number, [pool, device])| {
            allocated(&claim(&format!("other{number}"), &[]), pool, &[device], &["q"])
        });
        let claims: tree::List = claims.chain(others).collect();
        let handle = trial::handle();
        let mut trial = cluster(&handle, &slices, &claims);
        let pod = pod_with(&trial, &claims);
        let got = match find(&mut trial, &pod, "b") {
            Ok(found) => shown(&found),
            Err(rejection) => as_recorded(&rejection.message()),
        };
        cases += 1;
        if got != case.expect {
            different.push(format!("{line}\n  {got}"));
        }
    }
    assert!(cases > 100);
    assert!(different.is_empty(), "{} of {cases} differ:\n{}", different.len(), different.join("\n"));
}
