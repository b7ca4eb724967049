// Recognizes a container without a shell, and describes the ephemeral container that stands in for it.

/** @typedef {Record<string, any>} Json */

/** The user of distroless images, for a pod that must not run as root and whose node reports no user. */
const NON_ROOT_USER = 65532;

/** What Pod Security checks, and what decides whether one process may look into another. */
const INHERITED = [
  "allowPrivilegeEscalation",
  "appArmorProfile",
  "capabilities",
  "runAsGroup",
  "runAsNonRoot",
  "runAsUser",
  "seLinuxOptions",
  "seccompProfile",
];

/** The words of runc and of crun, which containerd and CRI-O pass on. */
const NO_SHELL = [/exec: \\*"sh\\*": executable file not found/, /executable file `sh` not found/];

/**
 * Whether a runtime says that it has not found `sh`.
 * @param {string} message
 */
export function isShellMissing(message) {
  return NO_SHELL.some((pattern) => pattern.test(message));
}

/**
 * @param {Json} pod
 * @param {string} name
 * @returns {Json | undefined}
 */
function statusOf({ status }, name) {
  const all = [status.containerStatuses, status.initContainerStatuses, status.ephemeralContainerStatuses].flat();
  return all.find((one) => one?.name === name);
}

/**
 * @param {Json} pod
 * @returns {{name: string, image: string, target?: string, state: Json}[]}
 */
export function debugContainers(pod) {
  return (pod.spec.ephemeralContainers ?? []).map((/** @type {Json} */ { name, image, targetContainerName }) => ({
    name,
    image,
    target: targetContainerName,
    state: statusOf(pod, name)?.state ?? {},
  }));
}

/**
 * It has its target's user and restrictions. So the Pod Security level that admitted the target admits it, and it may
 * read the target's files under /proc.
 * @param {Json} pod
 * @param {{name: string, image: string, target: string}} choice
 */
export function newDebugContainer(pod, { name, image, target }) {
  const { containers, initContainers = [], securityContext: ofPod } = pod.spec;
  const own = [...containers, ...initContainers].find((container) => container.name === target)?.securityContext ?? {};
  const securityContext = Object.fromEntries(Object.entries(own).filter(([key]) => INHERITED.includes(key)));
  // The user may come from the target's image, which only the node knows.
  const user = statusOf(pod, target)?.user?.linux;
  const effective = { ...ofPod, ...own };
  securityContext.runAsUser = effective.runAsUser ?? user?.uid ?? (effective.runAsNonRoot ? NON_ROOT_USER : undefined);
  securityContext.runAsGroup = effective.runAsGroup ?? user?.gid;
  // This shell only keeps the container running. Each terminal starts its own.
  return { name, image, targetContainerName: target, command: ["sh"], stdin: true, tty: true, securityContext };
}
