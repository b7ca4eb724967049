// What surrounds every page: navigation, the top bar, and the banner during an outage.

import { useEffect, useRef, useState } from "preact/hooks";
import { useClusterTabs } from "../cluster/access.js";
import { outage, signOut } from "../lib/api.js";
import { unsavedDrafts } from "../lib/drafts.js";
import { useShortcut, useStore } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { useAllowed, useMayCreate } from "../lib/permissions.js";
import { findResource, resources, titleOf } from "../lib/resources.js";
import { link, route } from "../lib/router.js";
import { cluster, defaultNamespace } from "../lib/session.js";
import { Confirm, Dialog, Toast } from "./dialog.js";
import { Icon } from "./icon.js";
import { NamespacePicker } from "./namespace-picker.js";
import { Palette } from "./palette.js";

/** @typedef {import("../lib/resources.js").Resource} Resource */

const SECTIONS = {
  Workloads: "pods deployments.apps statefulsets.apps daemonsets.apps jobs.batch cronjobs.batch",
  Network:
    "services ingresses.networking.k8s.io httproutes.gateway.networking.k8s.io networkpolicies.networking.k8s.io",
  "Configuration and storage": "configmaps secrets persistentvolumeclaims",
  Cluster: "nodes namespaces events",
};

const THEME_KEY = "corten.theme";
document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY) ?? "";

/** Switches between light and dark. Arriving at the system's theme means following the system again. */
function switchTheme() {
  const { dataset } = document.documentElement;
  dataset.theme = dataset.theme ? "" : matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  localStorage.setItem(THEME_KEY, dataset.theme);
}

/** @param {{segments: string[], label: string, icon?: string}} props */
function NavigationLink({ segments, label, icon }) {
  const current = useStore(route).segments;
  const isCurrent = segments.length ? segments.every((segment, index) => segment === current[index]) : !current.length;
  return html`<a href=${link(segments)} aria-current=${isCurrent ? "page" : undefined}>
    ${icon && html`<${Icon} name=${icon} />`}<span>${label}</span>
  </a>`;
}

/** @param {Resource | undefined} resource */
function resourceLink(resource) {
  return (
    resource && html`<${NavigationLink} key=${resource.id} segments=${[resource.id]} label=${titleOf(resource)} />`
  );
}

function HelmLink() {
  useStore(route);
  const isAllowed = useAllowed({ verb: "list", resource: "secrets", namespace: defaultNamespace() });
  return isAllowed && html`<${NavigationLink} segments=${["-", "helm"]} label="Helm releases" icon="box" />`;
}

function Navigation() {
  const all = useStore(resources);
  const hasClusterPage = Boolean(useClusterTabs().data?.length);
  const drafts = useStore(unsavedDrafts).map((draft) => html`<${NavigationLink} ...${draft} />`);
  const groups = [...new Set(all.map((resource) => resource.group))].sort();
  // Kubernetes' own groups have no dot, or end in .k8s.io.
  const custom = groups.filter((group) => group.includes(".") && !group.endsWith(".k8s.io"));
  /** @param {string} group */
  const folder = (group) => html`<details key=${group}>
    <summary><${Icon} name="right" /><span>${group || "core"}</span></summary>
    ${all.filter((resource) => resource.group === group).map(resourceLink)}
  </details>`;
  return html`<nav aria-label="Main">
    <${NavigationLink} segments=${[]} label="Overview" icon="overview" />
    ${cluster.value.hasHistory && html`<${NavigationLink} segments=${["-", "changes"]} label="Changes" icon="clock" />`}
    ${hasClusterPage && html`<${NavigationLink} segments=${["-", "cluster"]} label="Cluster" icon="layers" />`}
    <${HelmLink} />
    ${drafts.length > 0 && html`<h2>Unsaved drafts</h2>${drafts}`}
    ${Object.entries(SECTIONS).map(
      ([title, ids]) => html`<h2>${title}</h2>${ids.split(" ").map(findResource).map(resourceLink)}`,
    )}
    ${custom.length > 0 && html`<h2>Custom resources</h2>${custom.map(folder)}`}
    <details class="all-kinds">
      <summary><${Icon} name="right" /><span>All built-in kinds</span></summary>
      ${groups.filter((group) => !custom.includes(group)).map(folder)}
    </details>
  </nav>`;
}

