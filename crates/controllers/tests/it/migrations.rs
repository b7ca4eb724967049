//! StorageVersionMigrations. In this server, every patch gives an object a new resourceVersion.

use std::time::Duration;

use tokio::time::sleep;
use tree::{Value, json};

use crate::World;
use crate::fake::FakeServer;

const MIGRATIONS: &str = "storageversionmigrations";
const CRDS: &str = "customresourcedefinitions";
const CRD: &str = "widgets.example.com";
const COUNT: usize = 500;
/// A widget on the second page.
const MIDDLE: &str = "/apis/example.com/v1/namespaces/n/widgets/w300";

fn cluster() -> FakeServer {
    let fake = World::cluster();
    let versions = json!([{"name": "v1beta1", "storage": false}, {"name": "v1", "storage": true}]);
    let status = json!({"storedVersions": ["v1beta1", "v1"]});
    fake.put(CRDS, json!({"metadata": {"name": CRD}, "spec": {"versions": versions}, "status": status}));
    for number in 0..COUNT {
        fake.put("widgets", json!({"metadata": {"name": format!("w{number:03}"), "namespace": "n"}}));
    }
    fake
}

fn migrate(fake: &FakeServer, name: &str, resource: &str) {
    let spec = json!({"resource": {"group": "example.com", "resource": resource}});
    fake.put(MIGRATIONS, json!({"metadata": {"name": name}, "spec": spec}));
}

async fn start(fake: &FakeServer) -> World {
    World::over(fake.clone(), &["svm"]).await
}

/// The migration `m`, which cannot get past the widget in the middle.
async fn stuck() -> World {
    let fake = cluster();
    fake.reject(MIDDLE, Some(503));
    migrate(&fake, "m", "widgets");
    let world = start(&fake).await;
    sleep(Duration::from_secs(30)).await;
    world
}

async fn let_it_finish(world: &World) {
    world.fake.reject(MIDDLE, None);
    sleep(Duration::from_secs(70)).await;
}

/// The status and message of a condition.
fn condition(object: &Value, kind: &str) -> String {
    let found = object["status"]["conditions"].as_array().into_iter().flatten().find(|it| it["type"] == kind);
    found.map_or(String::new(), |it| ["status", "message"].map(|field| it[field].as_str().unwrap()).join(" "))
}

fn state(world: &World, migration: &str, kind: &str) -> String {
    condition(&world.fake.get(MIGRATIONS, "", migration).unwrap(), kind)
}

fn crd_state(world: &World) -> (Value, String) {
    let crd = world.fake.get(CRDS, "", CRD).unwrap();
    (crd["status"]["storedVersions"].clone(), condition(&crd, "StorageMigrating"))
}

fn rewrites(world: &World) -> usize {
    world.fake.log().iter().filter(|line| line.starts_with("patch widgets/")).count()
}

