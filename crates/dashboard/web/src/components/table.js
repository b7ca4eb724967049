// A table that draws only the rows in view, so that its cost does not grow with the cluster.

import { useLayoutEffect, useMemo, useRef } from "preact/hooks";
import { age, parseAge } from "../lib/format.js";
import { useRedraw, useTick } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { rowShift } from "../lib/places.js";
import { findResource, objectLink } from "../lib/resources.js";
import { cellTime } from "../lib/rows.js";
import { Icon } from "./icon.js";
import { Status } from "./widgets.js";

/** @typedef {import("../lib/rows.js").Row} Row */
/** @typedef {import("../lib/rows.js").Column} Column */
/** @typedef {import("../lib/resources.js").Resource} Resource */
/** @typedef {{name: string, description?: string, text: (row: Row) => string, show: (row: Row) => unknown}} Field */
/** @typedef {{top: number, left: number, anchors: import("../lib/places.js").Anchor[]}} Place where the user has scrolled */

/** As in the style sheet. */
const ROW_HEIGHT = 40;
const EXTRA_ROWS = 8;
const PHONE_WIDTH = 600;
/** Columns are as wide as the text of this many rows needs. */
const SAMPLE_ROWS = 200;

/**
 * @param {Resource} resource
 * @param {Column} column
 * @param {number} index
 * @param {boolean} isLink
 * @returns {Field}
 */
function fieldOf(resource, column, index, isLink) {
  /** @param {Row} row */
  const text = (row) => {
    const time = cellTime(row, column, index);
    if (!Number.isNaN(time)) return age(time);
    // A pod's restarts, as in "2 (5m ago)".
    const since = (/** @type {string} */ text) => age(row.received - parseAge(text) * 1000) || text;
    return (row.cells[index] ?? "").replace(/(?<=^\d+ \()\w+(?= ago\)$)/, since);
  };
  /** @param {Row} row */
  const show = (row) => {
    const value = text(row);
    if (isLink) return html`<a href=${objectLink({ resource, namespace: row.namespace, name: row.name })}>${value}</a>`;
    if (value === "<none>" || !value) return html`<span class="muted">–</span>`;
    const nodes = column.name === "Node" && findResource("nodes");
    if (nodes)
      return html`<a class="soft" href=${objectLink({ resource: nodes, namespace: "", name: value })}>${value}</a>`;
    const isStatus = ["Status", "Phase"].includes(column.name) || (column.name === "Type" && resource.kind === "Event");
    return isStatus ? html`<${Status} text=${value} />` : value;
  };
  return { name: column.name === "Created At" ? "Age" : column.name, description: column.description, text, show };
}

/**
 * @param {Resource} resource
 * @param {Column[]} columns
 * @param {{wide: boolean, showsNamespace: boolean}} options
 * @returns {(Field & {sort: string})[]}
 */
function fieldsOf(resource, columns, { wide, showsNamespace }) {
  const linked = Math.max(
    0,
    columns.findIndex(
      (column) =>
        (column.format === "name" && !column.priority) || (resource.kind === "Event" && column.name === "Reason"),
    ),
  );
  const fields = columns.flatMap((column, index) => {
    const isShown = wide || !column.priority || column.name === "Node";
    return isShown ? [{ ...fieldOf(resource, column, index, index === linked), sort: column.name }] : [];
  });
  const namespace = (/** @type {Row} */ row) => row.namespace;
  const labels = (/** @type {Row} */ row) => row.labels.join(" ");
  if (showsNamespace) fields.splice(1, 0, { name: "Namespace", sort: "Namespace", text: namespace, show: namespace });
  // A phone has space for two columns.
  const status = fields.findIndex((field) => field.name === "Status");
  if (status > 1 && innerWidth < PHONE_WIDTH) fields.splice(1, 0, ...fields.splice(status, 1));
  if (wide) fields.push({ name: "Labels", sort: "", text: labels, show: labels });
  return fields;
}

/**
 * The arrow keys move between the rows' links.
 * @param {KeyboardEvent} event
 */
