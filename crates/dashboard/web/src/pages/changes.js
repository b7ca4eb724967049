// The cluster's timeline.

import { Timeline } from "../components/timeline.js";
import { useStore, useTick, useTitle } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { route } from "../lib/router.js";
import { selectedNamespaces } from "../lib/session.js";

export function ChangesPage() {
  useTitle("Changes");
  useStore(route);
  return html`<div class="page narrow">
    <header class="page-header"><h1>Changes</h1><span class="muted">Newest first, without status updates</span></header>
    <div class="card"><${Timeline} namespaces=${selectedNamespaces()} refresh=${useTick(3000)} /></div>
  </div>`;
}
