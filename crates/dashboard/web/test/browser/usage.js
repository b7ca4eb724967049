// The charts of a cluster that has a day of figures; see usage.rs. With CORTEN_TEST_SCREENSHOTS, it saves pictures of
// them in that directory.

import assert from "node:assert/strict";
import { browser, corten, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { checkRules, checkWidth, prepareChecks } from "./page-checks.js";

const dashboard = await startDashboard();
const page = await openPage(dashboard.link);
const { button, visit, sees, step } = userOf(page);
const card = page.getByRole("region", { name: "Usage" });
const plot = (title) => card.getByRole("slider", { name: `${title} over time` });
const reading = (title) => plot(title).getAttribute("aria-valuetext");
const marks = card.getByRole("group", { name: "Changes" }).getByRole("button");
const dialog = page.getByRole("dialog");

async function screenshot(name) {
  const directory = process.env.CORTEN_TEST_SCREENSHOTS;
  if (directory) await page.screenshot({ path: `${directory}/usage-${name}.png` });
}

/** Opens the newest mark until it has these texts. */
function findsInMark(...texts) {
  return eventually(async () => {
    await marks.last().press("Enter");
    const text = await dialog.innerText();
    await button("Close", dialog).click();
    texts.forEach((expected) => assert.match(text, expected));
    return text;
  });
}

kubectl('-n shop patch configmap/settings -p {"data":{"index.html":"slow"}}');
kubectl("-n shop create configmap unrelated");

await step("the overview shows a day, and keeps its range in the address", async () => {
  await eventually(async () => assert.equal(await plot("CPU").getAttribute("aria-valuemax"), "287"));
  await findsInMark(/unrelated/);
  await screenshot("overview");
  await button("1 h", card).click();
  await page.reload();
  await eventually(async () => assert.equal(await plot("CPU").getAttribute("aria-valuemax"), "59"));
  assert.equal(await button("1 h", card).getAttribute("aria-pressed"), "true");
});

await step("the pointer and the keyboard read values, and a gap is not zero", async () => {
  await visit("deployments.apps/shop/web");
  await eventually(async () => assert.equal(await plot("Restarts").getAttribute("aria-valuemax"), "287"));
  await plot("CPU").scrollIntoViewIfNeeded();
  const { width } = await plot("CPU").boundingBox();
  await plot("CPU").hover({ position: { x: width * (1 - 8.5 / 24), y: 20 } });
  await sees("300m", "figure[aria-label=CPU]");
  await screenshot("workload");
  await page.mouse.move(0, 0);
  await plot("Memory").press("Home");
  for (let count = 0; count < 9; count++) await plot("Memory").press("PageUp");
  await eventually(async () => assert.match(await reading("Memory"), /: \d+ MiB$/));
  for (let count = 0; count < 13; count++) await plot("Memory").press("ArrowRight");
  await eventually(async () => assert.match(await reading("CPU"), /not measured/));
});

await step("a mark leads to the diff of a ConfigMap that the workload uses", async () => {
  assert.doesNotMatch(await findsInMark(/ConfigMap settings/, /\+ +index.html: slow/), /unrelated/);
});

await step("an Ingress has its errors, and the changes of the workload behind it", async () => {
  kubectl("-n shop set env deployment/web MODE=slow");
  await visit("ingresses.networking.k8s.io/shop/web");
  await plot("Response time").scrollIntoViewIfNeeded();
  const { width } = await plot("Requests").boundingBox();
  await plot("Requests").hover({ position: { x: width * (1 - 8.5 / 24), y: 20 } });
  await sees("8/s 5xx", "figure[aria-label=Requests]");
  await marks.last().waitFor();
  await screenshot("ingress");
  await findsInMark(/Deployment web/, /MODE/, /index.html: slow/);
});

await step("nodes, namespaces, pods and claims have charts, also on a phone", async () => {
  await page.setViewportSize({ width: 360, height: 740 });
  await page.emulateMedia({ colorScheme: "dark" });
  kubectl("-n shop rollout status deployment/web");
  const nameOf = (words) => kubectl(`get ${words} --sort-by=.metadata.creationTimestamp -o name`).split("/").at(-1);
  for (const [path, title] of [
    [`nodes/-/${nameOf("nodes")}`, "Restarts"],
    ["namespaces/-/shop", "Restarts"],
    [`pods/shop/${nameOf("pods -n shop")}`, "Restarts"],
    ["persistentvolumeclaims/shop/data", "Free on its disk"],
  ]) {
    await visit(path);
    await page.getByRole("heading", { level: 1, name: path.split("/").at(-1), exact: true }).waitFor();
    await plot(title).waitFor();
    await marks.last().scrollIntoViewIfNeeded();
    assert.equal(await card.evaluate((element) => element.scrollWidth - element.clientWidth), 0, path);
  }
  await screenshot("phone");
  await prepareChecks(page);
  assert.deepEqual(await checkRules(page, "dark"), []);
  await marks.last().press("Enter");
  await dialog.waitFor();
  assert.deepEqual([await checkRules(page, "dark"), await checkWidth(page)], [[], []]);
  await button("Close", dialog).click();
});

await step("with recording off, the charts are live", async () => {
  corten(["down", "--grace-period=0"]);
  corten(["up", "--detach", "--usage-retention=0"]);
  await visit("");
  await page.reload();
  await plot("Memory").waitFor();
  assert.equal(await button("1 h", card).count(), 0);
});

await dashboard.stop();
await browser.close();
