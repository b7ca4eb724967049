// The live table of Helm's releases.

import { useMemo } from "preact/hooks";
import { Messages } from "../components/states.js";
import { SearchField } from "../components/widgets.js";
import { useStore, useTitle } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { parameter, route, setParameters } from "../lib/router.js";
import { Rows } from "../lib/rows.js";
import { selectedNamespaces } from "../lib/session.js";
import { Results } from "../pages/list.js";
import { useHelmCharts, useReleases, useSummaries } from "./data.js";
import { managerOf } from "./records.js";

/** @type {import("../lib/resources.js").Resource} what the table needs to treat releases as a kind */
const RELEASES = {
  id: "-/helm",
  group: "",
  version: "",
  plural: "releases",
  kind: "Release",
  namespaced: true,
  shortNames: [],
  verbs: [],
  subresources: [],
};

/** @type {import("../lib/rows.js").Column[]} */
const COLUMNS = [
  { name: "Name", type: "string", format: "name" },
  { name: "Status", type: "string" },
  { name: "Chart", type: "string" },
  { name: "Chart version", type: "string" },
  { name: "App version", type: "string" },
  { name: "Revision", type: "integer" },
  { name: "Managed by", type: "string", description: "The HelmChart object that installs and upgrades it" },
  { name: "Age", type: "string", description: "Since its latest revision" },
];

export function ReleaseList() {
  useTitle("Helm releases");
  useStore(route);
  const namespaces = selectedNamespaces();
  const { releases, errors, loading } = useReleases(namespaces);
  // In a partial list, the latest revision may be still to come.
  const { summaries, version, error } = useSummaries(loading ? [] : releases.map(({ revisions }) => revisions[0]));
  const charts = useHelmCharts(namespaces);
  const rows = useMemo(() => {
    const chartsByName = Map.groupBy(charts ?? [], (chart) => chart.metadata.name);
    const rowOf = (/** @type {import("./records.js").Release} */ release) => {
      const [{ namespace, name }, [latest]] = [release, release.revisions];
      const summary = summaries.get(latest.id) ?? { chart: "…" };
      const manager = managerOf(chartsByName.get(name) ?? [], release)?.metadata;
      const cells = [
        name,
        latest.status,
        summary.error ? "Unreadable record" : summary.chart,
        summary.chartVersion,
        summary.appVersion,
        latest.number,
        manager && `HelmChart in ${manager.namespace}`,
        "",
      ];
      const creationTimestamp = Date.parse(summary.updated ?? "") > 0 ? summary.updated : latest.created;
      return { cells, object: { metadata: { namespace, name, creationTimestamp } }, deleted: false };
    };
    const rows = new Rows();
    // Of two releases with one name, the later row counts.
    const sent = loading ? [] : releases.map(rowOf).reverse();
    rows.apply("", { beginsList: true, endsList: true, columns: COLUMNS, rows: sent }, Date.now());
    return rows;
  }, [releases, loading, version, charts]);
  return html`<div class="page fill">
    <header class="page-header">
      <h1>Helm releases</h1>
      ${rows.list.length > 0 && html`<span class="pill count">${rows.list.length.toLocaleString("en")}</span>`}
    </header>
    <div class="card fill">
      <div class="toolbar">
        <${SearchField} label="Search" value=${parameter("q")}
          set=${(/** @type {string} */ q) => setParameters({ q })} />
      </div>
      <${Messages} error=${error?.reason === "Unreachable" ? undefined : error} />
      <${Results} resource=${RELEASES} table=${{ rows, loading, errors }} showsNamespace=${namespaces.length !== 1}
        empty="Helm has installed nothing in ${namespaces.join(" or ") || "this cluster"}." />
    </div>
  </div>`;
}
