//! Round-trip tests of trees of all shapes.

use std::sync::Arc;

use proptest::prelude::*;

use super::Error;
use super::contents::plain;
use super::file::Database;
use super::write::{self, Buckets};
use crate::disk::{Disk, SimDisk};

type Items = Vec<(Vec<u8>, Vec<u8>)>;

/// Writes the buckets, reads them back, and checks that every page is accounted for.
fn check(buckets: &[(&str, Items)]) {
    let fill = |file: &mut Buckets<'_>| {
        buckets.iter().try_for_each(|(name, items)| {
            file.bucket(name.as_bytes(), |bucket| {
                items.iter().try_for_each(|(key, value)| bucket.put(key, value))
            })
        })
    };
    let shape = write::measure(&fill).expect("measured");
    let mut bytes = Vec::new();
    write::write(shape, &mut bytes, &fill).expect("written");
    assert_eq!(bytes.len() as u64, shape.size());
    let file = SimDisk::new().create("db").expect("a file");
    file.write_at(0, &bytes).expect("written");
    let database = Database::open(Arc::clone(&file)).expect("opens");
    let mut seen = database.seen();
    let found = database.buckets(&mut seen).expect("buckets");
    assert!(found.iter().map(|(name, _)| name).eq(buckets.iter().map(|(name, _)| name)));
    for ((_, items), (name, bucket)) in buckets.iter().zip(&found) {
        let mut read = database.entries(bucket, &mut seen).expect("entries");
        for (key, value) in items {
            let (found, content) = plain(read.next().expect("an entry").expect("sound")).expect("no bucket");
            assert!(found == key && content == value, "{name:?} {key:?}");
        }
        assert!(read.next().is_none());
    }
    database.check_free(seen).expect("every page is in use");
}

fn items(count: u32, key: usize, value: usize) -> Items {
    let item = |n: u32| {
        let mut name = n.to_be_bytes().to_vec();
        name.resize(key, b'k');
        (name, vec![n as u8; value])
    };
    (0..count).map(item).collect()
}

#[test]
fn shapes() {
    check(&[]);
    check(&[("empty", vec![])]);
    check(&[("a", items(1, 4, 0)), ("b", items(20, 4, 10)), ("c", items(100, 8, 3))]);
    // Three levels, of short and of long keys.
    check(&[("deep", items(60_000, 17, 30)), ("long", items(3000, 1300, 5))]);
    // Overflow pages, of branches too.
    check(&[("large", items(9, 32_768, 3_000_000)), ("more", items(40, 30_000, 100))]);
    // Counts just above and below a branch's capacity.
    for count in 160..180 {
        check(&[("edge", items(count, 9, 2100))]);
    }
}

#[test]
fn what_does_not_fit_is_refused() {
    let check = |items: Items, expected: &str| {
        let fill = |file: &mut Buckets<'_>| {
            file.bucket(b"b", |bucket| items.iter().try_for_each(|(key, value)| bucket.put(key, value)))
        };
        let error = write::measure(&fill).expect_err(expected);
        assert_eq!(error.to_string(), expected);
    };
    let keys = "database keys must be 1 to 32768 bytes long";
    check(vec![(vec![], vec![])], keys);
    check(items(1, 32_769, 0), keys);
    check(vec![(b"b".to_vec(), vec![]), (b"a".to_vec(), vec![])], &Error::Order.to_string());
    check(vec![(b"b".to_vec(), vec![]), (b"b".to_vec(), vec![])], &Error::Order.to_string());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn anything_comes_back(items in prop::collection::btree_map(
        prop::collection::vec(any::<u8>(), 1..900), prop::collection::vec(any::<u8>(), 0..3000), 0..200)) {
        check(&[("a", items.clone().into_iter().collect()), ("b", items.into_iter().take(3).collect())]);
    }
}
