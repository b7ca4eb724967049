// Each kind of file fails to arrive once, and the page comes up without the user's help.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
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

for (const pattern of ["**/cluster/machines.js", "**/cluster.css*"]) {
  await step(`${pattern} is dropped, of a page that loads on demand`, async () => {
    await page.reload();
    await sees("No problems found");
    wasRepeated = await drop(page, pattern);
    await visit("-/cluster");
    await sees("Add a machine");
    await wasRepeated();
    await page.unrouteAll();
    await visit("");
  });
}

await step("a module of the terminal's frame is dropped", async () => {
  kubectl("apply -f -", SHOP);
  kubectl("rollout status deployment/shop");
  wasRepeated = await drop(page, "**/xterm.mjs");
  await visit("deployments.apps/default/shop/terminal");
  await page.frameLocator("iframe").getByText("/ #").first().waitFor();
  await wasRepeated();
});

await step(
  "while an SSH tunnel is down, the page opens no WebSocket, which Firefox would punish with a delay",
  async () => {
    const other = await startDashboard("--port=0");
    const [connections, refused] = [new Set(), []];
    let isDown = false;
    const tunnel = createServer((client) => {
      client.on("error", () => {});
      if (isDown) return client.once("data", (data) => refused.push(String(data).split(" ")[1]) && client.destroy());
      const server = connect(new URL(other.origin).port, "127.0.0.1").on("error", () => client.destroy());
      client.pipe(server).pipe(client);
      connections.add(client).add(server);
    });
    await once(tunnel.listen(0, "127.0.0.1").unref(), "listening");
    const far = await openPage(other.link.replace(other.origin, `http://127.0.0.1:${tunnel.address().port}`));
    const user = userOf(far);
    await user.follows("ConfigMaps");
    await user.sees("kube-root-ca.crt");
    isDown = true;
    connections.forEach((connection) => connection.destroy());
    await user.sees("Disconnected.");
    refused.length = 0;
    kubectl("create configmap meanwhile");
    await eventually(() => assert.ok(refused.filter((path) => path === "/k8s/version").length > 4));
    assert.deepEqual(
      refused.filter((path) => path.startsWith("/ui/table")),
      [],
    );
    isDown = false;
    await user.sees("meanwhile");
    await far.close();
    await other.stop();
  },
);

await browser.close();
await dashboard.stop();
