import assert from "node:assert/strict";
import { test } from "node:test";
import { age, bytes, cores, parseQuantity, toneOf } from "../src/lib/format.js";
import { defaultContainer, isEventOf, podLimits } from "../src/lib/objects.js";
import { Rows } from "../src/lib/rows.js";
import { fieldSelector, podSelector } from "../src/lib/selectors.js";
import { describeField, fieldAt } from "../src/object/field-path.js";
import { parseLogLine } from "../src/object/log-line.js";
import { relate } from "../src/object/relations.js";

test("quantities, ages and statuses", () => {
  assert.deepEqual(
    ["250m", "2", "1Ki", "1e3", "5000000n", "x"].map((text) => parseQuantity(text)),
    [0.25, 2, 1024, 1000, 0.005, NaN],
  );
  assert.deepEqual(
    [bytes(0), bytes(1536), cores(0.25), cores(1), cores(2.5)],
    ["0 B", "1.5 KiB", "250m", "1 core", "2.5 cores"],
  );
  assert.deepEqual(
    [90, 7200, 200_000].map((seconds) => age(1000, 1000 + seconds * 1000)),
    ["90s", "2h", "2d"],
  );
  assert.deepEqual(["Running", "Init:Error", "NotReady", "1/3", "3/3"].map(toneOf), [
    "good",
    "bad",
    "bad",
    "warn",
    "plain",
  ]);
});

test("selectors", () => {
  const matchExpressions = [
    { key: "b", operator: "NotIn", values: ["1", "2"] },
    { key: "c", operator: "DoesNotExist" },
  ];
  const template = { spec: { containers: [] } };
  assert.equal(
    podSelector({ spec: { selector: { matchLabels: { a: "1" }, matchExpressions }, template } }),
    "a=1,b notin (1,2),!c",
  );
  assert.equal(podSelector({ apiVersion: "v1", kind: "Service", spec: { selector: { a: "1" } } }), "a=1");
  assert.equal(podSelector({ kind: "PersistentVolumeClaim", spec: { selector: { matchLabels: { a: "1" } } } }), "");
  assert.equal(fieldSelector({ "metadata.name": "a,b=c" }), "metadata.name=a\\,b\\=c");
});

test("rows follow lists and changes from several namespaces", () => {
  const row = (key, size, deleted = false) => {
    const [namespace, name] = key.split("/");
    return { cells: [name, size], deleted, object: { metadata: { namespace, name, labels: { size } } } };
  };
  const columns = [{ name: "Name", format: "name" }, { name: "Size" }];
  const list = (...rows) => ({ beginsList: true, endsList: true, columns, rows });
  const rows = new Rows();
  const keys = (view) =>
    rows
      .select({ sort: "", descending: false, search: "", ...view })
      .map(({ key }) => key)
      .join(" ");
  rows.apply("b", list(row("b/x", "2Gi")), 0);
  rows.apply("a", list(row("a/y", "10Gi"), row("a/z", "512Mi")), 0);
  assert.equal(keys(), "a/y a/z b/x");
  assert.equal(keys({ sort: "Size" }), "a/z b/x a/y");
  rows.apply("a", { rows: [row("a/z", "1Ti"), row("a/y", "", true), row("a/y", "1Mi")] }, 0);
  assert.equal(keys({ sort: "Size", descending: true }), "a/z b/x a/y");
  assert.equal(keys({ search: "SIZE=1ti a/" }), "a/z");
  // What was deleted during an outage is missing from the next list.
  rows.apply("a", list(row("a/y", "1Mi")), 0);
  assert.equal(keys(), "a/y b/x");
});

test("columns sort by value", () => {
  for (const sorted of [
    ["9s", "45s", "2m30s", "10m", "3h5m", "2d"],
    ["10m", "3h5m"],
    ["250m", "1", "1500m"],
    ["10.0.0.9", "10.0.0.10", "10.0.1.2", "<none>"],
    ["fd00::9", "fd00::a", "fd00::10"],
    ["v1.9.0", "v1.10.0"],
  ]) {
    const rows = new Rows();
    const sent = sorted.map((cell, index) => ({ cells: [cell], object: { metadata: { name: `${9 - index}` } } }));
    rows.apply("", { beginsList: true, endsList: true, columns: [{ name: "Value" }], rows: sent }, 0);
    const shown = rows.select({ sort: "Value", descending: false, search: "" });
    assert.deepEqual(
      shown.map(({ cells }) => cells[0]),
      sorted,
    );
  }
});

test("a pod has a limit only if nothing in it is unlimited", () => {
  const limited = { resources: { limits: { memory: "64", cpu: "1" } } };
  for (const [spec, cpu, memory] of [
    [{ containers: [limited, limited], initContainers: [{}] }, 2, 128],
    [{ containers: [limited, {}] }, 0, 0],
    [{ containers: [limited, { resources: { limits: { cpu: "1" } } }] }, 2, 0],
    [{ containers: [limited], initContainers: [{ restartPolicy: "Always" }] }, 0, 0],
    [{ containers: [limited], initContainers: [{ restartPolicy: "Always", ...limited }] }, 2, 128],
    [{ containers: [{}, {}], ...limited }, 1, 64],
  ]) {
    assert.deepEqual(podLimits({ spec }), { cpu, memory });
  }
});

