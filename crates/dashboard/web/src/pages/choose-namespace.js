// Asks for a namespace, if none was found in which the user has rights.

import { useState } from "preact/hooks";
import { Messages } from "../components/states.js";
import { chooseHome } from "../lib/home-namespace.js";
import { useAction, useTitle, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";

export function ChooseNamespacePage() {
  useTitle("Namespace");
  const [name, setName] = useState("");
  const { busy, error, run } = useAction();
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    void run(() => chooseHome(name.trim().toLowerCase()));
  };
  return html`<div class="page narrow">
    <header class="page-header"><h1>Which namespace do you work in?</h1></header>
    <form class="card" onSubmit=${submit}>
      <div class="toolbar">
        <label class="inline">Namespace <input required pattern=".*\\S.*" autocapitalize="off" value=${name}
          onInput=${withValue(setName)} /></label>
        <button class="primary" disabled=${busy}>Open</button>
      </div>
      <${Messages} error=${error} />
      <p class="footnote">The cluster does not say in which namespaces you have rights. This browser remembers the name.</p>
    </form>
  </div>`;
}
