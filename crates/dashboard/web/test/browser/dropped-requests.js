// Each kind of file fails to arrive once, and the page comes up without the user's help.

import assert from "node:assert/strict";
import { browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { SHOP } from "./manifests.js";

const dashboard = await startDashboard("--port=0");

/** Drops the next requests for `pattern`. Returns a function that checks that all of them were made. */
async function drop(page, pattern, times = 1) {
  let dropped = 0;
  await page.route(pattern, (route) => (dropped++ < times ? route.abort("connectionreset") : route.fallback()));
  return () => eventually(() => assert.ok(dropped > times, `${pattern} was not requested again`));
}

let wasRepeated;
const page = await openPage(dashboard.link, {
  prepare: async (page) => (wasRepeated = await drop(page, "**/lib/rows.js")),
});
const { step, sees, visit } = userOf(page);

await step("a module is dropped while the link is opened, which works only once", async () => {
  await sees("No problems found");
  await wasRepeated();
});

for (const pattern of ["**/main.js", "**/preact.mjs", "**/shell.css", "**/ui/resources"]) {
  await step(`${pattern} is dropped`, async () => {
    wasRepeated = await drop(page, pattern);
    await page.reload();
    await wasRepeated();
    await sees("No problems found");
    await eventually(async () =>
      assert.equal(await page.evaluate("getComputedStyle(document.querySelector('.shell')).display"), "grid"),
    );
    await page.unrouteAll();
  });
}

await step("the page says what it waits for, and does not reload while the server is away", async () => {
  let [isAway, probes] = [true, 0];
  await page.route("**/main.js", (route) => (isAway ? route.abort() : route.fallback()));
  await page.route(`${dashboard.origin}/`, (route) =>
    isAway && !route.request().isNavigationRequest() ? (probes++, route.abort()) : route.fallback(),
  );
  await page.reload();
  await eventually(() => assert.ok(probes > 1));
  await sees("A part of this page did not arrive");
  isAway = false;
  await sees("No problems found");
  await page.unrouteAll();
});

await step("a module of the terminal's frame is dropped", async () => {
  kubectl("apply -f -", SHOP);
  kubectl("rollout status deployment/shop");
  wasRepeated = await drop(page, "**/xterm.mjs");
  await visit("deployments.apps/default/shop/terminal");
  await page.frameLocator("iframe").getByText("/ #").first().waitFor();
  await wasRepeated();
});

await browser.close();
await dashboard.stop();
