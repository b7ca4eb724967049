// "Go to": finds any kind of the cluster by keyboard.

import { useEffect, useState } from "preact/hooks";
import { useLoad, useStore, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { loadResources, resources, titleOf } from "../lib/resources.js";
import { link } from "../lib/router.js";
import { Dialog } from "./dialog.js";
import { Icon } from "./icon.js";

/**
 * Lower is better; Infinity is no match. A name that kubectl takes comes before a part of one.
 * @param {import("../lib/resources.js").Resource} resource
 * @param {string} typed
 */
function rankOf({ id, kind, plural, shortNames }, typed) {
  if (!typed) return 0;
  if ([plural, kind.toLowerCase(), ...shortNames].includes(typed)) return id.length;
  const position = Math.max(id.indexOf(typed), kind.toLowerCase().startsWith(typed) ? 0 : -1);
  return position < 0 ? Infinity : (position + 1) * 1000 + id.length;
}

/** @param {{close: () => void}} props */
export function Palette({ close }) {
  useLoad(loadResources, []);
  const [{ search, chosen }, setState] = useState({ search: "", chosen: "" });
  // The words after the first one search the list: "pods web".
  const [typed, ...words] = search.trim().toLowerCase().split(/\s+/);
  const matches = useStore(resources).filter((resource) => rankOf(resource, typed) < Infinity);
  matches.sort((a, b) => rankOf(a, typed) - rankOf(b, typed) || a.id.localeCompare(b.id));
  const position = Math.max(
    0,
    matches.findIndex(({ id }) => id === chosen),
  );
  const linkAt = (/** @type {number} */ index) => link([matches[index].id], { q: words.join(" ") });
  useEffect(() => document.getElementById(`kind-${position}`)?.scrollIntoView({ block: "nearest" }), [position]);

  /** @param {KeyboardEvent} event */
  const pressed = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key];
    if (step === undefined || !matches.length) return;
    event.preventDefault();
    setState({ search, chosen: matches[(position + step + matches.length) % matches.length].id });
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
          onInput=${withValue((search) => setState({ search, chosen: "" }))} />
      </label>
      <div class="choices" id="kinds" role="listbox" aria-label="Kinds">
        ${matches.map(
          (
            resource,
            index,
          ) => html`<a id="kind-${index}" role="option" tabindex="-1" aria-selected=${index === position}
          href=${linkAt(index)} onClick=${close}>${titleOf(resource)}
          <span class="muted">${[...resource.shortNames, resource.group].join(" ")}</span></a>`,
        )}
        ${!matches.length && html`<p class="footnote">No kind matches.</p>`}
      </div>
    </div>
  <//>`;
}
