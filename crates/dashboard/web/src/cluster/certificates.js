// The certificates of all machines, the one that expires first at the top.

import { Notice, loaded } from "../components/states.js";
import { Card, Status } from "../components/widgets.js";
import { age } from "../lib/format.js";
import { html } from "../lib/html.js";
import { Records, sentence, usePoll } from "./parts.js";

/** @typedef {{machine: string, name: string, subject: string, issuer: string, notAfter: string, status: string}} Certificate */

/**
 * @param {Certificate} certificate
 * @param {number} index
 */
function certificateRow({ machine, name, subject, issuer, notAfter, status }, index) {
  const end = Date.parse(notAfter);
  const cells = [
    html`<strong>${name}</strong>`,
    machine,
    html`<${Status} text=${sentence(status)} tone=${status === "valid" ? "good" : "bad"} />`,
    html`<time datetime=${notAfter} title=${new Date(end).toLocaleString()}>
      ${end > Date.now() ? `in ${age(Date.now(), end)}` : `${age(end)} ago`}</time>`,
    html`${subject}<p class="muted">Issuer: ${issuer}</p>`,
  ];
  return { key: String(index), cells };
}

export function Certificates() {
  /** @param {{items: Certificate[], errors: string[]}} list */
  const show = ({ items, errors }) => {
    const rows = items.toSorted((a, b) => Date.parse(a.notAfter) - Date.parse(b.notAfter)).map(certificateRow);
    return html`${errors.map((error) => html`<${Notice}>${error}<//>`)}
      <${Card} title="Certificates">
        <${Records} headings=${["Name", "Machine", "State", "Expires", "Subject"]} rows=${rows} />
        <p class="footnote">
          Corten renews them before they expire. To renew them sooner, run <code>corten certificate rotate</code> on a
          server.
        </p>
      <//>`;
  };
  return loaded(usePoll("certificates", 15000), show);
}
