// Shows a report of `corten why`.

import { html } from "../lib/html.js";
import { Icon } from "./icon.js";
import { CopyButton, ObjectLink } from "./widgets.js";

/** @typedef {import("../lib/resources.js").Reference} Reference */
/**
 * @typedef {object} Problem
 * @property {Reference} object
 * @property {"error" | "warning"} severity
 * @property {string} summary
 * @property {{object: Reference, finding: string}[]} [chain]
 * @property {string[]} [details]
 * @property {string[]} [logs]
 * @property {{text: string, command?: string, machine?: string}} [fix]
 */
/** @typedef {{problems: Problem[], unknown?: string[]}} Report */

/** More than these would be no overview. */
const MAX_SHOWN = 100;
const MAX_OPEN = 2;

/** @param {string} text */
function sentence(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** @param {{problem: Problem, open: boolean}} props */
function ProblemItem({ problem: { object, severity, summary, chain = [], details = [], logs = [], fix }, open }) {
  return html`<details class="problem ${severity === "error" ? "bad" : "warn"}" open=${open}>
    <summary>
      <span class="problem-icon"><${Icon} name="alert" /></span>
      <span class="problem-title">
        <span><${ObjectLink} reference=${object} /> <span class="muted">${object.namespace && `in ${object.namespace}`}</span></span>
        <span>${sentence(summary)}</span>
      </span>
      <${Icon} name="down" />
    </summary>
    <div class="problem-body">
      ${
        chain.length > 1 &&
        html`<ol class="chain">
        ${chain.map(
          (step) =>
            html`<li><${ObjectLink} reference=${step.object} /> <span class="muted">${step.finding}</span></li>`,
        )}
      </ol>`
      }
      ${details.map((detail) => html`<p class="muted">${detail}</p>`)}
      ${logs.length > 0 && html`<pre class="snippet" tabindex="0" aria-label="Last log lines">${logs.join("\n")}</pre>`}
      ${
        fix &&
        html`<div class="fix">
        <p><strong>Fix</strong> ${sentence(fix.text)}</p>
        ${fix.machine && html`<p class="muted">As root on ${fix.machine}:</p>`}
        ${
          fix.command &&
          html`<div class="command"><code>${fix.command}</code><${CopyButton} text=${fix.command} /></div>`
        }
      </div>`
      }
    </div>
  </details>`;
}

/** @param {{report: Report}} props */
export function Problems({ report: { problems, unknown = [] } }) {
  const keyOf = (/** @type {Problem} */ { object }) => `${object.kind}/${object.namespace}/${object.name}`;
  return html`<div class="problems">
    ${problems
      .slice(0, MAX_SHOWN)
      .map(
        (problem, index) => html`<${ProblemItem} key=${keyOf(problem)} problem=${problem} open=${index < MAX_OPEN} />`,
      )}
    ${
      problems.length > MAX_SHOWN &&
      html`<p class="footnote">And ${problems.length - MAX_SHOWN} more. Select a namespace to see them.</p>`
    }
    ${
      unknown.length > 0 &&
      html`<details class="footnote">
      <summary>Not everything could be checked</summary>
      ${unknown.map((line) => html`<p>${line}</p>`)}
    </details>`
    }
  </div>`;
}
