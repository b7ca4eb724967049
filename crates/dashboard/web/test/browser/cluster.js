// The Cluster page, on one server with the namespace shop, the manual's roles, and no repository yet.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { appendFileSync, readFileSync, writeFileSync } from "node:fs";
import { promisify } from "node:util";
import { browser, corten, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";

const { CORTEN, HOME, REPOSITORY_SETTINGS } = process.env;
const dashboard = await startDashboard("--port=0");
const page = await openPage(dashboard.link);
const { button, visit, sees, follows, confirms, step } = userOf(page);
const inPod = (script) => eventually(() => corten(["kubectl", "exec", "-n", "shop", "db", "--", "sh", "-ec", script]));
const tabsOf = (page) => page.getByRole("navigation", { name: "Tabs" }).getByRole("link");
const dashboards = [dashboard];

async function openAs(kubeconfig) {
  dashboards.push(await startDashboard("--port=0", `--kubeconfig=${kubeconfig}`));
  return openPage(dashboards.at(-1).link);
}

await step("the machine is listed, and the command that adds one has a real token", async () => {
  await follows("Cluster");
  await sees("Server", ".records");
  await sees("Ready", ".records");
  await button("Add a machine").click();
  await confirms("Create the command");
  assert.match(await page.locator(".command code").innerText(), /^corten join https:\/\/\S+ --token \S+$/);
  const [token] = JSON.parse(corten(["token", "list", "-o", "json"]));
  assert.ok(Date.parse(token.expires) > Date.now());
  await sees(`corten token delete ${token.id}`);
});

await step("without a repository, the page says how to set one, and notices it", async () => {
  await follows("Backups");
  await sees("No repository is set");
  assert.equal(await button("Back up now").count(), 0);
  appendFileSync(`${HOME}/config.yaml`, REPOSITORY_SETTINGS);
  await sees("No backups yet");
});

await step("a backup goes on while the page is closed, and a second one is refused", async () => {
  await inPod("echo saved >/data/file; touch /data/hold");
  await button("Back up now").click();
  await confirms("Back up");
  await sees("created a repository", ".operation");
  await button("Back up now").click();
  await button("Back up", page.getByRole("dialog")).click();
  await sees("a backup is running on", "dialog");
  const address = page.url();
  await page.goto("about:blank");
  await inPod("rm /data/hold");
  await eventually(() => assert.match(corten(["backup", "ls"]), /complete/));
  await page.goto(address);
  await sees("Succeeded", ".operation");
  await sees("saved backup", ".operation");
  await sees("Complete", ".records");
});

await step("a deleted namespace is restored with its data, by keyboard", async () => {
  kubectl("delete namespace shop");
  await page.getByRole("button", { name: /^Restore a namespace from/ }).press("Enter");
  await page.getByLabel("Namespace", { exact: true }).and(page.locator(":focus")).waitFor();
  await page.keyboard.type("shop");
  await page.keyboard.press("Enter");
  await sees(/restored \d+ objects in namespace shop/, ".operation");
  assert.equal(await inPod("cat /data/file"), "saved");
});

await step("volumes show their use, and certificates their expiry", async () => {
  await follows("Volumes");
  await sees("shop/data", ".records");
  await sees(/B of 1 GiB/, ".records");
  await button("Move shop/data").click();
  await confirms("Move");
  await sees("shop/data is on", ".operation");
  await follows("Certificates");
  await sees("apiserver", ".records");
  await sees(/in 36\dd/, ".records");
});

await step("a new user's kubeconfig is downloaded, and that user has no Cluster page", async () => {
  await follows("Users");
  await button("Add a user").click();
  await page.getByLabel("Name", { exact: true }).fill("alice");
  await page.getByLabel("Namespace", { exact: true }).fill("shop");
  const [download] = await Promise.all([page.waitForEvent("download"), confirms("Add")]);
  assert.equal(download.suggestedFilename(), "alice.conf");
  await download.saveAs(`${HOME}/alice.conf`);
  await sees("view in shop", ".records");
  assert.match(readFileSync(`${HOME}/alice.conf`, "utf8"), /token: /);
  const alice = await openAs(`${HOME}/alice.conf`);
  await userOf(alice).sees("alice", "aside");
  await userOf(alice).visit("-/cluster/users");
  await userOf(alice).sees("This tab is not available");
  assert.equal(await alice.getByRole("link", { name: "Cluster", exact: true }).count(), 0);
  await alice.close();
});

await step("a backup operator sees only the backups, and cannot restore", async () => {
  writeFileSync(`${HOME}/bob.conf`, corten(["user", "add", "bob", "--role=backup-operator"]));
  await sees("backup-operator in the whole cluster", ".records");
  const bob = await openAs(`${HOME}/bob.conf`);
  await userOf(bob).follows("Cluster");
  await userOf(bob).button("Back up now").waitFor();
  await eventually(async () => assert.deepEqual(await tabsOf(bob).allInnerTexts(), ["Backups"]));
  assert.equal(await bob.getByRole("button", { name: /^Restore/ }).count(), 0);
  await bob.close();
});

await step("a removed user's token is refused", async () => {
  await button("Remove alice").click();
  await confirms("Remove");
  await button("Remove alice").waitFor({ state: "detached" });
  assert.equal(await button("Download again").count(), 0);
  assert.throws(() => kubectl(`get pods --kubeconfig ${HOME}/alice.conf`), /Unauthorized|logged in/);
});

await step("a rollout shows without a reload", async () => {
  await follows("Upgrade");
  await sees("No upgrade or change of settings yet");
  await promisify(execFile)(CORTEN, ["config", "set", "snapshot-retention=7"]);
  await sees("The change of snapshot-retention");
  await sees("Done", ".card");
  await sees("Healthy", ".records");
});

await step("each tab fits a phone", async () => {
  await page.setViewportSize({ width: 360, height: 740 });
  for (const tab of ["machines", "backups", "volumes", "certificates", "users", "rollouts"]) {
    await visit(`-/cluster/${tab}`);
    await page.locator(`.tabs [aria-current][href*=${tab}]`).waitFor();
    await page.locator(".records").first().waitFor();
    const boxes = page.locator("main, main .card");
    assert.deepEqual(await boxes.evaluateAll((all) => all.filter((it) => it.scrollWidth > it.clientWidth).length), 0);
  }
});

await browser.close();
await Promise.all(dashboards.map(({ stop }) => stop()));
