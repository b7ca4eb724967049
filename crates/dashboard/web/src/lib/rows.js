// The rows of a server-side table, kept up to date in place. They stay nearly sorted, so sorting again is cheap.

import { parseAge, parseQuantity } from "./format.js";

/** @typedef {{name: string, type: string, format?: string, description?: string, priority?: number}} Column */
/**
 * @typedef {object} Row
 * @property {string} key
 * @property {string} namespace
 * @property {string} name
 * @property {string} version
 * @property {string} created
 * @property {string[]} labels each as key=value
 * @property {string[]} cells
 * @property {number} received when the cells' ages were true
 * @property {string} source
 * @property {boolean} stale the list that is being read has not had it yet
 * @property {string} [text] for searching, computed on demand
 * @property {string | number} [sortKey] computed on demand
 */
/** @typedef {{cells: unknown[] | null, object: {metadata: Record<string, any>}, deleted: boolean}} SentRow */
/** @typedef {{beginsList: boolean, endsList: boolean, columns: Column[] | null, rows: SentRow[]}} Update */

/** For an API that sends no table. */
const PLAIN_COLUMNS = [
  { name: "Name", type: "string", format: "name" },
  { name: "Age", type: "string" },
];

/**
 * The time that a cell with an age stands for, so that it keeps counting; NaN for other cells.
 * @param {Row} row
 * @param {Column} column
 * @param {number} index
 */
export function cellTime(row, column, index) {
  if (column.name === "Age" || column.name === "Created At") return Date.parse(row.created);
  const isAge = column.type === "date" || /^(Last|First) /.test(column.name);
  return isAge ? row.received - parseAge(row.cells[index]) * 1000 : NaN;
}

export class Rows {
  /** @type {Column[]} */
  columns = PLAIN_COLUMNS;
  /** @type {Row[]} */
  list = [];
  /** Rises with every update. */
  version = 0;
  /** @type {Map<string, Row>} */
  #byKey = new Map();
  #sortedBy = "";

  /**
   * @param {string} source one of the streams that feed this table
   * @param {Update} update
   * @param {number} now
   */
  apply(source, { beginsList, endsList, columns, rows }, now) {
    if (columns?.length && beginsList) this.columns = columns;
    if (beginsList) this.list.forEach((row) => (row.stale ||= row.source === source));
    const count = this.#byKey.size;
    let added = 0;
    for (const { cells, object, deleted } of rows) {
      const { namespace, name, resourceVersion, creationTimestamp, labels } = object.metadata;
      const key = `${namespace}/${name}`;
      if (deleted) {
        this.#byKey.delete(key);
        continue;
      }
      /** @type {Row} */
      const row = {
        key,
        namespace,
        name,
        version: resourceVersion,
        created: creationTimestamp,
        labels: Object.entries(labels ?? {}).map((pair) => pair.join("=")),
        cells: (cells ?? [name, ""]).map((cell) =>
          cell instanceof Object ? JSON.stringify(cell) : String(cell ?? ""),
        ),
        received: now,
        source,
        stale: false,
        text: undefined,
        sortKey: undefined,
      };
      const known = this.#byKey.get(key);
      if (known) {
        Object.assign(known, row);
      } else {
        this.#byKey.set(key, row);
        this.list.push(row);
        added += 1;
      }
    }
    if (endsList) this.list.forEach((row) => row.stale && row.source === source && this.#byKey.delete(row.key));
    if (this.#byKey.size !== count + added) this.list = this.list.filter((row) => this.#byKey.get(row.key) === row);
    this.version += 1;
  }

  /**
   * @param {Row} row
   * @param {string} name of a column
   */
  cell(row, name) {
    return row.cells[this.columns.findIndex((column) => column.name === name)] ?? "";
  }

  /**
   * The rows that contain every word of `search`, sorted by a column, or else by namespace and name.
   * @param {{sort: string, descending: boolean, search: string}} view
   */
  select({ sort, descending, search }) {
    const index = this.columns.findIndex((column) => column.name === sort);
    // 10m is a duration or a quantity, and only the other cells tell which.
    const hasDurations =
      index >= 0 && this.list.some(({ cells }) => /^(\d+[mhdy])*\d+[shdy]$|^\d+h\d+m$/.test(cells[index]));
    const sortedBy = `${index} ${sort} ${hasDurations}`;
    for (const row of this.list) {
      if (row.sortKey === undefined || sortedBy !== this.#sortedBy)
        row.sortKey = this.#sortKey(row, index, hasDurations);
    }
    this.#sortedBy = sortedBy;
    this.list.sort((a, b) => (descending ? -1 : 1) * (compare(a.sortKey, b.sortKey) || compare(a.key, b.key)));
    const words = search.toLowerCase().split(/\s+/).filter(Boolean);
    if (!words.length) return this.list;
    return this.list.filter((row) => {
      const text = (row.text ??= [row.key, ...row.cells, ...row.labels].join("\n").toLowerCase());
      return words.every((word) => text.includes(word));
    });
  }

  /**
   * @param {Row} row
   * @param {number} index
   * @param {boolean} hasDurations
   */
  #sortKey(row, index, hasDurations) {
    if (index < 0) return 0;
    const [cell = "", column] = [row.cells[index], this.columns[index]];
    if (column.format === "name") return cell;
    const numbers = [
      -cellTime(row, column, index),
      hasDurations ? parseAge(cell) : NaN,
      parseQuantity(cell.split(/[ /%]/)[0]),
    ];
    return numbers.find((number) => !Number.isNaN(number)) ?? padded(cell);
  }
}

/**
 * Gives all numbers in a text one width, so that addresses and versions sort by value.
 * @param {string} text
 */
function padded(text) {
  const isIPv6 = /^[\da-f]*(:[\da-f]*){2,}$/.test(text);
  return text.replace(isIPv6 ? /[\da-f]+/g : /\d+/g, (number) => number.padStart(12, "0"));
}

/**
 * Numbers come before text.
 * @param {string | number | undefined} a
 * @param {string | number | undefined} b
 */
function compare(a = 0, b = 0) {
  if (a === b) return 0;
  if (typeof a !== typeof b) return typeof a === "number" ? -1 : 1;
  return a < b ? -1 : 1;
}
