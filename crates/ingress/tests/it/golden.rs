//! Entries of the table as a node saves them in format 1. The keys in the sample were made for these tests.

use ingress::model::TableUpdate;
use serde_json::value::RawValue;

#[test]
fn saved_entries_of_format_1_are_read() {
    let lines = Vec::from_iter(include_str!("../golden/routes-1.jsonl").lines());
    assert!(!lines.is_empty());
    for line in lines {
        let (key, value): (String, Box<RawValue>) = serde_json::from_str(line).unwrap();
        let (update, errors) = TableUpdate::decode([(&*key, Some(&*value))]);
        assert!(errors.is_empty(), "{errors:?}");
        assert!(matches!(&update.encode()[..], [(same, Some(_))] if *same == key), "{key}");
    }
}
