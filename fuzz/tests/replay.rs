//! One test per target, so that they run in parallel and a hang names its target.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use fuzz::{Target, hostile_inputs};

/// Memory is counted for the whole process, so only one input runs at a time.
static TURN: Mutex<()> = Mutex::new(());

fn files(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    let mut files: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    files.sort();
    files
}

/// Every eighth input that the fuzzer named by its hash, and all that were named by hand: those reproduce fixed bugs.
/// `cargo xtask test --full` replays everything.
fn sample(corpus: Vec<PathBuf>) -> Vec<PathBuf> {
    let step = if prerequisites::is_full_run() { 1 } else { 8 };
    let is_hash = |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().iter().all(u8::is_ascii_hexdigit))
    };
    let (found, named): (Vec<_>, Vec<_>) = corpus.into_iter().partition(is_hash);
    found.into_iter().step_by(step).chain(named).collect()
}

fn replay(name: &str) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let target = fuzz::target(name).expect("a target");
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let corpus = sample(files(&here.join("corpus").join(name)));
    assert!(!corpus.is_empty(), "corpus/{name} is empty");
    let mut faults = Vec::new();
    let mut check = |what: String, bytes: &[u8]| {
        // After a hang or a stack overflow, this is the last line printed.
        println!("{what}");
        if let Err(why) = target.replay(bytes) {
            faults.push(format!("{what}: {why}"));
        }
    };
    for path in corpus {
        check(path.display().to_string(), &std::fs::read(path).expect("a file"));
    }
    for (name, bytes) in full_objects(target) {
        check(name, &bytes);
    }
    for (what, bytes) in hostile_inputs::inputs(target) {
        check(format!("hostile: {what}"), &bytes);
    }
    assert!(faults.is_empty(), "{} of {name}:\n{}", faults.len(), faults.join("\n"));
}

/// Upstream's test object of each kind, if the target reads objects.
fn full_objects(target: &Target) -> Vec<(String, Vec<u8>)> {
    let is_protobuf = match target.name {
        "protobuf" | "rules" => true,
        "json" | "yaml" => false,
        _ => return Vec::new(),
    };
    let all = upstream::vectors::all(api::schema(), |(group, version, kind)| {
        api::object_type(group, version, kind)
    });
    all.unwrap().into_iter().map(|it| (it.name, if is_protobuf { it.pb } else { it.json })).collect()
}

macro_rules! replay {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                replay(stringify!($name));
            }
        )*

        #[test]
        fn all_targets_are_replayed() {
            let names: Vec<_> = fuzz::TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(names, [$(stringify!($name)),*]);
        }
    };
}

replay! {
    protobuf json yaml selectors patch apply fields_v1 tokens query headers scalars rules kubelet spdy request cel
    json_path database etcd_calls deltas image_layer image_manifest image_archive
}
