// Finds which objects lead to an object and which it leads to, and arranges them in columns.

/** @typedef {Record<string, any>} Json */
/** @typedef {{apiVersion: string, kind: string, name: string}} Reference */
/** @typedef {Reference & {id: string, namespace: string, object?: Json}} GraphNode */

/** Kinds from left to right. Those in one string share a column, and unknown kinds go to the first. */
const COLUMNS = [
  "Ingress HTTPRoute HorizontalPodAutoscaler CronJob",
  "Service Deployment StatefulSet DaemonSet",
  "ReplicaSet Job",
  "Pod",
  "ConfigMap Secret PersistentVolumeClaim Node",
  "PersistentVolume",
].map((kinds) => kinds.split(" "));

/**
 * @param {string} kind
 * @param {string | undefined} name
 */
function reference(kind, name, apiVersion = "v1") {
  return name ? [{ apiVersion, kind, name }] : [];
}

/** @param {Json} spec a pod's */
function usedByPod(spec) {
  /** @type {Json[]} */
  const containers = [...(spec.initContainers ?? []), ...spec.containers];
  /** @type {Json[]} */
  const volumes = spec.volumes ?? [];
  const sources = [
    // Every pod has the service account's volume.
    ...volumes
      .filter(({ name }) => !name.startsWith("kube-api-access-"))
      .flatMap((volume) => volume.projected?.sources ?? [volume]),
    ...containers.flatMap(({ env = [], envFrom = [] }) => [
      ...envFrom,
      ...env.map((/** @type {Json} */ one) => one.valueFrom ?? {}),
    ]),
  ];
  return sources
    .flatMap((source) => [
      ...reference("ConfigMap", (source.configMap ?? source.configMapRef ?? source.configMapKeyRef)?.name),
      ...reference(
        "Secret",
        source.secret?.secretName ?? (source.secret ?? source.secretRef ?? source.secretKeyRef)?.name,
      ),
      ...reference("PersistentVolumeClaim", source.persistentVolumeClaim?.claimName),
    ])
    .concat(reference("Node", spec.nodeName));
}

/**
 * What an object points to, apart from what it owns.
 * @param {Json} object
 * @param {Json[]} pods
 * @returns {Reference[]}
 */
export function targetsOf({ apiVersion, kind, metadata, spec = {} }, pods) {
  /** @type {Json[]} */
  const rules = spec.rules ?? [];
  switch (`${apiVersion.split("/")[0]}/${kind}`) {
    case "v1/Pod":
      return usedByPod(spec);
    case "v1/PersistentVolumeClaim":
      return reference("PersistentVolume", spec.volumeName);
    case "v1/Service": {
      const selector = Object.entries(spec.selector ?? {});
      const selected = pods.filter(
        (pod) => selector.length && selector.every(([key, value]) => pod.metadata.labels?.[key] === value),
      );
      return selected.flatMap((pod) => reference("Pod", pod.metadata.name));
    }
    case "networking.k8s.io/Ingress": {
      const backends = [
        spec.defaultBackend,
        ...rules.flatMap((rule) => rule.http?.paths ?? []).map((path) => path.backend),
      ];
      return backends.flatMap((backend) => reference("Service", backend?.service?.name));
    }
    case "gateway.networking.k8s.io/HTTPRoute": {
      const backends = rules.flatMap((rule) => rule.backendRefs ?? []);
      const local = backends.filter(({ namespace = metadata.namespace }) => namespace === metadata.namespace);
      // A reference is resolved by its group, in any version.
      return local.flatMap(({ group, kind = "Service", name }) => reference(kind, name, group ? `${group}/` : "v1"));
    }
    case "autoscaling/HorizontalPodAutoscaler":
      return reference(spec.scaleTargetRef.kind, spec.scaleTargetRef.name, spec.scaleTargetRef.apiVersion);
    default:
      return [];
  }
}

/**
 * @param {Json} focus
 * @param {Json[]} others the objects of its namespace, or a node's pods
 * @param {(reference: Reference) => boolean} isNamespaced
 * @returns {{columns: GraphNode[][], edges: [string, string][], focus: string}}
 */
export function relate(focus, others, isNamespaced) {
  /** @type {(reference: Reference, origin: Json) => GraphNode} */
  const nodeOf = ({ apiVersion, kind, name }, origin) => {
    const namespace = (isNamespaced({ apiVersion, kind, name }) && origin.metadata.namespace) || "";
    const group = apiVersion.includes("/") ? apiVersion.split("/")[0] : "";
    return { id: [kind, name, namespace, group].join("/"), apiVersion, kind, namespace, name };
  };
  const ownNode = (/** @type {Json} */ object) =>
    nodeOf({ apiVersion: object.apiVersion, kind: object.kind, name: object.metadata.name }, object);
  /** @type {Map<string, GraphNode>} */
  const nodes = new Map();
  /** @type {Map<string, [string, string]>} */
  const edges = new Map();
  /** @type {(from: GraphNode, to: GraphNode) => void} */
  const connect = (from, to) => {
    [from, to].forEach((node) => nodes.has(node.id) || nodes.set(node.id, node));
    edges.set(`${from.id} ${to.id}`, [from.id, to.id]);
  };
  // A Deployment's former ReplicaSets would only crowd the graph.
  const objects = [
    ...others.filter(({ kind, spec, status }) => kind !== "ReplicaSet" || spec.replicas || status?.replicas),
    focus,
  ];
  const pods = objects.filter(({ apiVersion, kind }) => apiVersion === "v1" && kind === "Pod");
  for (const object of objects) {
    const node = { ...ownNode(object), object };
    nodes.set(node.id, node);
    for (const owner of object.metadata.ownerReferences ?? []) connect(nodeOf(owner, object), node);
    targetsOf(object, pods).forEach((target) => connect(node, nodeOf(target, object)));
  }

  /** @type {(start: string[], direction: 0 | 1) => string[]} */
  const reach = (start, direction) => {
    /** @type {Map<string, string[]>} */
    const next = new Map();
    for (const edge of edges.values())
      next.set(edge[direction], [...(next.get(edge[direction]) ?? []), edge[1 - direction]]);
    const found = new Set(start);
    for (const id of found) next.get(id)?.forEach((other) => found.add(other));
    return [...found];
  };
  const { id } = ownNode(focus);
  const below = reach([id], 0);
  const shown = new Set([...below, ...reach([id, ...below.filter((other) => other.startsWith("Pod/"))], 1)]);
  const columnOf = (/** @type {GraphNode} */ node) => COLUMNS.findIndex((kinds) => kinds.includes(node.kind));
  const sorted = [...nodes.values()].filter((node) => shown.has(node.id)).sort((a, b) => a.id.localeCompare(b.id));
  const columns = [-1, ...COLUMNS.keys()].map((index) => sorted.filter((node) => columnOf(node) === index));
  return {
    columns: columns.filter((column) => column.length),
    edges: [...edges.values()].filter((edge) => edge.every((end) => shown.has(end))),
    focus: id,
  };
}
