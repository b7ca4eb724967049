import assert from "node:assert/strict";
import { test } from "node:test";
import { managerOf, releasesOf } from "../src/helm/records.js";
import { isShellMissing, newDebugContainer } from "../src/object/debug-container.js";

const row = (name, version, status, created = "2001-01-01T00:00:00Z") => ({
  namespace: "shop",
  name: `sh.helm.release.v1.${name}.v${version}`,
  created,
  labels: [`name=${name}`, `version=${version}`, `status=${status}`, "owner=helm"],
});

test("records are grouped by driver and name, with the latest first", () => {
  const releases = releasesOf({
    secret: [row("web", 9, "deployed"), row("web", 10, "pending-upgrade"), { ...row(), labels: ["owner=helm"] }],
    configmap: [row("web", 1, "failed", "2002-01-01T00:00:00Z")],
  });
  assert.deepEqual(
    releases.map(({ revisions }) => revisions.map(({ number, status }) => `${number} ${status}`)),
    [["1 Failed"], ["10 Pending upgrade", "9 Deployed"]],
  );
});

test("a HelmChart manages the release of its name where it has installed it", () => {
  const [release] = releasesOf({ secret: [row("web", 1, "deployed")], configmap: [] });
  const spec = { targetNamespace: "shop" };
  for (const [metadata, rest, manages] of [
    [{}, { spec }, true],
    [{ namespace: "shop" }, { spec: {} }, true],
    [{}, { spec: {} }, false],
    [{ name: "other" }, { spec }, false],
    [{}, { spec: { ...spec, driver: "configmap" } }, false],
    [{ annotations: { "helmcharts.helm.cattle.io/unmanaged": "" } }, { spec }, false],
    [{}, { spec, status: { progress: { location: { namespace: "old", driver: "secret" } } } }, false],
  ]) {
    const chart = { metadata: { name: "web", namespace: "kube-system", ...metadata }, ...rest };
    assert.equal(Boolean(managerOf([chart], release)), manages, JSON.stringify(chart));
  }
});

test("a missing shell is recognized in the words of each runtime", () => {
  const containerd = 'failed to exec in container: failed to start exec "f83e": OCI runtime exec failed:';
  for (const [message, isMissing] of [
    [
      `${containerd} exec failed: unable to start container process: exec: "sh": executable file not found in $PATH`,
      true,
    ],
    [String.raw`starting container process caused "exec: \"sh\": executable file not found in $PATH": unknown`, true],
    [`${containerd} executable file \`sh\` not found in $PATH: No such file or directory`, true],
    [`${containerd} open /proc/self/fd: no such file or directory`, false],
    ['exec: "helm": executable file not found in $PATH', false],
    ["command terminated with non-zero exit code: 127", false],
  ]) {
    assert.equal(isShellMissing(message), isMissing, message);
  }
});

test("a debug container has its target's user and restrictions, but not its privileges", () => {
  const capabilities = { drop: ["ALL"] };
  for (const [ofPod, own, user, expected] of [
    [undefined, undefined, undefined, {}],
    [undefined, { privileged: true, capabilities }, { uid: 7, gid: 8 }, { capabilities, runAsUser: 7, runAsGroup: 8 }],
    [{ runAsNonRoot: true }, undefined, undefined, { runAsUser: 65532 }],
    [{ runAsUser: 1, runAsGroup: 2 }, { runAsUser: 3 }, undefined, { runAsUser: 3, runAsGroup: 2 }],
  ]) {
    const pod = {
      spec: { securityContext: ofPod, containers: [{ name: "app", securityContext: own }] },
      status: { containerStatuses: [{ name: "app", user: { linux: user } }] },
    };
    const { securityContext } = newDebugContainer(pod, { name: "debugger", image: "tools", target: "app" });
    assert.deepEqual(JSON.parse(JSON.stringify(securityContext)), expected);
  }
});
