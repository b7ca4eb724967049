// The Terminal tab. xterm.js runs in a frame, which loads only here and has its own Content-Security-Policy.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Empty, Notice, loaded } from "../components/states.js";
import { Select } from "../components/widgets.js";
import { html } from "../lib/html.js";
import { containerNames, defaultContainer } from "../lib/objects.js";
import { setParameters } from "../lib/router.js";
import { debugContainers } from "./debug-container.js";
import { DebugContainerList, NoShell } from "./debug.js";
import { usePods } from "./pods.js";

/** @typedef {import("../lib/api.js").Json} Json */

/** @param {{pod: Json, container: string}} props */
function Shell({ pod, container }) {
  const { namespace, name } = pod.metadata;
  const [hasShell, setHasShell] = useState(true);
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => frame.current?.addEventListener("noshell", () => setHasShell(false)), []);
  if (!hasShell) return html`<${NoShell} pod=${pod} target=${container} />`;
  const source = `src/terminal.html?${new URLSearchParams({ namespace, pod: name, container })}`;
  return html`<iframe ref=${frame} class="terminal" title="Terminal" src=${source} />`;
}

/** @param {{pod: Json, container: string}} props */
function Content({ pod, container }) {
  const debug = debugContainers(pod).find(({ name }) => name === container);
  const wasRunning = useRef(false);
  wasRunning.current ||= !debug || Boolean(debug.state.running);
  if (!containerNames(pod).includes(container)) {
    return html`<${Empty} title="Pod ${pod.metadata.name} has no container ${container}">Select another.<//>`;
  }
  // A terminal stays when its container stops, so that its text can be read.
  if (!wasRunning.current) return html`<${DebugContainerList} containers=${[debug]} />`;
  const files = `/proc/${pod.spec.shareProcessNamespace || pod.spec.hostPID ? "PID" : 1}/root`;
  return html`<${Shell} pod=${pod} container=${container} />${
    debug?.target &&
    html`<p class="footnote">This is a debug container for ${debug.target}, and stays until the pod is deleted.
      ${" "}If both run as one user, that container's files are in <code>${files}</code>.</p>`
  }`;
}

/**
 * @param {{object: Json, parameters: Record<string, string>}} props the shell lives on behind other tabs, whose
 *   parameters are not its own
 */
export function Terminal({ object, parameters }) {
  // Only the user's choice puts another pod in its place, even one with the same name.
  const inUse = useRef(/** @type {{pod?: Json}} */ ({})).current;
  const [attempt, setAttempt] = useState(0);
  const choose = (/** @type {string} */ pod) => {
    // A debug container belongs to one pod.
    const isDebugging = inUse.pod && debugContainers(inUse.pod).some(({ name }) => name === parameters.container);
    inUse.pod = undefined;
    setParameters(isDebugging ? { pod, container: "" } : { pod });
  };
  return html`<div class="card fill">${loaded(usePods(object), (pods) => {
    const running = pods.filter((pod) => pod.status.phase === "Running");
    const [first] = [...running.filter(({ metadata }) => !metadata.deletionTimestamp), ...running];
    const name = parameters.pod || (inUse.pod ?? first)?.metadata.name;
    if (!name) return html`<${Empty} title="No running pod">A terminal needs a container that is running.<//>`;
    const uid = inUse.pod?.metadata.name === name && inUse.pod?.metadata.uid;
    const current = pods.find(({ metadata }) => (uid ? metadata.uid === uid : metadata.name === name));
    const isRunning = current && running.includes(current);
    const ending = `Pod ${name} ${current ? "is not running" : "is gone"}`;
    const other =
      first &&
      html`<button onClick=${() => choose(first.metadata.name)}>Open a terminal in ${first.metadata.name}</button>`;
    // The output of a shell that has ended stays.
    const pod = isRunning ? current : uid && inUse.pod;
    if (!pod) return html`<${Empty} title=${ending}>${other}<//>`;
    inUse.pod = pod;
    const containers = containerNames(pod);
    const container = parameters.container || (defaultContainer([pod]) ?? containers[0]);
    const toolbar = html`<div class="toolbar">
        <${Select} label="Pod" value=${name} options=${running.map(({ metadata }) => metadata.name)} set=${choose} />
        <${Select} label="Container" value=${container} options=${containers}
          set=${(/** @type {string} */ container) => setParameters({ container })} />
        <button onClick=${() => setAttempt(attempt + 1)}>Reconnect</button>
        <span class="spacer" /><span class="muted">Shift+Tab leaves the terminal</span>
      </div>`;
    return html`${isRunning ? toolbar : html`<${Notice}>${ending}. ${other}<//>`}
      <${Content} key=${`${pod.metadata.uid} ${container} ${attempt}`} pod=${pod} container=${container} />`;
  })}</div>`;
}
