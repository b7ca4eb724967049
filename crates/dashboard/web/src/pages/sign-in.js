// The page for a browser without a session.

import { useState } from "preact/hooks";
import { Messages, loaded } from "../components/states.js";
import { request, signIn } from "../lib/api.js";
import { useAction, useLoad, useTitle, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";

function TokenForm() {
  const [token, setToken] = useState("");
  const { busy, error, run } = useAction();
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    void run(() => signIn(token));
  };
  return html`<form onSubmit=${submit}>
    <p>Sign in with a token of the cluster. You can do here what that token may do.</p>
    <input type="password" aria-label="Token" placeholder="Token" autocomplete="off" autofocus required value=${token}
      onInput=${withValue(setToken)} />
    <${Messages} error=${error} />
    <button class="primary" disabled=${busy}>Sign in</button>
    <p class="muted">For a service account, <code>kubectl create token NAME</code> prints one.</p>
  </form>`;
}

/** @param {{linkError?: Error}} props */
export function SignInPage({ linkError }) {
  useTitle("Sign in");
  const method = useLoad(() => request("/ui/sign-in"), []);
  return html`<main class="centered">
    <div class="card sign-in">
      <img src="src/logo.svg" alt="" />
      <h1>Corten dashboard</h1>
      ${loaded(method, ({ withToken }) =>
        withToken
          ? html`<${TokenForm} />`
          : html`
        <${Messages} error=${linkError} />
        <p>To sign in, open the link that <code>corten dashboard
          </code> prints. Each link works once; press Enter in its terminal for another.</p>`,
      )}
    </div>
  </main>`;
}
