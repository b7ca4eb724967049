//! Table columns for `apiextensions.k8s.io`.

use ordered::StableSort;
use tree::Value;

use super::cell::{condition, is_true, joined, list, name, string, text};
use super::{Column, Columns, Kinds, NAME};

pub(super) static KINDS: Kinds = &[(
    "CustomResourceDefinition",
    Columns::new(
        &[
            NAME,
            Column::text("Scope", "Cluster or Namespaced."),
            Column::text("Versions", "The served versions."),
            Column::new("Created At", "date", "Time at which the object was created."),
            Column::wide("Group", "The API group."),
            Column::wide("Kind", "The kind of the custom objects."),
            Column::wide("ShortNames", "Short names for the resource."),
            Column { priority: 1, ..Column::flag("Established", "Whether the resource is served.") },
        ],
        |o, _| {
            let (spec, names) = (&o["spec"], &o["spec"]["names"]);
            vec![
                name(o),
                text(&spec["scope"]),
                served_versions(spec).into(),
                text(&o["metadata"]["creationTimestamp"]),
                text(&spec["group"]),
                text(&names["kind"]),
                joined(&names["shortNames"]).into(),
                is_true(condition(o, "Established")).into(),
            ]
        },
    ),
)];

fn served_versions(spec: &Value) -> String {
    let label = |version: &Value| {
        format!("{}{}", string(&version["name"]), if version["storage"] == true { "(storage)" } else { "" })
    };
    let served = list(&spec["versions"]).iter().filter(|version| version["served"] == true);
    let mut labels: Vec<String> = served.map(label).collect();
    labels.stable_sort();
    labels.join(",")
}

#[cfg(test)]
mod tests {
    use tree::json;

    #[test]
    fn a_crds_row() {
        let versions = json!([{"name": "v2", "served": true}, {"name": "v0"}, {"name": "v1", "served": true, "storage": true}]);
        let crd = json!({"metadata": {"name": "as.b.c", "creationTimestamp": "2026-01-02T03:04:05Z"},
            "spec": {"scope": "Cluster", "group": "b.c", "names": {"kind": "A", "shortNames": ["x", "y"]}, "versions": versions},
            "status": {"conditions": [{"type": "Established", "status": "True"}]}});
        let columns = crate::columns::columns("apiextensions.k8s.io", "CustomResourceDefinition");
        let expected =
            json!(["as.b.c", "Cluster", "v1(storage),v2", "2026-01-02T03:04:05Z", "b.c", "A", "x,y", true]);
        assert_eq!(json!((columns.cells)(&crd, jiff::Timestamp::UNIX_EPOCH)), expected);
    }
}
