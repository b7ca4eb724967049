// The Logs tab, for a pod or for all pods of a workload or a Service.

import { useEffect, useLayoutEffect, useMemo } from "preact/hooks";
import { Empty, Messages, loaded } from "../components/states.js";
import { SearchField, Select, Toggle } from "../components/widgets.js";
import { counted } from "../lib/format.js";
import { useRedraw, useScrollMemory, useStore } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { containerNames, defaultContainer } from "../lib/objects.js";
import { parameter, route, setParameters } from "../lib/router.js";
import { LogBuffer, MAX_LINES } from "./log-buffer.js";
import { useLogs } from "./log-stream.js";
import { distinctLabels, partsOf, splitAtMatches } from "./log-text.js";
import { useIsDeleted, useKept } from "./page-state.js";
import { usePods } from "./pods.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("./log-buffer.js").Entry} Entry */

const MAX_STREAMS = 20;
/** In the address, for pods that have a default container. */
const ALL_CONTAINERS = "*";

/**
 * @param {Entry} entry
 * @param {import("./log-text.js").View} view
 * @param {string} search
 * @returns {unknown} null if the line does not match
 */
function drawLine(entry, view, search) {
  const parts = partsOf(entry, view);
  const content = splitAtMatches(parts, search)?.map((pieces, index) => {
    const { style, title } = parts[index];
    const marked = pieces.map((piece, index) => (index % 2 ? html`<mark>${piece}</mark>` : piece));
    return style ? html`<span class=${style} title=${title}>${marked}</span>` : marked;
  });
  return content ? html`<div key=${entry.id}>${content}</div>` : null;
}

/**
 * @param {Entry[]} entries
 * @param {string} name
 */
function download(entries, name) {
  const lines = entries.map(({ time, source, text }) => `${time} ${source.pod}/${source.container} ${text}\n`);
  const link = Object.assign(document.createElement("a"), {
    href: URL.createObjectURL(new Blob(lines)),
    download: `${name}.log`,
  });
  link.click();
  URL.revokeObjectURL(link.href);
}

/**
 * The pods that exist, and the deleted ones whose lines are still here.
 * @param {Json[]} pods
 * @param {LogBuffer[]} buffers
 */
function useKnownPods(pods, buffers) {
  const known = useKept("log pods", () => /** @type {Map<string, Json>} */ (new Map()));
  const existing = new Set(pods.map(({ metadata }) => metadata.name));
  const deleted = [...known.keys()].filter((name) => !existing.has(name));
  const withLines = deleted.length ? buffers.flatMap((buffer) => [...buffer.pods()]) : [];
  deleted.forEach((name) => withLines.includes(name) || known.delete(name));
  pods.forEach((pod) => known.set(pod.metadata.name, pod));
  return { known: [...known.values()], existing };
}

/**
 * Follows the newest line. While the user reads further up or selects text, the lines stand still.
 * @param {Entry[]} live
 * @param {string} selection
 */
