// Charts of the usage that Corten's servers have recorded. Where there is none, the metrics API gives CPU and memory
// from the moment that the page opens.

import { kubernetes } from "../lib/api.js";
import { bytes, cores } from "../lib/format.js";
import { useLoad, useStore, useTick } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { podLimits, total } from "../lib/objects.js";
import { parameter, route, setParameters } from "../lib/router.js";
import { ChangeMarks, useChanges } from "./change-marks.js";
import { Charts } from "./chart.js";
import { Empty, loaded } from "./states.js";
import { Card, Toggle } from "./widgets.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("../lib/objects.js").Amounts} Amounts */
/** @typedef {import("./chart.js").ChartSpec} ChartSpec */
/** @typedef {Record<string, import("../lib/plot.js").Values>} Lines */
/** @typedef {{start: string, stepSeconds: number, steps: number, lines: Lines}} Recorded */

const LIVE_INTERVAL_MS = 5000;
const LIVE_WINDOW_MS = 15 * 60_000;
const RECORDED_INTERVAL_MS = 20_000;
const RANGES = ["1h", "6h", "24h"];
const DEFAULT_RANGE = "24h";
const WORKLOADS = `deployments.apps statefulsets.apps daemonsets.apps replicasets.apps cronjobs.batch jobs.batch
  replicationcontrollers`.split(/\s+/);
const OTHERS = `nodes namespaces pods persistentvolumeclaims ingresses.networking.k8s.io
  httproutes.gateway.networking.k8s.io grpcroutes.gateway.networking.k8s.io`.split(/\s+/);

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
      samples.filter((sample) => sample.time > time - LIVE_WINDOW_MS),
    );
  }
  const samples = samplesByPath.get(String(paths)) ?? [];
  if (measured.length) samples.push({ time, ...total(measured.map((item) => item.usage)) });
  samplesByPath.set(String(paths), samples);
  return [...samples];
}

/** @param {number} value */
const rate = (value) => `${Number(value.toPrecision(value < 100 ? 2 : 3))}/s`;
/** @param {number} value */
const seconds = (value) => (value < 1 ? `${Math.round(value * 1000)} ms` : `${Number(value.toFixed(1))} s`);

/**
 * @param {Lines} lines by their names in the API
 * @param {Amounts} [capacity]
 * @returns {ChartSpec[]}
 */
function chartsOf(lines, capacity) {
  if (lines.requestsPerSecond) {
    const requests = [
      { values: lines.requestsPerSecond, tone: "plain" },
      { values: lines.clientErrorsPerSecond, label: "4xx", tone: "warn" },
      { values: lines.serverErrorsPerSecond, label: "5xx", tone: "bad" },
    ];
    const times = [
      { values: lines.p95Seconds, label: "95th percentile" },
      { values: lines.medianSeconds, label: "median", tone: "plain" },
    ];
    return [
      { title: "Requests", format: rate, lines: requests },
      { title: "Response time", format: seconds, lines: times },
    ];
  }
  if (lines.capacityBytes) {
    const last = lines.capacityBytes.findLastIndex((value) => value !== null);
    const used = { title: "Used", format: bytes, lines: [{ values: lines.usedBytes }] };
    const size = lines.capacityBytes[last] ?? 0;
    if (!lines.sharesDisk[last]) return [{ ...used, capacity: size }];
    return [
      used,
      { title: "Free on its disk", format: bytes, capacity: size, lines: [{ values: lines.availableBytes }] },
    ];
  }
  const restarts = {
    title: "Restarts",
    format: String,
    isCount: true,
    lines: [{ values: lines.restarts, tone: "bad" }],
  };
  return [
    { title: "CPU", format: cores, capacity: capacity?.cpu, lines: [{ values: lines.cpuCores }] },
    { title: "Memory", format: bytes, capacity: capacity?.memory, lines: [{ values: lines.memoryBytes }] },
    ...(lines.restarts ? [restarts] : []),
  ];
}

/** @param {{paths: string[], capacity?: Amounts}} props */
function LiveUsage({ paths, capacity }) {
  const result = useLoad(() => sample(paths), paths, { refresh: useTick(LIVE_INTERVAL_MS) });
  if ([404, 503].includes(result.error?.code ?? 0) || result.data?.length === 0) {
    return html`<${Empty} icon="clock" title="No metrics">The metrics API is not installed, or has no data yet.<//>`;
  }
  return loaded(result, (samples) => {
    const times = samples.map(({ time }) => time);
    const lines = { cpuCores: samples.map(({ cpu }) => cpu), memoryBytes: samples.map(({ memory }) => memory) };
    const period = { start: times[0], end: times[times.length - 1] };
    return html`<${Charts} period=${period} times=${times} charts=${chartsOf(lines, capacity)} />`;
  });
}