function moveFocus(event) {
  const row = event.target instanceof Element ? event.target.closest("tr") : null;
  const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[event.key];
  const link = next?.querySelector("a");
  if (!link) return;
  event.preventDefault();
  link.focus({ preventScroll: true });
  next?.scrollIntoView({ block: "nearest" });
}

/**
 * Keeps the rows in view where they are, while others come and go above them. At the top, new rows appear.
 * @param {Row[]} rows
 * @param {Place} place
 */
function usePlace(rows, place) {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));
  const redraw = useRedraw();
  const drawn = useRef(place);
  const element = drawn.current === place && ref.current;
  drawn.current = place;
  if (element) Object.assign(place, { top: element.scrollTop, left: element.scrollLeft });
  const shift = place.top > 0 ? rowShift(place.anchors, rows) : 0;
  place.top = Math.max(0, place.top + shift * ROW_HEIGHT);
  const top = Math.floor(place.top / ROW_HEIGHT);
  place.anchors = rows.slice(top, top + EXTRA_ROWS).map(({ key, version }, at) => ({ key, version, index: top + at }));
  useLayoutEffect(() => void ((shift || !element) && ref.current?.scrollTo({ top: place.top, left: place.left })));
  return { top, viewport: { ref, onScroll: redraw } };
}

/**
 * @param {{resource: Resource, label: string, columns: Column[], rows: Row[], wide?: boolean, showsNamespace?: boolean,
 *   sort: string, descending: boolean, setSort: (sort: string, descending: boolean) => void, place?: Place}} props
 */
export function Table(props) {
  const { resource, label, columns, rows, wide = false, showsNamespace = false, sort, descending, setSort } = props;
  const ownPlace = useMemo(() => ({ top: 0, left: 0, anchors: [] }), [sort, descending]);
  const { top, viewport } = usePlace(rows, props.place ?? ownPlace);
  useTick(1000);
  const fields = useMemo(() => fieldsOf(resource, columns, { wide, showsNamespace }), [columns, wide, showsNamespace]);
  const count = Math.ceil(innerHeight / ROW_HEIGHT) + 2 * EXTRA_ROWS;
  const first = Math.max(0, Math.min(top - EXTRA_ROWS, rows.length - count));
  const visible = rows.slice(first, first + count);
  // Columns only grow, so that they do not jump while rows change or scroll by.
  const widths = useMemo(() => fields.map((field) => field.name.length + 2), [fields]);
  const sample = first ? visible : rows.slice(0, SAMPLE_ROWS);
  fields.forEach((field, index) => {
    widths[index] = Math.min(64, Math.max(widths[index], ...sample.map((row) => field.text(row).length + 1)));
  });
  const pixels = widths.map((characters) => Math.round(characters * 7.2) + 30);

  const spacer = (/** @type {number} */ count) =>
    count > 0 && html`<tr aria-hidden="true" style=${{ height: `${count * ROW_HEIGHT}px` }} />`;
  return html`<div class="table-viewport" ...${viewport}>
    <table class="rows" aria-label=${label} aria-rowcount=${rows.length + 1}
      style=${{ minWidth: `${pixels.reduce((sum, width) => sum + width)}px` }}>
      <thead><tr>
        ${fields.map((field, index) => {
          const isSorted = Boolean(sort) && field.sort === sort;
          const order = descending ? "descending" : "ascending";
          return html`<th scope="col" style=${{ width: `${pixels[index]}px` }}
            aria-sort=${isSorted ? order : undefined}>
            <button title=${field.description} disabled=${!field.sort}
              onClick=${() => setSort(field.sort, isSorted && !descending)}>
              ${field.name}${isSorted && html`<${Icon} name="down" />`}
            </button>
          </th>`;
        })}
      </tr></thead>
      <tbody onKeyDown=${moveFocus}>
        ${spacer(first)}
        ${visible.map(
          (row, index) => html`<tr key=${row.key} aria-rowindex=${first + index + 2}>
          ${fields.map(
            (field) =>
              html`<td title=${field.text(row).length > 40 ? field.text(row) : undefined}>${field.show(row)}</td>`,
          )}
        </tr>`,
        )}
        ${spacer(rows.length - first - visible.length)}
      </tbody>
    </table>
  </div>`;
}
