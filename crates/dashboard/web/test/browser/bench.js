// Measures the first page's size, the time to the first rows, and scrolling. `cargo xtask bench dashboard` runs it.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { browser, eventually, kubectl, openPage, startDashboard, userOf } from "./harness.js";

const CHANGES_PER_SECOND = 200;
const SCROLL_MS = 10_000;
const WRITERS = 10;

/** Creates pods that no scheduler takes. */
async function createPods(from, to) {
  const container = {
    name: "app",
    image: "example.com/app:1",
    resources: { requests: { cpu: "100m", memory: "64Mi" } },
  };
  const pod = (number) => ({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: `pod-${number}`, labels: { app: "bench" } },
    spec: { schedulerName: "none", containers: [container] },
  });
  const writers = Array.from({ length: WRITERS }, (_, writer) => {
    const child = execFile(process.env.CORTEN, ["kubectl", "create", "-f", "-"]);
    for (let number = from + writer; number < to; number += WRITERS) child.stdin.write(JSON.stringify(pod(number)));
    child.stdin.end();
    return once(child, "exit");
  });
  if ((await Promise.all(writers)).some(([code]) => code !== 0)) throw new Error("creating the pods failed");
}

const quantile = (values, part) => values.toSorted((a, b) => a - b)[Math.floor(part * (values.length - 1))];
const report = (measure, value) => console.log(`| ${measure} | ${value} |`);

/** Milliseconds from the click on Pods until an element is drawn, as the median of several rounds. */
async function timeTo(selector, rounds) {
  const times = [];
  while (times.length < rounds) {
    await user.visit("secrets");
    await setTimeout(1000);
    times.push(
      await page.evaluate(async (selector) => {
        const start = performance.now();
        location.hash = "#/pods";
        do await new Promise(requestAnimationFrame);
        while (!document.querySelector(selector));
        return performance.now() - start;
      }, selector),
    );
  }
  return Math.round(quantile(times, 0.5));
}

await eventually(() => kubectl("get serviceaccount/default"));
const dashboard = await startDashboard("--port=0");
const page = await openPage(dashboard.link);
const user = userOf(page);
await user.sees("No problems found");
console.log("| measure | value |\n| --- | --- |");
const transferred = await page.evaluate(() =>
  performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0),
);
report("first page, with headers and data", `${Math.round(transferred / 1000)} KB`);

await user.visit("secrets");
await createPods(0, 500);
report("first rows of 500 pods", `${await timeTo("table[aria-label=Pods]", 9)} ms`);
await user.visit("secrets");
await createPods(500, 50_000);
report("first rows of 50,000 pods", `${await timeTo("table[aria-label=Pods]", 9)} ms`);
report("all rows of 50,000 pods", `${await timeTo("table[aria-rowcount='50001']", 3)} ms`);

const proxy = spawn(process.env.CORTEN, ["kubectl", "proxy", "--port=0"]);
const [banner] = await once(createInterface(proxy.stdout), "line");
let [sent, changed] = [0, 0];
const start = performance.now();
const writer = setInterval(() => {
  for (; sent < ((performance.now() - start) * CHANGES_PER_SECOND) / 1000; sent++) {
    const url = `http://${banner.split(" ").pop()}/api/v1/namespaces/default/pods/pod-${(sent * 7919) % 50_000}`;
    const body = JSON.stringify({ metadata: { labels: { round: `${sent}` } } });
    const patched = fetch(url, { method: "PATCH", body, headers: { "content-type": "application/merge-patch+json" } });
    patched.then(
      (response) => response.ok && response.text().then(() => changed++),
      () => {},
    );
  }
}, 20);
const frames = await page.evaluate(async (duration) => {
  const times = [await new Promise(requestAnimationFrame)];
  while (times.at(-1) < times[0] + duration) {
    document.querySelector(".table-viewport").scrollBy(0, 40);
    times.push(await new Promise(requestAnimationFrame));
  }
  return times.slice(1).map((time, index) => time - times[index]);
}, SCROLL_MS);
clearInterval(writer);
const rate = Math.round((1000 * changed) / (performance.now() - start));
report(
  `time between frames while scrolling, at ${rate} changes a second: median, 95th percentile, longest`,
  `${[0.5, 0.95, 1].map((part) => Math.round(quantile(frames, part))).join(", ")} ms`,
);
proxy.kill();
await browser.close();
await dashboard.stop();
