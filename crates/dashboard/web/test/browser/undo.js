// The timeline and its undo. The caller provides the namespace `shop` with a database, and a backup of it.

import assert from "node:assert/strict";
import { browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";

const dashboard = await startDashboard("--port=0");
const page = await openPage(dashboard.link);
const { button, visit, sees, confirms, step } = userOf(page);
const dialog = page.getByRole("dialog");
const row = (text) => page.locator(".change", { has: page.locator("summary", { hasText: text }) });
const field = (object, path) => kubectl(`get ${object} -o jsonpath={${path}}`);
const createMaps = (prefix, count) => {
  const item = (_, number) => ({ apiVersion: "v1", kind: "ConfigMap", metadata: { name: `${prefix}-${number}` } });
  kubectl(
    "create -f -",
    JSON.stringify({ apiVersion: "v1", kind: "List", items: Array.from({ length: count }, item) }),
  );
};

await step("an image is reverted alone, after a label", async () => {
  kubectl("create deployment web --image=good --replicas=0");
  kubectl("set image deployment/web good=bad");
  kubectl("label deployment/web team=a");
  await sees("Overview");
  await visit("deployments.apps/default/web/history");
  await row("image").locator("summary").click();
  for (const tab of ["Events", "History"]) await page.getByLabel("Tabs").getByRole("link", { name: tab }).click();
  await button("Undo only this change").click();
  await sees("image: good", "dialog .added");
  assert.doesNotMatch(await dialog.locator(".removed").innerText(), /team/);
  await confirms("Undo");
  assert.equal(field("deployment/web", ".spec.template.spec.containers[0].image"), "good");
  assert.equal(field("deployment/web", ".metadata.labels.team"), "a");
});

await step("a later change of the same field is named", async () => {
  kubectl("label deployment/web team=b --overwrite");
  await eventually(async () => assert.equal(await row("labels.team").count(), 2));
  const older = row("labels.team").last();
  if ((await older.getAttribute("open")) === null) await older.locator("summary").click();
  await button("Undo only this change", older).click();
  await sees("a later change also changed metadata.labels.team", "dialog [role=alert]");
  assert.equal(await button("Undo", dialog).isDisabled(), true);
  await confirms("Cancel");
});

await step("rows name their namespace, and new changes leave those that are shown", async () => {
  await visit("-/changes");
  for (const namespace of ["default", "shop"]) kubectl(`create configmap twin -n ${namespace}`);
  await row("twin in default").waitFor();
  await row("twin in shop").waitFor();
  createMaps("burst", 60);
  await row("burst-59 ").waitFor();
  assert.equal(await row("twin in").count(), 2);
});

await step("an expanded row and its dialog outlast the changes that push it out", async () => {
  await visit("");
  kubectl("label configmap/twin a=b");
  await row("labels").locator("summary").click();
  await button("Undo this change").click();
  await sees("a: b", "dialog .removed");
  createMaps("later", 6);
  await row("later-5 ").waitFor();
  await confirms("Undo");
  await sees("a: b", ".change .added");
  assert.equal(field("configmap/twin", ".metadata.labels"), "");
});

await step("a deleted namespace comes back with its objects, on a phone and by keyboard", async () => {
  kubectl("create secret generic newer -n shop");
  kubectl("delete namespace shop");
  await page.setViewportSize({ width: 360, height: 740 });
  await page.emulateMedia({ colorScheme: "dark" });
  await visit("namespaces/-/shop/history");
  await button("Bring back with its objects").press("Enter");
  await sees("Objects from backup", "dialog");
  await sees("data-db-0, log-db-0", "dialog");
  await sees("secret/newer: the history keeps no values", "dialog");
  assert.ok(await dialog.evaluate((element) => element.scrollWidth <= element.clientWidth));
  await button("Bring back", dialog).press("Enter");
  await sees("Namespace shop is back", "dialog");
  await sees("secret/newer", "dialog");
  await confirms("Close");
  assert.equal(kubectl("get configmap/twin -n shop -o name"), "configmap/twin");
});

await browser.close();
await dashboard.stop();
