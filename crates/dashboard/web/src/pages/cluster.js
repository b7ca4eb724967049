// The Cluster page, #/-/cluster/TAB: what is Corten's own. It loads when it is first opened.

import { useClusterTabs } from "../cluster/access.js";
import { Backups } from "../cluster/backups.js";
import { Certificates } from "../cluster/certificates.js";
import { Machines } from "../cluster/machines.js";
import { Rollouts } from "../cluster/rollouts.js";
import { Users } from "../cluster/users.js";
import { Volumes } from "../cluster/volumes.js";
import { Empty, ErrorBoundary, loaded } from "../components/states.js";
import { useStore, useTitle } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { loadStyles } from "../lib/lazy.js";
import { useAllowed } from "../lib/permissions.js";
import { link, route } from "../lib/router.js";
import { defaultNamespace } from "../lib/session.js";

await loadStyles(new URL("../styles/cluster.css", import.meta.url));

/** @type {Record<string, [title: string, content: () => unknown]>} */
const TABS = {
  machines: ["Machines", Machines],
  backups: ["Backups", Backups],
  volumes: ["Volumes", Volumes],
  certificates: ["Certificates", Certificates],
  users: ["Users", Users],
  rollouts: ["Upgrade", Rollouts],
};

export function ClusterPage() {
  const chosen = useStore(route).segments[2];
  useTitle("Cluster");
  const seesHelm = useAllowed({ verb: "list", resource: "secrets", namespace: defaultNamespace() });
  /** @param {string[]} tabs */
  const show = (tabs) => {
    const tab = chosen ?? tabs[0];
    const unavailable = html`<div class="card"><${Empty} icon="lock" title="This tab is not available">
      It needs a cluster of corten up, and a role that allows it.<//></div>`;
    return html`<nav class="tabs" aria-label="Tabs">
        ${tabs.map(
          (id) => html`<a key=${id} href=${link(["-", "cluster", id])} aria-current=${id === tab ? "page" : undefined}>
            ${TABS[id][0]}</a>`,
        )}
        ${seesHelm && html`<a href=${link(["-", "helm"])}>Helm</a>`}
      </nav>
      <${ErrorBoundary} key=${tab}>${tabs.includes(tab) ? html`<${TABS[tab][1]} />` : unavailable}<//>`;
  };
  return html`<div class="page narrow cluster">
    <header class="page-header"><h1>Cluster</h1></header>
    ${loaded(useClusterTabs(), show)}
  </div>`;
}
