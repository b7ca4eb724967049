// Reads and writes ages and quantities, and says which words mean trouble.

/** @type {Record<string, number>} */
const SECONDS = { s: 1, m: 60, h: 3600, d: 86400, y: 31536000 };
/** @type {Record<string, number>} */
const FACTORS = { n: 1e-9, u: 1e-6, m: 1e-3, "": 1, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15 };

/**
 * @param {string | number | null | undefined} time
 * @param {number} [now]
 */
export function age(time, now = Date.now()) {
  if (!time) return "";
  const seconds = Math.max(0, (now - new Date(time).getTime()) / 1000);
  const unit = ["y", "d", "h", "m"].find((unit) => seconds >= 2 * SECONDS[unit]) ?? "s";
  return `${Math.floor(seconds / SECONDS[unit])}${unit}`;
}

/**
 * The seconds of an age as tables print it, such as 3h20m; NaN for other text.
 * @param {string} text
 */
export function parseAge(text) {
  if (!/^(\d+[smhdy])+$/.test(text)) return NaN;
  return [...text.matchAll(/(\d+)(\D)/g)].reduce((sum, [, count, unit]) => sum + Number(count) * SECONDS[unit], 0);
}

/**
 * A Kubernetes quantity as a number; NaN for other text.
 * @param {string | undefined} text
 */
export function parseQuantity(text = "0") {
  const [, number, suffix = ""] = /^(\d*\.?\d+(?:e\d+)?)([KMGTP]i|[numkMGTP])?$/.exec(text) ?? [];
  return Number(number) * (suffix.endsWith("i") ? 1024 ** ("KMGTP".indexOf(suffix[0]) + 1) : FACTORS[suffix]);
}

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(4, Math.max(0, Math.floor(Math.log2(count) / 10)));
  const scaled = count / 1024 ** power;
  return `${Number(scaled.toFixed(scaled < 100 ? 1 : 0))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} count */
export function cores(count) {
  if (count < 0.9995) return `${Math.round(count * 1000)}m`;
  const rounded = Number(count.toFixed(count < 10 ? 2 : 0));
  return `${rounded} ${rounded === 1 ? "core" : "cores"}`;
}

/**
 * @param {number} count
 * @param {string} noun
 */
export function counted(count, noun) {
  return `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
}

/** @typedef {"good" | "warn" | "bad" | "plain"} Tone */

/**
 * The colour of a status such as Running or 1/3.
 * @param {string} status
 * @returns {Tone}
 */
export function toneOf(status) {
  const [, ready, desired] = /^(\d+)\/(\d+)$/.exec(status) ?? [];
  if (ready) return Number(ready) < Number(desired) ? "warn" : "plain";
  if (/Err|BackOff|Fail|OOM|NotReady|Evicted|Lost|Invalid|Denied|ExitCode|Unknown/.test(status)) return "bad";
  if (/Pending|Creating|Init|Terminating|Disabled|Warning|Gated|Suspended/.test(status)) return "warn";
  return /^(Running|Ready|Active|Bound|Available|Deployed|True)$/.test(status) ? "good" : "plain";
}
