// Gives every page something to show, with names that are hard to fit.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { TIMEOUT_MS, corten, eventually, kubectl } from "./harness.js";
import { MARKED_OBJECTS, MARKED_WIDGET, SHOP, TWO_CONTAINERS } from "./manifests.js";

export const LONG_NAME = `a-${"long".repeat(10)}-name`;

const WITH_VOLUME = `apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: database}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: database
    image: ${process.env.CORTEN_TEST_IMAGE}
    command: [sleep, "3600"]
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
`;

function installRelease(directory) {
  mkdirSync(`${directory}/templates`, { recursive: true });
  writeFileSync(`${directory}/Chart.yaml`, "{apiVersion: v2, name: greeter, version: 1.0.0, appVersion: '2'}");
  writeFileSync(`${directory}/templates/NOTES.txt`, LONG_NAME.repeat(3));
  writeFileSync(
    `${directory}/templates/map.yaml`,
    "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: greeting\ndata:\n  text: {{ .Values.text }}\n",
  );
  for (const text of ["hello", LONG_NAME]) {
    execFileSync(process.env.CORTEN_TEST_HELM, ["upgrade", "--install", LONG_NAME, directory, `--set=text=${text}`]);
  }
}

/** Usage is recorded once a minute, and CPU time needs two samples. Until then, a page has no charts. */
async function waitForFigures(query) {
  const lines = () => JSON.parse(kubectl(`get --raw /corten/v1/usage?${query}&sinceSeconds=3600`)).lines;
  await eventually(() => assert.notDeepEqual(lines(), {}), 120_000 + TIMEOUT_MS);
}

/** The cluster has a backup repository, and the image without a shell. */
export async function fillCluster() {
  using files = mkdtempDisposableSync(`${tmpdir()}/full-cluster`);
  await eventually(() => kubectl("get serviceaccount/default"));
  kubectl("apply -f -", `${SHOP.replaceAll("shop", LONG_NAME)}---\n${WITH_VOLUME}`);
  kubectl("apply -f -", [TWO_CONTAINERS, ...MARKED_OBJECTS.map((one) => JSON.stringify(one))].join("\n"));
  await eventually(() => kubectl("apply -f -", JSON.stringify(MARKED_WIDGET)));
  kubectl("run no-shell --image=e2e.local/no-shell:1");
  installRelease(`${files.path}/chart`);
  corten(["user", "add", "alice", "--role=view"]);
  kubectl(`set env deployment/${LONG_NAME} NOTE=${LONG_NAME.repeat(3)}`);
  kubectl(`rollout status deployment/${LONG_NAME}`);
  await eventually(() => kubectl("wait pod/database pod/no-shell --for=condition=Ready"));
  corten(["backup", "create"]);
  await waitForFigures("resource=nodes");
  await waitForFigures("resource=pods&namespace=default");
}
