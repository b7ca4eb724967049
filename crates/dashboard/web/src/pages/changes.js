// The cluster's timeline.

import { Timeline } from "../components/timeline.js";
import { Toggle } from "../components/widgets.js";
import { useStore, useTick, useTitle } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { parameter, route, setParameters } from "../lib/router.js";
import { selectedNamespaces } from "../lib/session.js";

export function ChangesPage() {
  useTitle("Changes");
  useStore(route);
  const showsOwned = parameter("owned") === "1";
  const setShowsOwned = (/** @type {boolean} */ on) => setParameters({ owned: on ? "1" : "" });
  return html`<div class="page narrow">
    <header class="page-header">
      <h1>Changes</h1>
      <span class="muted">Newest first, without status updates</span>
      <span class="spacer" />
      <${Toggle} label="Include objects that controllers own" checked=${showsOwned} set=${setShowsOwned} />
    </header>
    <div class="card">
      <${Timeline} namespaces=${selectedNamespaces()} skipControlled=${!showsOwned} refresh=${useTick(2000)} />
    </div>
  </div>`;
}
