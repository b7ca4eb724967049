// Groups Helm's records into releases by their labels, and finds the HelmChart of a release.

/** @typedef {Record<string, any>} Json */
/** @typedef {"secret" | "configmap"} Driver */
/**
 * One revision, which is one Secret or ConfigMap.
 * @typedef {object} Revision
 * @property {{driver: Driver, namespace: string, name: string}} record
 * @property {string} id changes with the record's content
 * @property {number} number
 * @property {string} status
 * @property {string} created
 */
/** @typedef {{namespace: string, name: string, revisions: Revision[]}} Release the latest revision is first */

/**
 * To Helm, each driver has its own releases. If both have one of a name, the one that changed last comes first.
 * @param {Record<Driver, import("../lib/rows.js").Row[]>} rowsByDriver
 * @returns {Release[]}
 */
export function releasesOf(rowsByDriver) {
  /** @type {Map<string, Release>} */
  const releases = new Map();
  for (const driver of /** @type {Driver[]} */ (["secret", "configmap"])) {
    for (const row of rowsByDriver[driver]) {
      const { name, version, status = "unknown" } = Object.fromEntries(row.labels.map((label) => label.split("=")));
      if (!name) continue;
      const { namespace } = row;
      const key = `${driver}/${namespace}/${name}`;
      if (!releases.has(key)) releases.set(key, { namespace, name, revisions: [] });
      releases.get(key)?.revisions.push({
        record: { driver, namespace, name: row.name },
        id: `${driver}/${row.key}/${row.version}`,
        number: Number(version) || 0,
        // As in pending-upgrade.
        status: status.replace("-", " ").replace(/^./, (/** @type {string} */ letter) => letter.toUpperCase()),
        created: row.created,
      });
    }
  }
  const all = [...releases.values()];
  all.forEach(({ revisions }) => revisions.sort((a, b) => b.number - a.number));
  return all.sort((a, b) => Date.parse(b.revisions[0].created) - Date.parse(a.revisions[0].created));
}

/**
 * A HelmChart has its release's name. Corten's controller records where it has installed it; k3s's does not.
 * @param {Json[]} charts
 * @param {Release} release
 */
export function managerOf(charts, { namespace, name, revisions }) {
  return charts.find(({ metadata, spec, status }) => {
    if (metadata.name !== name || metadata.annotations?.["helmcharts.helm.cattle.io/unmanaged"] !== undefined) {
      return false;
    }
    const location = status?.progress?.location ?? { namespace: spec?.targetNamespace, driver: spec?.driver };
    return (
      (location.namespace || metadata.namespace) === namespace &&
      (location.driver || "secret") === revisions[0].record.driver
    );
  });
}