/**
 * @typedef {object} Props
 * @property {string[][]} query the parameters that select the recorded figures
 * @property {import("./change-marks.js").Subject} subject whose changes are marked
 * @property {string[]} paths below the metrics API, whose usage is added up while nothing is recorded
 * @property {Amounts} [capacity]
 * @property {(content: unknown) => unknown} [frame] goes around the content, if there is any
 */

/** @param {Props} props */
function UsageCharts({ query, subject, paths, capacity, frame = (content) => content }) {
  useStore(route);
  const range = RANGES.find((range) => range === parameter("range")) ?? DEFAULT_RANGE;
  const [since, tick] = [parseInt(range) * 3600, useTick(RECORDED_INTERVAL_MS)];
  /** @returns {Promise<Recorded | null>} null if the cluster records nothing, or not for this user */
  const load = () =>
    kubernetes(`/corten/v1/usage?${new URLSearchParams([...query, ["sinceSeconds", String(since)]])}`).catch(
      (error) => {
        if (![403, 404].includes(error.code)) throw error;
        return null;
      },
    );
  // The range is no input, so that its buttons keep the focus while another range loads.
  const result = useLoad(load, [String(query), subject.object?.metadata.uid], { refresh: `${range} ${tick}` });
  const hasFigures = Object.keys(result.data?.lines ?? {}).length > 0;
  const marks = useChanges(hasFigures ? subject : undefined, since, tick);
  const controls = html`<div class="ranges" role="group" aria-label="Range">${RANGES.map((option) => {
    const set = () => setParameters({ range: option === DEFAULT_RANGE ? "" : option });
    return html`<${Toggle} label=${option.replace("h", " h")} checked=${option === range} set=${set} />`;
  })}</div>`;
  if (!paths.length && (result.loading || result.data === null)) return null;
  /** @param {Recorded | null} recorded */
  const show = (recorded) => {
    if (!recorded || !hasFigures) {
      const empty = html`<${Empty} icon="clock" title="Nothing was measured in this range">
        Running pods, mounted volumes and the requests to Corten's Ingress are measured once a minute.<//>`;
      return html`${recorded && html`<div class="charts">${controls}</div>`}
        ${paths.length ? html`<${LiveUsage} paths=${paths} capacity=${capacity} />` : empty}`;
    }
    const { stepSeconds, steps, lines } = recorded;
    const [start, step] = [Date.parse(recorded.start), 1000 * stepSeconds];
    const period = { start, end: start + steps * step };
    const times = Array.from({ length: steps }, (_, index) => start + index * step);
    const changes = marks.data?.changes.filter(({ time }) => Date.parse(time) >= start) ?? [];
    const note = marks.error
      ? `Changes are not marked: ${marks.error.message}`
      : marks.data?.isCut && "There are more changes than are marked.";
    return html`<${Charts} period=${period} times=${times} step=${step} charts=${chartsOf(lines, capacity)} partial=${lines.partial}
      marked=${changes.map(({ time }) => Date.parse(time))} controls=${controls}>
      ${marks.data && html`<${ChangeMarks} changes=${changes} period=${period} />`}
      ${note && html`<p class="axis">${note}</p>`}
    <//>`;
  };
  return frame(loaded(result, show));
}

/** @param {string} namespace */
const podsPath = (namespace) => `namespaces/${encodeURIComponent(namespace)}/pods`;

/** @param {{namespaces: string[], capacity: Amounts}} props the pods of these namespaces, or else all nodes */
export function Usage({ namespaces, capacity }) {
  const query = [["resource", namespaces.length ? "pods" : "nodes"], ...namespaces.map((name) => ["namespace", name])];
  const paths = namespaces.length ? namespaces.map(podsPath) : ["nodes"];
  return html`<${UsageCharts} query=${query} subject=${{ namespaces }} paths=${paths} capacity=${capacity} />`;
}

/** @param {{target: import("../lib/resources.js").Target, object: Json}} props */
export function ObjectUsage({ target: { resource, namespace, name }, object }) {
  const { id, group, plural } = resource;
  if (!WORKLOADS.includes(id) && !OTHERS.includes(id)) return null;
  const isRunningPod = id === "pods" && object.status?.phase === "Running";
  const path = {
    nodes: `nodes/${encodeURIComponent(name)}`,
    namespaces: podsPath(name),
    pods: isRunningPod && `${podsPath(namespace)}/${encodeURIComponent(name)}`,
  }[id];
  const capacity = id === "pods" ? podLimits(object) : total([object.status?.allocatable]);
  return html`<${UsageCharts} query=${Object.entries({ group, resource: plural, namespace, name })}
    subject=${id === "namespaces" ? { namespaces: [name] } : { object }} paths=${path ? [path] : []} capacity=${capacity}
    frame=${(/** @type {unknown} */ content) => html`<${Card} title="Usage">${content}<//>`} />`;
}
