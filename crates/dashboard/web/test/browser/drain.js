// A drain goes on without its page, and ends for each of its reasons.

import assert from "node:assert/strict";
import { browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { call, signInWith } from "./team-user.js";

const CARD = "[aria-label=Drain]";
const node = kubectl("get nodes -o jsonpath={.items[0].metadata.name}");
const uid = kubectl(`get node ${node} -o jsonpath={.metadata.uid}`);
const DRAIN = `/ui/drain?node=${node}`;

const podSpec = (more) => ({
  terminationGracePeriodSeconds: 0,
  containers: [{ name: "app", image: process.env.CORTEN_TEST_IMAGE, command: ["sleep", "9999"] }],
  ...more,
});
const create = (object) => kubectl("create -f -", JSON.stringify(object));
const createPod = (name, more) =>
  create({ apiVersion: "v1", kind: "Pod", metadata: { name, labels: { app: name } }, spec: podSpec(more) });
const pods = () =>
  kubectl("get pods -o name")
    .replaceAll("pod/", "")
    .replace(/agent-\w+/, "agent")
    .split("\n");

await eventually(() => createPod("guarded"));
create({
  apiVersion: "v1",
  kind: "PersistentVolumeClaim",
  metadata: { name: "records" },
  spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Mi" } } },
});
const records = { name: "records", persistentVolumeClaim: { claimName: "records" } };
createPod("scratch", { volumes: [{ name: "data", emptyDir: {} }, records] });
const labels = { app: "agent" };
create({
  apiVersion: "apps/v1",
  kind: "DaemonSet",
  metadata: { name: "agent" },
  spec: { selector: { matchLabels: labels }, template: { metadata: { labels }, spec: podSpec() } },
});
kubectl("create poddisruptionbudget guard --selector=app=guarded --min-available=1");
kubectl("wait --for=condition=Ready pod/guarded pod/scratch --timeout=90s");
await eventually(() => assert.deepEqual(pods(), ["agent", "guarded", "scratch"]));

async function drains(user) {
  await user.button("Drain").click();
  await user.confirms("Drain");
  await user.sees("disruption budget", CARD);
}

let dashboard = await startDashboard("--port=0");
let page = await openPage(dashboard.link);
let user = userOf(page);

await user.step("a drain waits for a budget, and leaves a pod that the dialog did not warn of", async () => {
  await user.sees("Overview");
  await user.visit(`nodes/-/${node}`);
  await user.button("Drain").click();
  await user.sees("will not come back: default/guarded, default/scratch");
  await user.sees("emptyDir volumes: default/scratch");
  await user.sees(/move their volumes: default\/scratch$/);
  createPod("late", { nodeName: node });
  await user.confirms("Drain");
  await user.sees("1 of 2 pods evicted", CARD);
  await user.sees("The disruption budget guard needs", CARD);
  assert.deepEqual(pods(), ["agent", "guarded", "late"]);
});

await user.step("it shows after a reload, and a second start changes nothing", async () => {
  const { started } = await call(page, DRAIN);
  await page.reload();
  await drains(user);
  await user.sees("1 of 2 pods evicted", CARD);
  assert.equal((await call(page, DRAIN)).started, started);
  assert.deepEqual(pods(), ["agent", "guarded", "late"]);
});

await user.step("it goes on while no page is open", async () => {
  const address = page.url();
  await page.goto("about:blank");
  kubectl("delete poddisruptionbudget guard");
  await eventually(() => assert.deepEqual(pods(), ["agent", "late"]));
  await page.goto(address);
  await user.sees("left the pods that arrived later: default/late", CARD);
  await user.sees("still has 1 pod to evict", CARD);
});

await user.step("Stop ends it, and so does an uncordon from elsewhere", async () => {
  kubectl("create poddisruptionbudget guard --selector=app=late --min-available=1");
  kubectl("wait --for=condition=Ready pod/late --timeout=90s");
  await drains(user);
  await user.button("Stop the drain").click();
  await user.sees("was stopped by", CARD);
  assert.equal(kubectl(`get node ${node} -o jsonpath={.spec.unschedulable}`), "true");
  await drains(user);
  kubectl(`uncordon ${node}`);
  await user.sees("stopped, because the node was uncordoned", CARD);
});

await user.step("it is refused for another node of that name", async () => {
  assert.ok([409, 422].includes(await call(page, DRAIN, { body: { uid: "earlier", pods: [] } })));
  assert.equal(kubectl(`get node ${node} -o jsonpath={.spec.unschedulable}`), "");
});

await user.step("the end of the process leaves the node cordoned, and the next dashboard says so", async () => {
  await drains(user);
  await page.goto("about:blank");
  await dashboard.stop();
  dashboard = await startDashboard("--listen=127.0.0.1:0");
});

const READ = { "get,list,watch": "nodes,pods" };
const WRITE = { ...READ, patch: "nodes", create: "pods/eviction" };
const signIn = (name, rules) => signInWith(dashboard.origin, name, rules, `nodes/-/${node}`);
const operator = await signIn("operator", WRITE);

await operator.step("other users see and stop it only with the right to", async () => {
  await operator.sees("still has 1 pod to evict. This dashboard is not draining it.", CARD);
  await drains(operator);
  const outsider = await signIn("outsider", { "get,list,watch": "nodes" });
  await outsider.sees("The node is cordoned.", CARD);
  assert.equal(await outsider.calls(DRAIN), null);
  assert.equal(await outsider.calls(DRAIN, { method: "DELETE" }), 403);
  await outsider.page.close();
  user = await signIn("viewer", READ);
  await user.sees("by system:serviceaccount:default:operator", CARD);
  assert.equal(await user.calls(DRAIN, { method: "DELETE" }), 403);
  assert.equal(await user.calls(DRAIN, { body: { uid, pods: [] } }), 403);
  assert.equal(await user.button("Stop the drain").count(), 0);
  assert.equal((await user.calls(DRAIN)).ending, null);
});

await user.step("it ends with the session whose credentials it uses", async () => {
  await operator.button("Sign out").click();
  await user.sees("stopped, because that user's session ended", CARD);
  assert.deepEqual(pods(), ["agent", "late"]);
});

await user.step("another drain finishes, and the DaemonSet's pod stays", async () => {
  const second = await signIn("second-operator", WRITE);
  await drains(second);
  kubectl("delete poddisruptionbudget guard");
  await user.sees("The node is drained", CARD);
  await user.sees("finished.", CARD);
  assert.deepEqual(pods(), ["agent"]);
});

await browser.close();
await dashboard.stop();
