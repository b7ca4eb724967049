// Selects the namespaces that the pages show.

import { useState } from "preact/hooks";
import { html } from "../lib/html.js";
import { useLiveTable } from "../lib/live-table.js";
import { findResource } from "../lib/resources.js";
import { setParameters } from "../lib/router.js";
import { cluster, needsNamespace, selectedNamespaces } from "../lib/session.js";
import { Dialog } from "./dialog.js";
import { Icon } from "./icon.js";
import { SearchField } from "./widgets.js";

const MAX_SHOWN = 200;

/** @param {{selected: string[], close: () => void}} props */
function Choices({ selected, close }) {
  const { rows, loading, errors } = useLiveTable(findResource("namespaces"), []);
  const [search, setSearch] = useState("");
  const typed = search.trim().toLowerCase();
  // A user who may not list namespaces types the name.
  const guesses = errors.length ? [cluster.value.hasHome ? cluster.value.namespace : "", typed].filter(Boolean) : [];
  const existing = new Set(rows.list.map((row) => row.name));
  const names = [...new Set([...existing, ...selected, ...guesses])].sort();
  const isMissing = (/** @type {string} */ name) => !loading && !errors.length && !existing.has(name);
  /** @param {string[]} names */
  const select = (names) => setParameters({ ns: names.join(",") || (cluster.value.seesAll ? "" : "*") });
  /** @param {string} name */
  const toggle = (name) =>
    select(selected.includes(name) ? selected.filter((other) => other !== name) : [...selected, name]);
  return html`<${Dialog} label="Namespaces" variant="picker" close=${close}>
    <div>
      <${SearchField} label=${errors.length ? "Type a namespace" : "Find a namespace"} value=${search}
        set=${setSearch} />
      <div class="choices">
        <label><input type="checkbox" checked=${!selected.length && !needsNamespace()}
          onChange=${() => select([])} />All namespaces</label>
        ${names
          .filter((name) => name.includes(typed))
          .slice(0, MAX_SHOWN)
          .map(
            (name) => html`<label key=${name}>
          <input type="checkbox" checked=${selected.includes(name)} onChange=${() => toggle(name)} />${name}
          ${isMissing(name) && html`<span class="muted">does not exist</span>`}
        </label>`,
          )}
      </div>
      <footer><button onClick=${close}>Done</button></footer>
    </div>
  <//>`;
}

export function NamespacePicker() {
  const [isOpen, setOpen] = useState(false);
  const selected = needsNamespace() ? [] : selectedNamespaces();
  const label = selected.length > 2 ? `${selected.length} namespaces` : selected.join(", ") || "All namespaces";
  return html`<button class="namespaces" aria-haspopup="dialog" title="Select namespaces"
    onClick=${() => setOpen(true)}>
      <${Icon} name="layers" /><span>${needsNamespace() ? "No namespace" : label}</span><${Icon} name="down" />
    </button>
    ${isOpen && html`<${Choices} selected=${selected} close=${() => setOpen(false)} />`}`;
}
