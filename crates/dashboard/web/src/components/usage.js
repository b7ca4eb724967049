// CPU and memory charts from the metrics API. It keeps no past, so they start when the page opens.

import { kubernetes } from "../lib/api.js";
import { bytes, cores } from "../lib/format.js";
import { useLoad, useTick } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { total } from "../lib/objects.js";
import { Chart } from "./chart.js";
import { Empty, loaded } from "./states.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("../lib/objects.js").Amounts} Amounts */

const INTERVAL_MS = 5000;
const WINDOW_MS = 15 * 60_000;

/** @type {Map<string, (Amounts & {time: number})[]>} */
const samplesByPath = new Map();

/** @param {string[]} paths */
async function sample(paths) {
  const responses = await Promise.all(paths.map((path) => kubernetes(`/apis/metrics.k8s.io/v1beta1/${path}`)));
  /** @type {Json[]} */
  const measured = responses
    .flatMap((response) => response.items ?? [response])
    .flatMap((item) => item.containers ?? [item]);
  const time = Date.now();
  for (const [key, samples] of samplesByPath) {
    samplesByPath.set(
      key,
      samples.filter((sample) => sample.time > time - WINDOW_MS),
    );
  }
  const samples = samplesByPath.get(String(paths)) ?? [];
  if (measured.length) samples.push({ time, ...total(measured.map((item) => item.usage)) });
  samplesByPath.set(String(paths), samples);
  return [...samples];
}

/**
 * @param {{paths: string[], capacity?: Amounts}} props `paths` are below the metrics API, and their usage is added
 *   up
 */
export function Usage({ paths, capacity = { cpu: 0, memory: 0 } }) {
  const result = useLoad(() => sample(paths), paths, { refresh: useTick(INTERVAL_MS) });
  if ([404, 503].includes(result.error?.code ?? 0) || result.data?.length === 0) {
    return html`<${Empty} icon="clock" title="No metrics">The metrics API is not installed, or has no data yet.<//>`;
  }
  return loaded(
    result,
    (samples) => html`<div class="charts">
    <${Chart} title="CPU" format=${cores} capacity=${capacity.cpu}
      points=${samples.map(({ time, cpu }) => ({ time, value: cpu }))} />
    <${Chart} title="Memory" format=${bytes} capacity=${capacity.memory}
      points=${samples.map(({ time, memory }) => ({ time, value: memory }))} />
  </div>`,
  );
}
