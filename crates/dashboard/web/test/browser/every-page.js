// Follows every link and presses every button, so a new page or dialog is checked without being named here.
// With CORTEN_SCREENSHOTS=DIRECTORY, it saves a picture of each.

import assert from "node:assert/strict";
import { LONG_NAME, fillCluster } from "./full-cluster.js";
import { TIMEOUT_MS, browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";
import { DESKTOP, PHONE, checkKeyboard, checkRules, checkWidth, partsOf, prepareChecks } from "./page-checks.js";

const { CORTEN_SCREENSHOTS } = process.env;

/** The walk has failed unless it gets to these. */
const EXPECTED = [
  ...["", "-/changes", "-/create", "pods", "widgets.example.com"],
  ...["summary", "related", "events", "history", "yaml", "logs", "terminal"].map((tab) => `deployments.apps/*/${tab}`),
  ...["Scale", "Restart", "Roll back", "Cordon", "Drain", "Delete", "Undo this change", "Review changes"],
  ...["machines", "backups", "volumes", "certificates", "users", "rollouts"].map((tab) => `-/cluster/${tab}`),
  ...["-/helm", `-/helm/default/${LONG_NAME}/values`, `-/helm/default/${LONG_NAME}/history`],
  ...["Add a machine", "Back up now", "Restore a namespace from", "Add a user", "Remove alice", "Move default/data"],
  ...["a chart's mark", "Menu", "Go to", "All namespaces"],
];

/** Pages that differ only in their object are the same page. */
function pageOf(address) {
  const segments = address.slice(2).split("?")[0].split("/");
  const [id, namespace, , tab = "summary"] = segments;
  return id !== "-" && namespace ? `${id}/*/${tab}` : segments.join("/");
}

const findings = new Map();
const [reached, checkedParts, pressed] = [new Set(), new Set(), new Set()];

function report(place, faults) {
  for (const fault of faults.filter((fault) => !findings.has(fault))) {
    findings.set(fault, `${place}: ${fault}`);
    console.log(`      ${findings.get(fault)}`);
  }
}

/** Returns a function that waits until the page has loaded what it shows. */
function followRequests(page) {
  const pending = new Set();
  page.on("request", (request) => pending.add(request));
  for (const event of ["requestfinished", "requestfailed"]) page.on(event, (request) => pending.delete(request));
  page.on("load", () => pending.clear());
  const state = async () => {
    const isLoading = await page.evaluate(async () => {
      for (let frames = 0; frames < 2; frames++) await new Promise(requestAnimationFrame);
      return Boolean(document.querySelector(".spinner"));
    });
    return isLoading || pending.size ? undefined : String(await partsOf(page));
  };
  return async () => {
    const end = Date.now() + TIMEOUT_MS;
    for (let [before, after] = []; !after || before !== after; [before, after] = [after, await state()]) {
      assert.ok(Date.now() < end, `still loading ${[...pending].map((request) => request.url())}`);
    }
  };
}

async function screenshot(page, place, variant) {
  if (!CORTEN_SCREENSHOTS) return;
  await page.screenshot({ path: `${CORTEN_SCREENSHOTS}/${place.replace(/\W+/g, "-")}-${variant}.png` });
}

/** The slower checks run only if the page shows something that no earlier one did. */
async function check(page, place) {
  report(place, await checkWidth(page));
  const parts = await partsOf(page);
  if (parts.every((part) => checkedParts.has(part))) return;
  parts.forEach((part) => checkedParts.add(part));
  console.log(`    ${place}`);
  report(place, await checkRules(page, "dark"));
  await screenshot(page, place, "phone");
  report(place, await checkKeyboard(page));
  await page.setViewportSize(DESKTOP);
  await screenshot(page, place, "desktop");
  report(place, await checkRules(page, "light", { onlyContrast: true }));
  await page.evaluate(() => (document.documentElement.dataset.theme = "dark"));
  await page.setViewportSize(PHONE);
}

await fillCluster();
const dashboard = await startDashboard("--port=0");
let settle;
const page = await openPage(dashboard.link, {
  viewport: PHONE,
  // Headless Chromium refuses what a browser allows after a click.
  permissions: process.env.FIREFOX ? [] : ["clipboard-read", "clipboard-write"],
  prepare: (page) => (settle = followRequests(page)),
});
const { step, sees, button, confirms } = userOf(page);
const dialog = page.locator("dialog[open]");

/** Opens what is folded, and changes the text of an editor so that it can be submitted. */
async function unfold() {
  await settle();
  await page.locator("main details").evaluateAll((all) => all.slice(0, 3).forEach((one) => (one.open = true)));
  // A terminal takes the focus once it is connected.
  await eventually(async () => {
    if (await page.locator("iframe:visible").count())
      await page.frameLocator("iframe").getByText("/ #").first().waitFor({ timeout: 500 });
  });
  const editor = page.locator(".editable textarea");
  if (await editor.count()) {
    const text = await editor.inputValue();
    if (text && !text.includes("edited"))
      await editor.fill(text.replace(/^metadata:\n/m, "$&  generateName: edited\n"));
  }
  await settle();
}

/** Presses a button by keyboard. A dialog that it opens is checked, and cancelled. */
async function press(control, name, place) {
  await control.press("Enter");
  await unfold();
  if (!(await dialog.count())) return check(page, `${place} after ${name}`);
  reached.add(name);
  const isInside = await dialog.evaluate((dialog) => dialog.contains(document.activeElement));
  checkedParts.delete("form");
  await check(page, `${place} dialog ${name}`);
  await page.keyboard.press("Escape");
  await dialog.waitFor({ state: "detached" });
  const isBack = await control.evaluate((control) => control === document.activeElement);
  report(place, [
    ...(isInside ? [] : [`the dialog of ${name} does not take the focus`]),
    ...(isBack ? [] : [`the dialog of ${name} does not return the focus`]),
  ]);
}

/** Presses the buttons that no earlier page had, and those that appear meanwhile. */
async function pressButtons(address, place) {
  const buttons = page.locator(":is(main, .top-bar) button:enabled:not(th *)").filter({ visible: true });
  for (;;) {
    const names = await buttons.evaluateAll((all) => all.map((one) => window.checks.nameOf(one)));
    // Cancel hides other buttons, so it is the last.
    const name = names
      .toSorted((a, b) => (a === "Cancel") - (b === "Cancel"))
      .find((name) => name === "Cancel" || !pressed.has(name));
    if (name === undefined) return;
    pressed.add(name);
    const control = await buttons.nth(names.indexOf(name)).elementHandle();
    await press(control, name, place);
    if (pageOf(new URL(page.url()).hash) !== place) await open(address);
  }
}

async function open(address) {
  await page.evaluate((address) => (location.hash = address), address);
  await unfold();
}

await step("every page, tab and dialog", async () => {
  await sees("Recent changes");
  await prepareChecks(page);
  const hashesOf = (links) => page.locator(links).evaluateAll((all) => all.map((link) => link.hash));
  // The kinds in the folder have the same table and tabs as the others.
  const sectionOf = (address) => pageOf(address).split("/")[0];
  const sections = (await hashesOf("nav[aria-label=Main] a:not(.all-kinds *)")).map(sectionOf);
  // Each address is the first that was found for its page.
  const addresses = new Map(
    ["#/", `#/deployments.apps/default/${LONG_NAME}`, "#/pods/default/two", "#/pods/default/no-shell/terminal"].map(
      (one) => [pageOf(one), one],
    ),
  );
  for (const [place, address] of addresses) {
    await open(address);
    reached.add(place);
    for (const found of await hashesOf("a[href^='#/']")) {
      if (sections.includes(sectionOf(found)) && !addresses.has(pageOf(found))) addresses.set(pageOf(found), found);
    }
    await check(page, place || "overview");
    await pressButtons(address, place);
  }
  console.log(`    ${addresses.size} pages, ${pressed.size} buttons`);
  assert.deepEqual(
    EXPECTED.filter((name) => !reached.has(name)),
    [],
  );
});

await step("a phone's menu closes when a link is followed", async () => {
  await open("#/pods");
  for (const name of ["Pods", "Services"]) {
    await button("Menu").press("Enter");
    await dialog.getByRole("link", { name, exact: true }).press("Enter");
    await dialog.waitFor({ state: "detached" });
  }
  await page.locator("main:focus").waitFor();
});

await step("a drain that waits", async () => {
  kubectl(`create poddisruptionbudget all --selector=app=${LONG_NAME} --min-available=2`);
  await open(`#/nodes/-/${kubectl("get nodes -o jsonpath={.items[0].metadata.name}")}`);
  await button("Drain").press("Enter");
  await confirms("Drain");
  await page.keyboard.press("Tab");
  await settle();
  assert.equal(await page.locator(".toast").count(), 0, "a toast can cover the focus");
  await sees("disruption budget", "main");
  await check(page, "a drain");
  await button("Stop the drain").press("Enter");
});

await step("a wide screen, and the switch of the theme", async () => {
  await page.setViewportSize(DESKTOP);
  await open("#/");
  report("a wide screen", [...(await checkKeyboard(page)), ...(await checkRules(page, "dark"))]);
  await page.reload();
  const background = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor);
  await sees("Recent changes");
  const light = await background();
  await button("Switch between light and dark").press("Enter");
  const dark = await background();
  assert.notEqual(dark, light);
  await page.reload();
  await sees("Recent changes");
  assert.equal(await background(), dark);
});

await step("the sign-in pages", async () => {
  const team = await startDashboard("--listen=127.0.0.1:0");
  for (const [place, origin] of Object.entries({ "sign-in": dashboard.origin, "team sign-in": team.origin })) {
    const other = await openPage(origin, { viewport: PHONE });
    await userOf(other).sees(/sign in/i);
    await prepareChecks(other);
    await check(other, place);
    await other.close();
  }
  await team.stop();
});

await browser.close();
await dashboard.stop();
assert.deepEqual([...findings.values()], []);