test("the default container is one that all pods name and have", () => {
  const pod = (name) => ({
    metadata: { annotations: { "kubectl.kubernetes.io/default-container": name } },
    spec: { containers: [{ name: "proxy" }, { name: "app" }] },
  });
  const cases = [["app"], ["app", "app"], ["app", "proxy"], ["typo"], [undefined], []];
  assert.deepEqual(
    cases.map((names) => defaultContainer(names.map(pod)) ?? ""),
    ["app", "app", "", "", "", ""],
  );
});

test("events of an earlier object with the same name are left out", () => {
  const metadata = { name: "a", uid: "new", annotations: { "kubernetes.io/config.mirror": "hash" } };
  const matching = (kind) =>
    ["new", "old", "a", "hash", undefined].filter((uid) => isEventOf({ involvedObject: { uid } }, { kind, metadata }));
  assert.deepEqual(matching("Pod"), ["new", "hash", undefined]);
  assert.deepEqual(matching("Node"), ["new", "a", undefined]);
});

test("log lines", () => {
  assert.deepEqual(parseLogLine("2030-01-01T02:00:00.5+02:00 \x1b[31mred\x1b[0m\r"), {
    time: "2030-01-01T00:00:00.500000000Z",
    text: "red",
    json: undefined,
  });
  const { json } = parseLogLine('2030-01-01T00:00:00Z {"level":50,"msg":"no","user":{"id":1}}');
  assert.deepEqual(json, { level: "error", message: "no", fields: [["user", '{"id":1}']] });
  assert.deepEqual(parseLogLine("{broken"), { time: "", text: "{broken", json: undefined });
});

test("the field at the cursor and its documentation", () => {
  const text =
    "kind: Other\n---\napiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - name: a\n    args:\n    - x\n    imag: b";
  const keysAt = (line) => fieldAt(text, line).keys.join(".");
  assert.deepEqual([4, 6, 8, 9].map(keysAt), [
    "spec",
    "spec.containers.name",
    "spec.containers.args",
    "spec.containers.imag",
  ]);
  const schemas = {
    Pod: {
      "x-kubernetes-group-version-kind": [{ group: "", version: "v1", kind: "Pod" }],
      properties: {
        spec: { properties: { containers: { items: { allOf: [{ $ref: "#/components/schemas/Container" }] } } } },
      },
    },
    Container: { type: "object", properties: { name: { type: "string", description: "Its name." } } },
  };
  assert.equal(describeField(schemas, fieldAt(text, 6)).description, "Its name.");
  assert.equal(describeField(schemas, fieldAt(text, 9)).unknown, "imag");
  assert.equal(describeField(schemas, fieldAt(text, 0)), undefined);
});

const isNamespaced = ({ kind }) => kind !== "Node";

test("a graph tells objects apart by namespace and group", () => {
  const pod = (namespace, apiVersion, kind, name) => ({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { namespace, name: "db-0", ownerReferences: [{ apiVersion, kind, name }] },
    spec: { nodeName: "n", containers: [] },
  });
  const pods = [
    pod("a", "apps/v1", "StatefulSet", "db"),
    pod("b", "apps/v1", "StatefulSet", "db"),
    pod("c", "v1", "Node", "n"),
  ];
  pods[0].metadata.ownerReferences.push({ apiVersion: "example.com/v1", kind: "StatefulSet", name: "db" });
  const { columns } = relate({ apiVersion: "v1", kind: "Node", metadata: { name: "n" } }, pods, isNamespaced);
  assert.deepEqual(
    columns.map((column) => column.map(({ namespace, name }) => `${namespace}/${name}`).join(" ")),
    ["a/db a/db b/db", "a/db-0 b/db-0 c/db-0", "/n"],
  );
});

test("a graph has what leads to an object and what it uses, but no bystanders", () => {
  const object = (apiVersion, kind, name, spec, metadata) => ({
    apiVersion,
    kind,
    spec,
    metadata: { name, ...metadata },
  });
  const ownedBy = (kind, name) => ({
    ownerReferences: [{ apiVersion: "apps/v1", kind, name }],
    labels: { app: "web" },
  });
  const podSpec = { nodeName: "n", containers: [{ envFrom: [{ secretRef: { name: "key" } }] }] };
  const deployment = object("apps/v1", "Deployment", "web", {});
  const others = [
    object("networking.k8s.io/v1", "Ingress", "in", { defaultBackend: { service: { name: "web" } } }),
    object("v1", "Service", "web", { selector: { app: "web" } }),
    object("v1", "Service", "external", {}),
    object("apps/v1", "ReplicaSet", "web-new", { replicas: 1 }, ownedBy("Deployment", "web")),
    object("apps/v1", "ReplicaSet", "web-old", { replicas: 0 }, ownedBy("Deployment", "web")),
    object("v1", "Pod", "web-1", podSpec, ownedBy("ReplicaSet", "web-new")),
    object("v1", "Pod", "bystander", podSpec),
  ];
  const { columns } = relate(deployment, others, isNamespaced);
  const expected = ["Ingress/in", "Deployment/web Service/web", "ReplicaSet/web-new", "Pod/web-1", "Node/n Secret/key"];
  assert.deepEqual(
    columns.map((column) => column.map(({ kind, name }) => `${kind}/${name}`).join(" ")),
    expected,
  );
});
