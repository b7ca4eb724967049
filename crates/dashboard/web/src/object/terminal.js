// The Terminal tab. xterm.js runs in a frame, which loads only here and has its own Content-Security-Policy.

import { useState } from "preact/hooks";
import { Empty, loaded } from "../components/states.js";
import { Select } from "../components/widgets.js";
import { useStore } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { containerNames, defaultContainer } from "../lib/objects.js";
import { parameter, route, setParameters } from "../lib/router.js";
import { usePods } from "./pods.js";

/** @typedef {import("../lib/api.js").Json} Json */

/**
 * @param {{object: Json, inUse: {pod?: Json}}} props `inUse` remembers the pod, so that only the user's choice puts
 *   another in its place, even one with the same name
 */
export function Terminal({ object, inUse }) {
  useStore(route);
  const [attempt, setAttempt] = useState(0);
  const choose = (/** @type {string} */ pod) => {
    inUse.pod = undefined;
    setParameters({ pod });
  };
  return html`<div class="card fill">${loaded(usePods(object), (pods) => {
    const running = pods.filter((pod) => pod.status.phase === "Running");
    const [first] = [...running.filter(({ metadata }) => !metadata.deletionTimestamp), ...running];
    const name = parameter("pod") || (inUse.pod ?? first)?.metadata.name;
    if (!name) return html`<${Empty} title="No running pod">A terminal needs a container that is running.<//>`;
    const uid = inUse.pod?.metadata.name === name && inUse.pod?.metadata.uid;
    const pod = pods.find(({ metadata }) => (uid ? metadata.uid === uid : metadata.name === name));
    if (!pod || !running.includes(pod)) {
      return html`<${Empty} title="Pod ${name} ${pod ? "is not running" : "is gone"}">${
        first &&
        html`<button onClick=${() => choose(first.metadata.name)}>Open a terminal in ${first.metadata.name}</button>`
      }<//>`;
    }
    inUse.pod = pod;
    const containers = containerNames(pod);
    const container = parameter("container") || (defaultContainer([pod]) ?? containers[0]);
    const source = `src/terminal.html?${new URLSearchParams({ namespace: pod.metadata.namespace, pod: name, container })}`;
    return html`<div class="toolbar">
        <${Select} label="Pod" value=${name} options=${running.map(({ metadata }) => metadata.name)} set=${choose} />
        <${Select} label="Container" value=${container} options=${containers}
          set=${(/** @type {string} */ container) => setParameters({ container })} />
        <button onClick=${() => setAttempt(attempt + 1)}>Reconnect</button>
        <span class="spacer" /><span class="muted">Shift+Tab leaves the terminal</span>
      </div>
      ${
        containers.includes(container)
          ? html`<iframe class="terminal" title="Terminal" key=${`${source} ${pod.metadata.uid} ${attempt}`} src=${source} />`
          : html`<${Empty} title="Pod ${name} has no container ${container}">Select another.<//>`
      }`;
  })}</div>`;
}