function useFollowing(live, selection) {
  const memory = useKept("log place", () => /** @type {{selection?: string, frozen?: Entry[], scroll?: {}}} */ ({}));
  if (memory.selection !== selection) Object.assign(memory, { selection, frozen: undefined });
  const redraw = useRedraw();
  const setFollowing = (/** @type {boolean} */ on) => {
    memory.frozen = on ? undefined : (memory.frozen ?? live);
    redraw();
  };
  const { ref, onScroll: remember } = useScrollMemory(memory);
  useLayoutEffect(() => void (memory.frozen || ref.current?.scrollTo({ top: ref.current.scrollHeight })));
  useEffect(() => {
    const selected = () => {
      const range = getSelection();
      if (!memory.frozen && range?.type === "Range" && ref.current?.contains(range.anchorNode)) setFollowing(false);
    };
    document.addEventListener("selectionchange", selected);
    return () => document.removeEventListener("selectionchange", selected);
  });
  /** @param {{currentTarget: HTMLElement}} event */
  const onScroll = ({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
    remember();
    if (!memory.frozen && scrollHeight - scrollTop - clientHeight > 40) setFollowing(false);
  };
  return { entries: memory.frozen ?? live, isFollowing: !memory.frozen, setFollowing, viewport: { ref, onScroll } };
}

/** @param {{name: string, pods: Json[]}} props */
function LogViewer({ name, pods }) {
  useStore(route);
  const [pod, named, search] = ["pod", "container", "q"].map(parameter);
  const [previous, raw, times] = ["previous", "raw", "times"].map((name) => parameter(name) === "1");
  const buffers = useKept("logs", () => [new LogBuffer(), new LogBuffer()]);
  const buffer = buffers[Number(previous)];
  const { known, existing } = useKnownPods(pods, buffers);
  const selected = known.filter(({ metadata }) => !pod || metadata.name === pod);
  const container = named === ALL_CONTAINERS ? "" : named || (defaultContainer(selected) ?? "");
  const selection = `${pod}/${container}/${previous}`;
  useMemo(() => buffer.select(pod, container), [selection]);
  const all = selected
    .filter(({ metadata }) => existing.has(metadata.name))
    .flatMap((one) =>
      containerNames(one).map((container) => ({
        namespace: one.metadata.namespace,
        pod: one.metadata.name,
        container,
      })),
    )
    .filter((source) => !container || source.container === container);
  const errors = useLogs(buffer, all.slice(0, MAX_STREAMS), previous, selection);
  const { entries, isFollowing, setFollowing, viewport } = useFollowing(buffer.entries, selection);

  const podNames = known.map(({ metadata }) => metadata.name);
  const containers = [...new Set(known.flatMap(containerNames))];
  const labelled = !pod && podNames.length > 1 ? podNames.join() : "";
  const showsContainer = !container && containers.length > 1;
  // Preact skips an element that it has drawn before.
  const draw = useMemo(() => {
    const view = { raw, times, showsContainer, podLabels: labelled ? distinctLabels(podNames) : undefined };
    const drawn = new WeakMap();
    return (/** @type {Entry} */ entry) =>
      (drawn.has(entry) ? drawn : drawn.set(entry, drawLine(entry, view, search))).get(entry);
  }, [search, raw, times, showsContainer, labelled]);
  const shown = entries.filter(draw);

  const setter = (/** @type {string} */ name) => (/** @type {string | boolean} */ value) =>
    setParameters({ [name]: value === true ? "1" : value || "" });
  const warnings = [
    all.length > MAX_STREAMS &&
      `This shows ${MAX_STREAMS} of ${all.length} containers. Select a pod or a container for the others.`,
    !useIsDeleted() &&
      !all.length &&
      entries.length > 0 &&
      (pod ? `Pod ${pod} is gone. These are its last lines.` : "No pod is left. These are the last lines."),
    ...errors,
  ].filter(Boolean);
  const emptyTitle = entries.length ? "No matches" : all.length ? "No log lines yet" : "No pods, and so no logs";
  return html`<div class="toolbar">
      <${SearchField} label="Search the log" value=${search} set=${setter("q")} />
      ${
        (podNames.length > 1 || pod) &&
        html`<${Select} label="Pod" all="All pods" value=${pod}
        options=${[...new Set([...podNames, pod || podNames[0]])]}
        titleOf=${(/** @type {string} */ name) => (existing.has(name) ? name : `${name} (gone)`)} set=${setter("pod")} />`
      }
      ${
        containers.length > 1 &&
        html`<${Select} label="Container" all="All containers" value=${container}
        options=${containers} set=${(/** @type {string} */ name) => setParameters({ container: name || ALL_CONTAINERS })} />`
      }
      <${Toggle} label="Follow" checked=${isFollowing} set=${setFollowing} />
      <${Toggle} label="Previous" checked=${previous} set=${setter("previous")} />
      <${Toggle} label="Times" checked=${times} set=${setter("times")} />
      <${Toggle} label="Raw JSON" checked=${raw} set=${setter("raw")} />
      <button disabled=${!shown.length} onClick=${() => download(shown, name)}>Download</button>
    </div>
    <div class="outcomes" tabindex=${warnings.length ? 0 : undefined}><${Messages} warnings=${warnings} /></div>
    <div class="log" role="log" aria-live="off" aria-label="Log" tabindex="0" ...${viewport}>
      ${shown.length ? shown.map(draw) : html`<${Empty} icon="search" title=${emptyTitle} />`}
    </div>
    <p class="footnote">${search && `${shown.length} of `}${counted(entries.length, "line")}
      ${entries.length === MAX_LINES && ", the most that are kept"}</p>`;
}

/** @param {{object: Json}} props */
export function Logs({ object }) {
  const viewer = (/** @type {Json[]} */ pods) => html`<${LogViewer} name=${object.metadata.name} pods=${pods} />`;
  return html`<div class="card fill">${loaded(usePods(object), viewer)}</div>`;
}
