// Finds the field that a line of YAML belongs to, and its schema.

/** @typedef {Record<string, any>} Json */

/**
 * The document around a line, and the keys that lead to that line. Indentation decides, so the text may be unfinished.
 * @param {string} text
 * @param {number} line from 0
 */
export function fieldAt(text, line) {
  const lines = text.split("\n");
  const start = lines.findLastIndex((one, index) => index <= line && one.startsWith("---")) + 1;
  const end = lines.findIndex((one, index) => index > line && one.startsWith("---"));
  const document = lines.slice(start, end < 0 ? undefined : end).join("\n");
  const topLevel = (/** @type {string} */ key) =>
    new RegExp(`^${key}: *["']?([\\w./-]+)`, "m").exec(document)?.[1] ?? "";

  /** @type {string[]} */
  const keys = [];
  let depth = Infinity;
  for (const one of lines.slice(start, line + 1).reverse()) {
    const [, lead = "", key] = /^([ -]*)(?:["']?([^\s"':#]+)["']?:(?: |$))?/.exec(one) ?? [];
    if (!one.trim() || one.trimStart().startsWith("#") || lead.length >= depth) continue;
    if (key) keys.unshift(key);
    depth = lead.length;
  }
  return { apiVersion: topLevel("apiVersion"), kind: topLevel("kind"), keys };
}

/**
 * Follows references. The description of the field wins over that of its type.
 * @param {Json} schemas
 * @param {Json} schema
 * @returns {Json}
 */
function resolve(schemas, schema) {
  const name = (schema.$ref ?? schema.allOf?.[0]?.$ref)?.split("/").pop();
  return name ? { ...schemas[name], ...schema } : schema;
}

/**
 * @param {Json} schemas of an OpenAPI v3 document
 * @param {{apiVersion: string, kind: string, keys: string[]}} field
 * @returns {{path: string[], type: string, description: string, values: unknown[], fields: string[],
 *   unknown?: string} | undefined}
 */
export function describeField(schemas, { apiVersion, kind, keys }) {
  /** @param {Json} one */
  const isKind = (one) => one.kind === kind && (one.group ? `${one.group}/${one.version}` : one.version) === apiVersion;
  /** @type {Json | undefined} */
  let schema = Object.values(schemas).find((schema) => schema["x-kubernetes-group-version-kind"]?.some(isKind));
  if (!schema) return undefined;
  const element = (/** @type {Json} */ schema) => (schema.items ? resolve(schemas, schema.items) : schema);
  const path = [kind];
  let unknown;
  for (const key of keys) {
    /** @type {Json | undefined} */
    const properties = element(schema).properties;
    if (!properties || !Object.hasOwn(properties, key)) {
      unknown = properties && !element(schema)["x-kubernetes-preserve-unknown-fields"] ? key : undefined;
      break;
    }
    schema = resolve(schemas, properties[key]);
    path.push(key);
  }
  const type = schema.items
    ? `list of ${element(schema).type ?? "value"}s`
    : schema.additionalProperties
      ? "map"
      : schema.type;
  const fields = Object.keys(element(schema).properties ?? {});
  return { path, type: type ?? "", description: schema.description ?? "", values: schema.enum ?? [], fields, unknown };
}