function SignOut() {
  const [isAsking, setAsking] = useState(false);
  const drafts = useStore(unsavedDrafts).map(({ label }) => label);
  const leave = () => signOut().catch(() => {});
  return html`<button class="quiet" aria-label="Sign out" title="Sign out"
      onClick=${() => (drafts.length ? setAsking(true) : leave())}><${Icon} name="exit" /></button>
    ${
      isAsking &&
      html`<${Confirm} danger title="Discard your unsaved drafts?" verb="Sign out" close=${() => setAsking(false)}
        act=${() => leave().then(() => "")}><p>Signing out discards these: ${drafts.join(", ")}.</p><//>`
    }`;
}

/** @param {{followed?: () => void}} props `followed` runs after a click on a link */
function Sidebar({ followed }) {
  const { user, server } = useStore(cluster);
  const clicked = (/** @type {{target: Element}} */ { target }) => target.closest("a") && followed?.();
  return html`<aside class="sidebar" onClick=${clicked}>
    <a class="brand" href=${link([])}><img src="src/logo.svg" alt="" />
      <span><strong>Corten</strong><small>${server.replace(/^\w+:\/\//, "")}</small></span></a>
    <${Navigation} />
    <footer>
      <span class="user" title=${user}>${user}</span>
      <button class="quiet" aria-label="Switch between light and dark" title="Light or dark" onClick=${switchTheme}>
        <${Icon} name="theme" /></button>
      <${SignOut} />
    </footer>
  </aside>`;
}

/** @param {{children: import("../lib/html.js").Children}} props */
export function Shell({ children }) {
  const [isMenuOpen, setMenuOpen] = useState(false);
  const [isPaletteOpen, setPaletteOpen] = useState(false);
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  const page = useStore(route).segments.slice(0, 3).join("/");
  const problem = useStore(outage);
  const closeMenu = () => setMenuOpen(false);
  const mayCreate = useMayCreate(defaultNamespace());
  useShortcut("g", () => setPaletteOpen(true));
  useShortcut("/", () => main.current?.querySelector(/** @type {"input"} */ ("input[type=search]"))?.focus());
  useEffect(() => {
    closeMenu();
    main.current?.scrollTo({ top: 0 });
    if (!main.current?.contains(document.activeElement)) main.current?.focus();
  }, [page]);
  return html`<div class="shell">
    <button class="skip" onClick=${() => main.current?.focus()}>Skip to the content</button>
    <${Sidebar} />
    <header class="top-bar">
      <button class="quiet menu" aria-label="Menu" aria-haspopup="dialog"
        onClick=${() => setMenuOpen(true)}><${Icon} name="menu" /></button>
      <${NamespacePicker} />
      <button class="go-to" aria-label="Go to" aria-keyshortcuts="g" onClick=${() => setPaletteOpen(true)}>
        <${Icon} name="search" /><span>Go to…</span></button>
      ${
        mayCreate &&
        html`<a class="button primary" aria-label="Create" href=${link(["-", "create"])}>
        <${Icon} name="plus" /><span>Create</span></a>`
      }
    </header>
    ${
      problem &&
      html`<div class="outage" role="alert">
      <${Icon} name="offline" />
        <span><strong>Disconnected.</strong> What you see may be out of date. Reconnecting… (${problem})</span>
    </div>`
    }
    <main ref=${main} tabindex="-1">${children}</main>
    ${isMenuOpen && html`<${Dialog} label="Menu" variant="drawer" close=${closeMenu}><${Sidebar} followed=${closeMenu} /><//>`}
    ${isPaletteOpen && html`<${Palette} close=${() => setPaletteOpen(false)} />`}
    <${Toast} />
  </div>`;
}
