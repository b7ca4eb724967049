// The panel beside an editor: the cluster's documentation of the field at the cursor.

import { Notice } from "../components/states.js";
import { kubernetes } from "../lib/api.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { groupVersionPath, targetOf } from "../lib/resources.js";
import { describeField, fieldAt } from "./field-path.js";

/** @param {{text: string, line: number}} props */
export function FieldDocs({ text, line }) {
  const field = fieldAt(text, line);
  const resource = targetOf({ ...field, name: "" })?.resource;
  const path = resource && groupVersionPath({ ...resource, version: field.apiVersion.split("/").pop() ?? "" });
  const { data, error } = useLoad(
    async () => path && (await kubernetes(`/openapi/v3${path}`)).components.schemas,
    [path],
  );
  const docs = data && describeField(data, field);
  const chips = (/** @type {unknown[]} */ items) =>
    items.map((item) => html`<span class="chip">${String(item)}</span>`);
  const hint = error
    ? `There is no documentation: ${error.message}`
    : "Put the cursor on a field to read its documentation.";
  return html`<aside class="field-docs" tabindex="0" aria-label="Field documentation">
    ${
      !docs
        ? html`<p class="muted">${hint}</p>`
        : html`
      <p class="muted path">${docs.path.slice(0, -1).join(" › ")}</p>
      <h3>${docs.path.at(-1)} <span class="chip">${docs.type || "value"}</span></h3>
      ${docs.unknown && html`<${Notice}>It has no field named ${docs.unknown}.<//>`}
      <p class="description">${docs.description}</p>
      ${docs.values.length > 0 && html`<h4>Values</h4><div>${chips(docs.values)}</div>`}
      ${docs.fields.length > 0 && html`<h4>Fields</h4><div>${chips(docs.fields)}</div>`}`
    }
  </aside>`;
}
