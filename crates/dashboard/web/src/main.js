// The entry point: signs in, loads the list of resources, and shows the page that the address names.

import { render } from "preact";
import { SessionGate } from "./components/session-gate.js";
import { Shell } from "./components/shell.js";
import { Empty, Failure, Loading, loaded } from "./components/states.js";
import { request, signOut } from "./lib/api.js";
import { findHome, useHomeUpdates } from "./lib/home-namespace.js";
import { useLast, useLoad, useStore } from "./lib/hooks.js";
import { html } from "./lib/html.js";
import { useModule } from "./lib/lazy.js";
import { isAllowed } from "./lib/permissions.js";
import { findResource, loadResources, resources, useResourceUpdates } from "./lib/resources.js";
import { route } from "./lib/router.js";
import { cluster, needsNamespace } from "./lib/session.js";
import { ChangesPage } from "./pages/changes.js";
import { ChooseNamespacePage } from "./pages/choose-namespace.js";
import { CreatePage } from "./pages/create.js";
import { ListPage } from "./pages/list.js";
import { OverviewPage } from "./pages/overview.js";

async function loadCluster() {
  const [session, hasHistory, seesAll] = await Promise.all([
    request("/ui/session"),
    request("/ui/history", { body: { limit: 1 } }).then(
      () => true,
      (error) => error.reason !== "NotSupported",
    ),
    isAllowed({ verb: "list", resource: "pods" }),
    loadResources(),
  ]);
  cluster.set({ ...session, hasHistory, ...(await findHome(session, seesAll)) });
}

/** @param {{id: string}} props */
function UnknownResource({ id }) {
  // It may be a CRD that is newer than the page.
  const { loading } = useLoad(loadResources, [id]);
  return loading ? html`<${Loading} />` : html`<${Empty} title="No such kind">This cluster has no ${id}.<//>`;
}

function Cluster() {
  const module = useModule(() => import("./pages/cluster.js"));
  return loaded(module, ({ ClusterPage }) => html`<${ClusterPage} />`);
}

function Helm() {
  const module = useModule(() => import("./pages/helm.js"));
  return loaded(module, ({ HelmPage }) => html`<${HelmPage} />`);
}

/** @param {{target: import("./lib/resources.js").Target, tab: string}} props */
function OneObject(props) {
  const module = useModule(() => import("./pages/object.js"));
  return loaded(module, ({ ObjectPage }) => html`<${ObjectPage} ...${props} />`);
}

function Page() {
  useStore(resources);
  useResourceUpdates();
  useHomeUpdates();
  const [id, scope, name, tab] = useStore(route).segments;
  // An object's page outlives its CRD.
  const resource = useLast(findResource(id), [id, scope, name ?? findResource(id)?.id].join("/"));
  if (needsNamespace() && (!id || (resource?.namespaced && !name))) return html`<${ChooseNamespacePage} />`;
  if (!id) return html`<${OverviewPage} />`;
  if (id === "-" && scope === "cluster") return html`<${Cluster} />`;
  if (id === "-" && scope === "create") return html`<${CreatePage} />`;
  if (id === "-" && scope === "changes" && cluster.value.hasHistory) return html`<${ChangesPage} />`;
  if (id === "-" && scope === "helm") return html`<${Helm} />`;
  if (!resource) return html`<${UnknownResource} id=${id === "-" ? scope : id} />`;
  if (!name) return html`<${ListPage} key=${id} resource=${resource} />`;
  const target = { resource, namespace: resource.namespaced ? scope : "", name };
  return html`<${OneObject} key=${`${id}/${scope}/${name}`} target=${target} tab=${tab ?? "summary"} />`;
}

function SignedIn() {
  const { error, loading } = useLoad(loadCluster, []);
  if (useStore(cluster).server) return html`<${Shell}><${Page} /><//>`;
  if (!error || loading) return html`<main class="centered"><${Loading} /></main>`;
  return html`<main class="centered"><div class="stack">
    <${Failure} error=${error} />
    <button onClick=${() => signOut().catch(() => {})}>Sign out</button>
  </div></main>`;
}

render(html`<${SessionGate}><${SignedIn} /><//>`, document.body);
