// The Terminal tab. xterm.js runs in a frame, which loads only here and has its own Content-Security-Policy.

import { useRef, useState } from "preact/hooks";
import { Empty, loaded } from "../components/states.js";
import { Select } from "../components/widgets.js";
import { useStore } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { parameter, route, setParameters } from "../lib/router.js";
import { containerNames, usePods } from "./pods.js";

/** @param {{object: import("../lib/api.js").Json}} props */
export function Terminal({ object }) {
  useStore(route);
  const [attempt, setAttempt] = useState(0);
  // A new pod of the workload must not take the place of the one in use.
  const inUse = useRef("");
  return html`<div class="card fill">${loaded(usePods(object), (pods) => {
    const running = pods.filter((pod) => pod.status.phase === "Running");
    const pod = running.find(({ metadata }) => metadata.name === (parameter("pod") || inUse.current)) ?? running[0];
    if (!pod) return html`<${Empty} title="No running pod">A terminal needs a container that is running.<//>`;
    const { namespace, name } = pod.metadata;
    inUse.current = name;
    const containers = containerNames(pod);
    const container = containers.find((one) => one === parameter("container")) ?? containers[0];
    const source = `/src/terminal.html?${new URLSearchParams({ namespace, pod: name, container })}`;
    return html`<div class="toolbar">
        <${Select} label="Pod" value=${name} options=${running.map(({ metadata }) => metadata.name)}
          set=${(/** @type {string} */ pod) => setParameters({ pod })} />
        <${Select} label="Container" value=${container} options=${containers}
          set=${(/** @type {string} */ container) => setParameters({ container })} />
        <button onClick=${() => setAttempt(attempt + 1)}>Reconnect</button>
        <span class="spacer" /><span class="muted">Shift+Tab leaves the terminal</span>
      </div>
      <iframe class="terminal" title="Terminal" key=${`${source} ${attempt}`} src=${source} />`;
  })}</div>`;
}
