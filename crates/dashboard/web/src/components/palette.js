// "Go to": finds any kind of the cluster by keyboard.

import { useEffect, useState } from "preact/hooks";
import { useLoad, useStore, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { loadResources, resources, titleOf } from "../lib/resources.js";
import { link } from "../lib/router.js";
import { Dialog } from "./dialog.js";
import { Icon } from "./icon.js";

/** @param {{close: () => void}} props */
export function Palette({ close }) {
  useLoad(loadResources, []);
  const [{ search, position }, setState] = useState({ search: "", position: 0 });
  // The words after the first one search the list: "pods web".
  const [typed, ...words] = search.trim().toLowerCase().split(/\s+/);
  const rank = (/** @type {string} */ id) => (typed ? id.indexOf(typed) * 1000 + id.length : 0);
  const matches = useStore(resources).filter((resource) => resource.id.includes(typed));
  matches.sort((a, b) => rank(a.id) - rank(b.id) || a.id.localeCompare(b.id));
  const linkAt = (/** @type {number} */ index) => link([matches[index].id], { q: words.join(" ") });
  useEffect(() => document.getElementById(`kind-${position}`)?.scrollIntoView({ block: "nearest" }), [position]);

  /** @param {KeyboardEvent} event */
  const pressed = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key];
    if (step === undefined || !matches.length) return;
    event.preventDefault();
    setState({ search, position: (position + step + matches.length) % matches.length });
    if (step === 0) {
      location.hash = linkAt(position);
      close();
    }
  };
  return html`<${Dialog} label="Go to" variant="picker" close=${close}>
    <div>
      <label class="field">
        <${Icon} name="search" />
        <input role="combobox" aria-label="Kind" aria-expanded="true" aria-controls="kinds"
          aria-activedescendant="kind-${position}"
          placeholder="A kind, and a search: pods web" value=${search} onKeyDown=${pressed}
          onInput=${withValue((search) => setState({ search, position: 0 }))} />
      </label>
      <div class="choices" id="kinds" role="listbox" aria-label="Kinds">
        ${matches.map(
          (
            resource,
            index,
          ) => html`<a id="kind-${index}" role="option" tabindex="-1" aria-selected=${index === position}
          href=${linkAt(index)} onClick=${close}>${titleOf(resource)}<span class="muted">${resource.group}</span></a>`,
        )}
        ${!matches.length && html`<p class="footnote">No kind matches.</p>`}
      </div>
    </div>
  <//>`;
}
