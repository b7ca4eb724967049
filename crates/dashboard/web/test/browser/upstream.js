// The dashboard on a cluster that is not Corten.

import assert from "node:assert/strict";
import { browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { MARKED_OBJECTS, MARKED_WIDGET, MARKUP, SHOP } from "./manifests.js";
import { NODE, compactEtcd, startUpstreamCluster } from "./upstream-cluster.js";

// Watches end after a few seconds. Those of ConfigMaps are served by etcd, so that a compaction expires them.
await startUpstreamCluster("--min-request-timeout=2 --watch-cache-sizes=configmaps#0");

const field = (object, path) => kubectl(`get ${object} -o jsonpath={${path}}`);
const MODE = ".spec.template.spec.containers[0].env[0].value";

const dashboard = await startDashboard("--port=0");
const page = await openPage(dashboard.link);
const { button, visit, sees, follows, confirms, step } = userOf(page);
const editor = page.getByLabel("YAML", { exact: true });

async function showsNoError() {
  await eventually(async () => {
    assert.deepEqual(await page.locator("[role=alert], .spinner, .state:has(.state-icon.bad)").allInnerTexts(), []);
  });
}

await step("the overview works, and what needs Corten is not offered", async () => {
  await sees("No problems found");
  await sees("1 of 1 ready");
  await sees("No metrics");
  await sees("Helm releases");
  await showsNoError();
  const links = page.locator("a[href^='#/-/']");
  await eventually(async () => assert.deepEqual(await links.allInnerTexts(), ["Helm releases", "Create"]));
  assert.equal(await page.getByText("Recent changes").count(), 0);
});

await step("a link to what needs Corten explains that, without an error", async () => {
  await visit("-/cluster");
  await sees("This tab is not available");
  await showsNoError();
});

await step("create, with a dry run", async () => {
  await follows("Create");
  await editor.fill(SHOP);
  await button("Dry run").click();
  await sees("Service shop can be created");
  await button("Create").click();
  await follows("Deployment shop");
  await sees("2/2");
  await showsNoError();
  assert.equal(await page.getByRole("link", { name: "History" }).count(), 0);
  await follows("Related");
  await sees("Service", ".graph");
  await follows("Events");
  await sees("ScalingReplicaSet");
});

await step("logs and the terminal", async () => {
  await follows("Logs");
  await eventually(async () => assert.equal(await page.getByText(/started shop-/).count(), 2));
  await follows("Terminal");
  const terminal = page.frameLocator("iframe");
  await terminal.getByText("/ #").first().waitFor();
  await terminal.getByRole("textbox").pressSequentially("echo $((6 * 7))$MODE\n");
  await terminal.getByText("42healthy").waitFor();
});

await step("break it with an edit, see the cause, and roll back", async () => {
  await follows("YAML");
  await button("Edit").click();
  const text = await editor.inputValue();
  await editor.fill(text.replace("replicas:", "replicaz:"));
  await button("Review changes").click();
  await sees(/unknown field .*replicaz/, "[role=alert]");
  await editor.fill(text.replace("value: healthy", "value: broken"));
  await button("Review changes").click();
  await sees("value: broken", ".diff .added");
  await sees("this cluster keeps no history", "dialog");
  await confirms("Apply");
  await editor.press("Control+Home");
  await sees("APIVersion defines the versioned schema", ".field-docs");
  await follows("Overview");
  await sees("unknown mode broken", ".problem");
  await visit("deployments.apps/default/shop");
  await button("Roll back").click();
  await confirms("Roll back");
  assert.equal(field("deployment/shop", MODE), "healthy");
  await button("Scale").click();
  await page.getByLabel("Replicas").fill("1");
  await confirms("Scale");
  assert.equal(field("deployment/shop", ".spec.replicas"), "1");
});

await step("a table in several pages stays right when its watch ends, and when it expires", async () => {
  const map = (name) => JSON.stringify({ apiVersion: "v1", kind: "ConfigMap", metadata: { name } });
  const untilRows = (count) => page.locator(`table[aria-rowcount='${count + 1}']`).waitFor();
  const metric = (name) =>
    Number(
      kubectl("get --raw /metrics").match(
        new RegExp(`^apiserver_${name}\\{.*resource="configmaps",scope="namespace".*verb="WATCH".*\\} (\\d+)$`, "m"),
      )?.[1] ?? 0,
    );
  kubectl("create -f -", Array.from({ length: 300 }, (_, number) => map(`m-${number}`)).join("\n"));
  const otherWatches = metric("longrunning_requests");
  await visit("configmaps?ns=default&q=m-");
  await untilRows(300);
  const ended = metric("request_total");
  await eventually(() => assert.ok(metric("request_total") > ended));
  kubectl("create configmap m-late");
  await untilRows(301);

  // As when a laptop sleeps: the watch ends, and its position is compacted away.
  const before = field("configmap/m-late", ".metadata.resourceVersion");
  dashboard.child.kill("SIGSTOP");
  try {
    await eventually(() => assert.equal(metric("longrunning_requests"), otherWatches));
    kubectl("delete configmap m-0 m-1 m-2");
    kubectl("create configmap m-missed");
    await compactEtcd(field("configmap/m-missed", ".metadata.resourceVersion"));
    const watch = `/api/v1/namespaces/default/configmaps?watch=1&resourceVersion=${before}`;
    assert.match(kubectl(`get --raw ${watch}`), /"code":410/);
  } finally {
    dashboard.child.kill("SIGCONT");
  }
  await untilRows(299);
  await page.getByLabel("Search", { exact: true }).fill("missed");
  await sees("m-missed");
  await showsNoError();
});

await step("a CRD has its columns and its documentation", async () => {
  const definition = MARKED_OBJECTS.find(({ kind }) => kind === "CustomResourceDefinition");
  kubectl("create -f -", JSON.stringify(definition));
  await eventually(() => kubectl("create -f -", JSON.stringify(MARKED_WIDGET)));
  await visit("widgets.example.com");
  await sees(MARKUP, "td");
  await follows("marked");
  await follows("YAML");
  await sees(MARKUP, ".field-docs");
  await button("Delete").click();
  await confirms("Delete");
  await sees("No Widgets");
});

await step("every kind has a table, and every tab of a node and a pod loads", async () => {
  const lists = await page.locator("nav[aria-label=Main] a").evaluateAll((links) => links.map(({ href }) => href));
  assert.ok(lists.length > 50, `${lists.length} kinds`);
  for (const list of new Set(lists)) {
    await page.goto(list);
    await page
      .locator(`nav a[aria-current][href='${new URL(list).hash}']`)
      .first()
      .waitFor({ state: "attached" });
    await showsNoError();
  }
  kubectl("rollout status deployment/shop");
  const pod = await eventually(() => kubectl("get pods -o name").match(/^pod\/(.*)$/)[1]);
  for (const object of [`nodes/-/${NODE}`, `pods/default/${pod}`]) {
    await visit(object);
    await sees("Details");
    for (const tab of await page.locator(".tabs a").allInnerTexts()) {
      await page.locator(".tabs").getByText(tab).click();
      await sees(tab, ".tabs [aria-current]");
      await showsNoError();
    }
  }
});

await step("a user of a team signs in with a token, and can only read", async () => {
  kubectl("create serviceaccount reader");
  kubectl("create rolebinding reader --clusterrole=view --serviceaccount=default:reader");
  const team = await startDashboard("--listen=127.0.0.1:0");
  const readerPage = await openPage(`${team.origin}/#/deployments.apps/default/shop/logs`);
  const reader = userOf(readerPage);
  for (const [token, result] of [
    ["wrong", "does not accept this token"],
    [kubectl("create token reader"), "started shop-"],
  ]) {
    await readerPage.getByLabel("Token").fill(token);
    await reader.button("Sign in").click();
    await reader.sees(result);
  }
  await reader.sees("system:serviceaccount:default:reader");
  assert.equal(await readerPage.locator(".actions button, a[href^='#/-/']").count(), 0);
  await reader.follows("Secrets");
  await reader.sees("You do not have access");
  await readerPage.close();
  await team.stop();
});

await step("a drain evicts the pod", async () => {
  await visit(`nodes/-/${NODE}`);
  await button("Drain").click();
  await button("Drain", page.getByRole("dialog")).click();
  await eventually(() => assert.equal(kubectl(`get pods --field-selector=spec.nodeName=${NODE} -o name`), ""));
  assert.equal(field(`node/${NODE}`, ".spec.unschedulable"), "true");
});

await browser.close();
await dashboard.stop();
