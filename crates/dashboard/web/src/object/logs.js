// The Logs tab, for a pod or for all pods of a workload or a Service.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { Empty, Messages, loaded } from "../components/states.js";
import { SearchField, Select, Toggle } from "../components/widgets.js";
import { counted } from "../lib/format.js";
import { useStore } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { containerNames, defaultContainer } from "../lib/objects.js";
import { parameter, route, setParameters } from "../lib/router.js";
import { MAX_LINES, useLogs } from "./log-stream.js";
import { usePods } from "./pods.js";

/** @typedef {import("../lib/api.js").Json} Json */
/** @typedef {import("./log-stream.js").Entry} Entry */
/** @typedef {{search: string, raw: boolean, times: boolean, showsPod: boolean, showsContainer: boolean}} View */

const MAX_STREAMS = 20;
const SOURCE_COLOURS = 6;
/** In the address, for pods that have a default container. */
const ALL_CONTAINERS = "*";

/**
 * @param {string} text
 * @param {string} search in lower case
 */
function marked(text, search) {
  if (!search) return text;
  const parts = text.split(new RegExp(`(${search.replace(/[^\w\s]/g, "\\$&")})`, "i"));
  return parts.map((part, index) => (index % 2 ? html`<mark>${part}</mark>` : part));
}

/**
 * @param {Entry} entry
 * @param {View} view
 */
function drawLine({ id, source, time, text, json }, { search, raw, times, showsPod, showsContainer }) {
  const label = [showsPod && source.pod.split("-").pop(), showsContainer && source.container].filter(Boolean).join(" ");
  const colour = [...label].reduce((sum, letter) => sum + letter.charCodeAt(0), 0) % SOURCE_COLOURS;
  const tone = /^(err|fatal|crit|panic)/.test(json?.level ?? "")
    ? "bad"
    : json?.level.startsWith("warn")
      ? "warn"
      : "plain";
  const content =
    json && !raw
      ? html`${json.level && html`<span class="level ${tone}">${json.level}</span> `}${marked(json.message, search)}
        ${json.fields.map(
          ([key, value]) =>
            html` <span class="muted">${marked(key, search)}=</span><span class="key">${marked(value, search)}</span>`,
        )}`
      : marked(text, search);
  return html`<div key=${id}>
    ${times && html`<span class="muted">${time.slice(0, 23).replace("T", " ")}Z </span>`}
    ${label && html`<span class="source colour-${colour}" title=${source.pod}>${label} </span>`}${content}
  </div>`;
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

/** @param {{name: string, pods: Json[]}} props */
function LogViewer({ name, pods }) {
  useStore(route);
  const [pod, named, search] = ["pod", "container", "q"].map(parameter);
  const selected = pods.filter(({ metadata }) => !pod || metadata.name === pod);
  const container = named === ALL_CONTAINERS ? "" : named || (defaultContainer(selected) ?? "");
  const [previous, raw, times] = ["previous", "raw", "times"].map((name) => parameter(name) === "1");
  const all = selected
    .flatMap((one) =>
      containerNames(one).map((container) => ({
        namespace: one.metadata.namespace,
        pod: one.metadata.name,
        container,
      })),
    )
    .filter((source) => !container || source.container === container);
  const live = useLogs(all.slice(0, MAX_STREAMS), `${pod}/${container}`, previous);
  // While the user reads further up, the lines stand still.
  const [frozen, setFrozen] = useState(/** @type {Entry[] | undefined} */ (undefined));
  useLayoutEffect(() => setFrozen(undefined), [pod, container, previous]);
  const entries = frozen ?? live.entries;
  const setFollowing = (/** @type {boolean} */ on) => setFrozen(on ? undefined : [...entries]);

  const containers = [...new Set(pods.flatMap(containerNames))];
  const view = {
    search: search.toLowerCase(),
    raw,
    times,
    showsPod: !pod && pods.length > 1,
    showsContainer: !container && containers.length > 1,
  };
  // Preact skips an element that it has drawn before.
  const drawn = useMemo(() => new WeakMap(), Object.values(view));
  const shown = entries.filter(({ text }) => !search || text.toLowerCase().includes(view.search));
  const lines = shown.map((entry) => drawn.get(entry) ?? drawn.set(entry, drawLine(entry, view)).get(entry));

  const viewport = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => void (frozen || viewport.current?.scrollTo({ top: viewport.current.scrollHeight })));
  /** @param {{currentTarget: HTMLElement}} event */
  const scrolled = ({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
    if (!frozen && scrollHeight - scrollTop - clientHeight > 40) setFollowing(false);
  };
  const setter = (/** @type {string} */ name) => (/** @type {string | boolean} */ value) =>
    setParameters({ [name]: value === true ? "1" : value || "" });
  const tooMany =
    all.length > MAX_STREAMS
      ? [`This shows ${MAX_STREAMS} of ${all.length} containers. Select a pod or a container for the others.`]
      : [];
  return html`<div class="toolbar">
      <${SearchField} label="Search the log" value=${search} set=${setter("q")} />
      ${
        (pods.length > 1 || pod) &&
        html`<${Select} label="Pod" all="All pods" value=${pod}
        options=${pods.map(({ metadata }) => metadata.name)} set=${setter("pod")} />`
      }
      ${
        containers.length > 1 &&
        html`<${Select} label="Container" all="All containers" value=${container}
        options=${containers} set=${(/** @type {string} */ name) => setParameters({ container: name || ALL_CONTAINERS })} />`
      }
      <${Toggle} label="Follow" checked=${!frozen} set=${setFollowing} />
      <${Toggle} label="Previous" checked=${previous} set=${setter("previous")} />
      <${Toggle} label="Times" checked=${times} set=${setter("times")} />
      <${Toggle} label="Raw JSON" checked=${raw} set=${setter("raw")} />
      <button disabled=${!shown.length} onClick=${() => download(shown, name)}>Download</button>
    </div>
    <div class="outcomes"><${Messages} warnings=${[...tooMany, ...live.errors]} /></div>
    <div class="log" role="log" aria-live="off" aria-label="Log" tabindex="0" ref=${viewport} onScroll=${scrolled}>
      ${
        lines.length
          ? lines
          : html`<${Empty} icon="search"
        title=${entries.length ? "No matches" : "No log lines yet"} />`
      }
    </div>
    <p class="footnote">${search && `${shown.length} of `}${counted(entries.length, "line")}
      ${entries.length === MAX_LINES && ", the most that are kept"}</p>`;
}

/** @param {{object: Json}} props */
export function Logs({ object }) {
  return html`<div class="card fill">${loaded(usePods(object), (pods) =>
    pods.length
      ? html`<${LogViewer} name=${object.metadata.name} pods=${pods} />`
      : html`<${Empty} title="No pods">There are no logs without pods.<//>`,
  )}</div>`;
}
