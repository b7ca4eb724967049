// Parses a line of a container's log.

/**
 * @typedef {object} LogLine
 * @property {string} time RFC 3339 with nine digits after the point, so that it sorts as text
 * @property {string} text without the time and terminal escapes
 * @property {{level: string, message: string, fields: [string, string][]}} [json] if the line is a JSON object
 */

// eslint-disable-next-line no-control-regex -- it matches the escape character on purpose
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]|\r$/g;
/** pino's and bunyan's numbers, in tens. */
const NUMBERED_LEVELS = ["", "trace", "debug", "info", "warn", "error", "fatal"];

/** @param {string} text */
function parseJson(text) {
  let object;
  try {
    // Numbers keep their digits, where the browser provides them: an ID can exceed a float.
    object = JSON.parse(text, (_key, value, /** @type {{source?: string} | undefined} */ context = undefined) =>
      Number.isInteger(value) && !Number.isSafeInteger(value) ? (context?.source ?? value) : value,
    );
  } catch {
    return undefined;
  }
  /** @type {Map<string, string>} */
  const fields = new Map(
    Object.entries(object).map(([key, value]) => [key, typeof value === "string" ? value : JSON.stringify(value)]),
  );
  /** @param {...string} names */
  const take = (...names) => {
    const name = names.find((name) => fields.has(name)) ?? "";
    const value = fields.get(name) ?? "";
    if (name) fields.delete(name);
    return value;
  };
  const level = take("level", "severity", "lvl").toLowerCase();
  return { level: NUMBERED_LEVELS[Number(level) / 10] || level, message: take("msg", "message"), fields: [...fields] };
}

/**
 * @param {string} raw a line that was requested with timestamps
 * @returns {LogLine}
 */
export function parseLogLine(raw) {
  const [stamp = "", seconds, fraction = "", zone] =
    /^(\d{4}-[\d-]+T[\d:]+)(?:\.(\d+))?(Z|[+-][\d:]+) /.exec(raw) ?? [];
  const utc = zone && (zone === "Z" ? seconds : new Date(seconds + zone).toISOString().slice(0, 19));
  const text = raw.slice(stamp.length).replace(ESCAPES, "");
  return {
    time: utc ? `${utc}.${fraction.padEnd(9, "0")}Z` : "",
    text,
    json: text.startsWith("{") ? parseJson(text) : undefined,
  };
}