#[tokio::test(start_paused = true)]
async fn every_object_is_rewritten_once_in_pages_although_a_token_expires() {
    let fake = cluster();
    fake.expire_continue_token();
    migrate(&fake, "m", "widgets");
    let world = start(&fake).await;
    assert_eq!(state(&world, "m", "Succeeded"), "True Migration completed");
    assert_eq!(state(&world, "m", "Running"), "False Migration completed");
    assert_eq!((rewrites(&world), fake.longest_list("widgets")), (COUNT, 200));
    let message = "False The migration has succeeded and the stored versions have been updated";
    assert_eq!(crd_state(&world), (json!(["v1"]), message.into()));
    let requests = fake.load();
    sleep(Duration::from_secs(300)).await;
    assert_eq!(fake.load(), requests);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_resumes_after_a_transient_error() {
    let world = stuck().await;
    let running =
        "True The migration is running, 200/500 objects not yet migrated; transient error: rewriting n/w300";
    assert!(state(&world, "m", "Running").starts_with(running), "{}", state(&world, "m", "Running"));
    assert_eq!(crd_state(&world).1, "True Migration m is running");
    let fake = world.fake.clone();
    world.stop().await;
    fake.edit("widgets", "n", "w400", |_| ());
    fake.reject(MIDDLE, None);
    let world = start(&fake).await;
    assert_eq!(state(&world, "m", "Succeeded"), "True Migration completed");
    assert_eq!((rewrites(&world), crd_state(&world).0), (COUNT - 1, json!(["v1"])));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn objects_that_change_or_go_after_they_were_listed_are_skipped() {
    let fake = cluster();
    fake.delay(MIDDLE);
    migrate(&fake, "m", "widgets");
    let world = start(&fake).await;
    fake.edit("widgets", "n", "w350", |_| ());
    fake.delete("widgets", "n", "w351", json!({}));
    sleep(Duration::from_secs(60)).await;
    assert_eq!(
        (&*state(&world, "m", "Succeeded"), rewrites(&world)),
        ("True Migration completed", COUNT - 2)
    );
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_404_that_names_no_object_is_not_a_deletion() {
    let world = stuck().await;
    world.fake.reject(MIDDLE, Some(404));
    sleep(Duration::from_secs(120)).await;
    assert_eq!(state(&world, "m", "Succeeded"), "");
    let_it_finish(&world).await;
    assert_eq!((&*state(&world, "m", "Succeeded"), rewrites(&world)), ("True Migration completed", COUNT));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_error_about_another_object_does_not_count_as_a_rewrite() {
    for (status, plural, condition) in
        [((404, "NotFound"), "namespaces", "Failed"), ((409, "Conflict"), "resourcequotas", "Running")]
    {
        let fake = cluster();
        fake.reject_for(MIDDLE, status, plural, "w300");
        migrate(&fake, "m", "widgets");
        let world = start(&fake).await;
        sleep(Duration::from_secs(30)).await;
        let message = state(&world, "m", condition);
        assert!(message.starts_with("True") && message.contains(plural), "{plural}: {message}");
        assert_eq!(crd_state(&world).0, json!(["v1beta1", "v1"]));
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_object_fails_the_migration_and_keeps_the_stored_versions() {
    let fake = cluster();
    fake.reject(MIDDLE, Some(422));
    migrate(&fake, "m", "widgets");
    let world = start(&fake).await;
    let failed = "True 200/500 not yet migrated. migration encountered unhandled error: rewriting n/w300";
    assert!(state(&world, "m", "Failed").starts_with(failed), "{}", state(&world, "m", "Failed"));
    assert_eq!(crd_state(&world), (json!(["v1beta1", "v1"]), "False The migration has failed".into()));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_crd_that_changes_meanwhile_keeps_its_stored_versions_until_the_next_migration() {
    let world = stuck().await;
    world.fake.edit(CRDS, "", CRD, |crd| crd["spec"]["versions"][0]["served"] = json!(false));
    let_it_finish(&world).await;
    let (stored, message) = crd_state(&world);
    assert!(stored == json!(["v1beta1", "v1"]) && message.ends_with("generation mismatch"), "{message}");
    migrate(&world.fake, "again", "widgets");
    world.settle().await;
    assert_eq!(crd_state(&world).0, json!(["v1"]));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_second_migration_waits_for_the_first_and_a_deleted_one_releases_its_crd() {
    let world = stuck().await;
    migrate(&world.fake, "a", "widgets");
    world.settle().await;
    assert_eq!(state(&world, "a", "Running"), "");
    world.fake.delete(MIGRATIONS, "", "m", json!({}));
    world.settle().await;
    assert_eq!(crd_state(&world).1, "True Migration a is running");
    world.fake.delete(MIGRATIONS, "", "a", json!({}));
    world.settle().await;
    assert_eq!(crd_state(&world), (json!(["v1beta1", "v1"]), "False The migration has failed".into()));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_resource_has_a_minute_to_appear() {
    let fake = cluster();
    fake.serve("widgets", false);
    migrate(&fake, "late", "widgets");
    migrate(&fake, "never", "gadgets");
    let world = start(&fake).await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(state(&world, "never", "Failed"), "");
    fake.serve("widgets", true);
    sleep(Duration::from_secs(40)).await;
    assert_eq!(state(&world, "late", "Succeeded"), "True Migration completed");
    assert_eq!(state(&world, "never", "Failed"), "True resource does not exist in discovery");
    world.stop().await;
}
