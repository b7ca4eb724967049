// Starts `corten dashboard` and a headless browser: the program in FIREFOX if that is set, or else the one in CHROMIUM.
// The caller provides a running cluster, in CORTEN_DATA_DIR.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { chromium } from "playwright-core";
import { launchFirefox } from "./firefox.js";

const { CORTEN, CHROMIUM, FIREFOX, CORTEN_WEB_FROM_DISK } = process.env;
/** It only ends a test that hangs. */
export const TIMEOUT_MS = 1000 * (process.env.CORTEN_TEST_TIMEOUT ?? 90);

export function corten(args, input) {
  return execFileSync(CORTEN, args, { input, encoding: "utf8", stdio: "pipe", maxBuffer: Infinity }).trim();
}

export function kubectl(words, input) {
  return corten(["kubectl", ...words.split(" ")], input);
}

export async function eventually(check, timeoutMs = TIMEOUT_MS) {
  for (const end = Date.now() + timeoutMs; ; await setTimeout(200)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

const dashboards = [];
process.on("exit", () => dashboards.forEach((child) => child.kill()));

export async function startDashboard(...flags) {
  const child = spawn(CORTEN, ["dashboard", ...flags], { stdio: ["ignore", "pipe", "inherit"] });
  dashboards.push(child);
  const [link] = await Promise.race([once(createInterface(child.stdout), "line"), once(child, "exit")]);
  const stop = () => child.kill() && once(child, "exit");
  return { link, origin: new URL(link).origin, stop, child };
}

export const browser = await (FIREFOX ? launchFirefox(FIREFOX) : chromium.launch({ executablePath: CHROMIUM }));

/** Firefox reports a WebSocket that fails, or is closed early, as if it were a script error. */
const SOCKET_NOTICE = /^(Firefox can’t establish a connection to the server at|The connection to) wss?:/;

/** Script errors, violations of the Content-Security-Policy, alerts, and requests to other origins. */
export const faults = [];

/** `options` are those of a browser context. `prepare` gets the page before it loads. */
export async function openPage(link, { prepare, ...options } = {}) {
  const context = await browser.newContext({
    viewport: { width: 1360, height: 860 },
    ignoreHTTPSErrors: true,
    ...options,
  });
  context.setDefaultTimeout(TIMEOUT_MS);
  if (CORTEN_WEB_FROM_DISK) {
    // So that a change of the page can be tested without a build.
    const source = /\/(src\/[\w/-]+\.(js|css))$/;
    const path = (route) => `${import.meta.dirname}/../../${route.request().url().match(source)[1]}`;
    await context.route(source, (route) => route.fulfill({ path: path(route) }));
  }
  const page = await context.newPage();
  const { origin } = new URL(link);
  page.on("pageerror", (error) => SOCKET_NOTICE.test(error.message) || faults.push(`${error.message}\n${error.stack}`));
  page.on("dialog", (dialog) => faults.push(`a dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on(
    "console",
    (message) => /Content.Security.Policy|TrustedHTML/.test(message.text()) && faults.push(message.text()),
  );
  page.on(
    "request",
    (request) => request.url().startsWith(`${origin}/`) || faults.push(`a request to ${request.url()}`),
  );
  page.on("requestfailed", (request) => console.log(`    ${request.failure().errorText}: ${request.url()}`));
  await prepare?.(page);
  await page.goto(link);
  return page;
}

/** The things that a user does, on one page. */
export function userOf(page) {
  const button = (name, scope = page) => scope.getByRole("button", { name, exact: true });
  return {
    button,
    visit: (path) => page.goto(new URL(`#/${path}`, page.url()).href),
    sees: (text, within = "body") => page.locator(within).getByText(text).filter({ visible: true }).first().waitFor(),
    follows: (name) => page.getByRole("link", { name, exact: true }).last().click(),
    /** Names a part of a test. If it fails, the page's text is printed. */
    async step(name, run) {
      console.log(`--- ${name}`);
      try {
        await run();
        assert.deepEqual(faults, []);
      } catch (error) {
        console.log(faults, await page.locator("body").innerText());
        throw error;
      }
    },
    async confirms(verb) {
      await button(verb, page.getByRole("dialog")).click();
      await page.getByRole("dialog").waitFor({ state: "detached" });
    },
  };
}
