// A release's revisions, and the differences between two of them.

import { useState } from "preact/hooks";
import { Messages, loaded } from "../components/states.js";
import { Age, Card, Diff, Select, Status } from "../components/widgets.js";
import { useLoad } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { read, useSummaries } from "./data.js";

/** @typedef {import("./records.js").Revision} Revision */

const PARTS = { supplied: "Values", computed: "Values with the chart's defaults", manifest: "Manifest" };

/** @param {{from: Revision, to: Revision}} props */
function Differences({ from, to }) {
  // A revision's values and manifest stay as they are when its status changes.
  const diffs = useLoad((signal) => read("diff", [from, to], signal), [from.number, to.number]);
  return loaded(diffs, (data) =>
    Object.entries(PARTS).map(
      ([part, title]) => html`<section class="container" aria-label=${title}>
      <h3>${title}</h3>
      ${data[part] ? html`<${Diff} text=${data[part]} />` : html`<p class="muted">No difference.</p>`}
    </section>`,
    ),
  );
}

/** @param {{revisions: Revision[]}} props at least two */
function Comparison({ revisions }) {
  // A new revision does not change what the user is reading.
  const [numbers, setNumbers] = useState({ from: revisions[1].number, to: revisions[0].number });
  const [isShown, setShown] = useState(false);
  const [from, to] = [numbers.from, numbers.to].map((number) => revisions.find((one) => one.number === number));
  const options = revisions.map(({ number }) => String(number));
  /** @type {(end: "from" | "to", label: string) => unknown} */
  const select = (end, label) => html`<${Select} label=${label} value=${String(numbers[end])} options=${options}
    set=${(/** @type {string} */ number) => setNumbers({ ...numbers, [end]: Number(number) })} />`;
  const content = () => {
    if (!from || !to) return html`<p class="container muted">Helm has deleted that revision. Select another.</p>`;
    if (!isShown) return html`<p class="container muted">Values and manifests may contain passwords.</p>`;
    return html`<${Differences} from=${from} to=${to} />`;
  };
  return html`<${Card} title="Differences">
    <div class="toolbar">
      From ${select("from", "From revision")} to ${select("to", "To revision")}
      <button onClick=${() => setShown(!isShown)}>${isShown ? "Hide the differences" : "Show the differences"}</button>
    </div>
    ${content()}
  <//>`;
}

/** @param {{release: import("./records.js").Release}} props */
export function History({ release: { revisions } }) {
  const { summaries, error } = useSummaries(revisions);
  return html`<div class="columns even">
    <${Card} title="Revisions"><${Messages} error=${error} /><ul class="entries">
      ${revisions.map(({ id, record, number, status, created }) => {
        const { chart, chartVersion, appVersion, updated = "", description, error } = summaries.get(id) ?? {};
        return html`<li key=${record.name}>
          <strong>${number}</strong>
          <div><${Status} text=${status} /> ${chart} ${chartVersion}
            ${appVersion && html`${" "}<span class="muted">app ${appVersion}</span>`}
            <p class="muted">${error ?? description}</p></div>
          <span class="muted when"><${Age} time=${Date.parse(updated) > 0 ? updated : created} suffix=" ago" /></span>
        </li>`;
      })}
    </ul><//>
    ${revisions.length > 1 && html`<${Comparison} revisions=${revisions} />`}
  </div>`;
}
