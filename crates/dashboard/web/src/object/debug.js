// What the Terminal tab shows for a container without a shell: its debug containers, and a form for a new one.

import { useEffect, useState } from "preact/hooks";
import { Messages } from "../components/states.js";
import { Status } from "../components/widgets.js";
import { kubernetes } from "../lib/api.js";
import { useAction, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useAllowed } from "../lib/permissions.js";
import { route, setParameters } from "../lib/router.js";
import { debugContainers, newDebugContainer } from "./debug-container.js";

/** @typedef {import("../lib/api.js").Json} Json */

const IMAGE_KEY = "corten.debug-image";
const DEFAULT_IMAGE = "busybox:stable";

/** @param {string} container */
const open = (container) => setParameters({ container });

/** @param {{containers: ReturnType<typeof debugContainers>}} props */
export function DebugContainerList({ containers }) {
  return html`<ul class="entries" aria-label="Debug containers">${containers.map(({ name, image, state }) => {
    const { reason, message } = state.waiting ?? state.terminated ?? {};
    return html`<li key=${name}>
      <div><${Status} text=${state.running ? "Running" : (reason ?? "Pending")} /> ${name} <code>${image}</code>
        <p class="muted">${message}</p></div>
      <span class="spacer" />
      ${state.running && html`<button aria-label="Open ${name}" onClick=${() => open(name)}>Open</button>`}
    </li>`;
  })}</ul>`;
}

/** @param {{pod: Json, target: string}} props */
export function NoShell({ pod, target }) {
  const { namespace, name: podName, uid } = pod.metadata;
  const [text, setText] = useState(localStorage.getItem(IMAGE_KEY) ?? DEFAULT_IMAGE);
  const [awaited, setAwaited] = useState("");
  const { busy, error, run } = useAction();
  const subresource = "ephemeralcontainers";
  const mayDebug = useAllowed({ verb: "patch", resource: "pods", subresource, namespace, name: podName });
  const existing = debugContainers(pod).filter((container) => container.target === target);
  const ready = existing.find(({ name, state }) => name === awaited && state.running);
  useEffect(() => {
    if (!ready) return;
    // Only an image that works is remembered.
    localStorage.setItem(IMAGE_KEY, ready.image);
    // The terminal lives on behind other tabs, whose parameters must stay.
    if (route.value.segments[3] === "terminal") open(ready.name);
  }, [ready?.name]);

  const image = text.trim();
  const reusable = existing.find((container) => container.image === image && !container.state.terminated);
  const start = async () => {
    const name = reusable?.name ?? `debugger-${Math.random().toString(36).slice(2, 7)}`;
    if (!reusable) {
      await kubernetes(`/api/v1/namespaces/${namespace}/pods/${podName}/${subresource}`, {
        method: "PATCH",
        contentType: "application/strategic-merge-patch+json",
        body: { metadata: { uid }, spec: { ephemeralContainers: [newDebugContainer(pod, { name, image, target })] } },
      });
    }
    setAwaited(name);
  };
  // Until the pod shows the new container, a second press would add another.
  const isAdding = busy || (awaited && !existing.some(({ name }) => name === awaited));
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    void run(start);
  };
  return html`<div class="table-viewport">
    <form class="container stack" onSubmit=${submit}>
      <h2 role="status">Container ${target} has no shell</h2>
      ${
        mayDebug &&
        html`<p>A debug container brings its own tools. It shares the processes and the network of ${target}.
          ${" "}It cannot be removed: it stays until the pod is deleted.</p>
        <div class="actions">
          <label class="inline">Image <input required spellcheck=${false} autocapitalize="off" value=${text}
            onInput=${withValue(setText)} /></label>
          <button class="primary" disabled=${isAdding || !image}>
            ${reusable ? "Use its debug container" : "Start a debug container"}</button>
        </div>`
      }
      ${mayDebug === false && html`<p>To start a debug container, you need the permission to patch pods/${subresource}.</p>`}
      <${Messages} error=${error} />
    </form>
    <${DebugContainerList} containers=${existing} />
  </div>`;
}
