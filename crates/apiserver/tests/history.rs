//! The history's loop over each kind of store. `src/history/tests.rs` has the tests of what it records.

use std::sync::Arc;
use std::time::Duration;

use apiserver::history;
use apiserver::server::Config;
use etcd::disk::RealDisk;
use tokio_util::sync::CancellationToken;
use tree::json;

use crate::world::World;

#[tokio::test]
async fn each_change_is_recorded_without_a_query() {
    let directory = tempfile::tempdir().unwrap();
    let (disk, retention) = (Arc::new(RealDisk::new(directory.path())), Duration::from_hours(1));
    let history = Some(history::Config { disk, retention, max_bytes: 1 << 20 });
    let world = World::with(Config { history, ..Config::new(Default::default()) });
    let until_files_have = async |word: &str| {
        let has_word = |file: std::fs::DirEntry| {
            String::from_utf8_lossy(&std::fs::read(file.path()).unwrap()).contains(word)
        };
        while !std::fs::read_dir(directory.path()).unwrap().flatten().any(has_word) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let changes = async {
        until_files_have("").await;
        for name in ["first-name", "second-name"] {
            world.post("/api/v1/namespaces", json!({"metadata": {"name": name}})).await.ok();
            until_files_have(name).await;
        }
    };
    let (shutdown, history) = (CancellationToken::new(), world.server.history.as_ref().unwrap());
    tokio::select! {
        () = history.run(&shutdown, |error| panic!("{error:?}")) => panic!("the history has stopped"),
        () = changes => {}
    }
}
