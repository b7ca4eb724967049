// The loading, empty, forbidden, disconnected and error states.

import { useErrorBoundary } from "preact/hooks";
import { html } from "../lib/html.js";
import { Icon } from "./icon.js";

/** @typedef {import("../lib/api.js").ApiError} ApiError */
/** @typedef {import("../lib/html.js").Children} Children */

export function Loading() {
  return html`<div class="state" role="status"><span class="spinner" /><p>Loading…</p></div>`;
}

/** @param {{title: string, icon?: string, tone?: string, children?: Children}} props */
export function Empty({ title, icon = "box", tone = "plain", children }) {
  return html`<div class="state" role="status">
    <span class="state-icon ${tone}"><${Icon} name=${icon} /></span>
    <h3>${title}</h3>
    <p>${children}</p>
  </div>`;
}

/** @param {{error: ApiError}} props */
export function Failure({ error }) {
  if (error.code === 403) return html`<${Empty} icon="lock" title="You do not have access">${error.message}<//>`;
  if (error.code === 401) {
    return html`<${Empty} icon="lock" title="The cluster rejects your credentials">
      They may have expired. Renew those of the kubeconfig, and start corten dashboard again.
    <//>`;
  }
  if (error.reason === "Unreachable") {
    return html`<${Empty} icon="offline" tone="warn" title="Disconnected">${error.message}. Trying again…<//>`;
  }
  return html`<${Empty} icon="alert" tone="bad" title="This could not be loaded">${error.message}<//>`;
}

/** @param {{error?: ApiError}} props why the data that is shown could not be refreshed; an outage has its banner */
export function StaleNotice({ error }) {
  return (
    error &&
    error.reason !== "Unreachable" &&
    html`<${Notice}>This may be incomplete or out of date: ${error.message}<//>`
  );
}

/**
 * Shows the result of `useLoad`. Old data stays if a refresh fails.
 * @template T
 * @param {{data?: T, error?: ApiError}} result
 * @param {(data: T) => Children} show
 */
export function loaded({ data, error }, show) {
  if (data === undefined) return error ? html`<${Failure} error=${error} />` : html`<${Loading} />`;
  return html`<${StaleNotice} error=${error} />${show(data)}`;
}

/** @param {{tone?: string, children?: Children}} props */
export function Notice({ tone = "warn", children }) {
  return html`<div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>
    <${Icon} name=${tone === "good" ? "check" : "alert"} />
    <div>${children}</div>
  </div>`;
}

/** @param {{error?: Error, warnings?: string[]}} props */
export function Messages({ error, warnings = [] }) {
  return [
    error && html`<${Notice} tone="bad">${error.message}<//>`,
    warnings.map((warning) => html`<${Notice}>${warning}<//>`),
  ];
}

/**
 * Contains an error in drawing, which a custom resource of an unusual shape can cause, so that the other tabs work.
 * @param {{children?: Children}} props
 */
export function ErrorBoundary({ children }) {
  const [error] = useErrorBoundary((error) => reportError(error));
  return error ? html`<div class="card"><${Failure} error=${error} /></div>` : children;
}
