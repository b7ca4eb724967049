// The page for a browser without a session.

import { useEffect, useRef, useState } from "preact/hooks";
import { Messages, Notice, loaded } from "../components/states.js";
import { request, signIn, signInWith, signOut } from "../lib/api.js";
import { useAction, useLoad, useTitle, withValue } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { cluster } from "../lib/session.js";

/** As in the server. */
const MAX_KUBECONFIG_BYTES = 1 << 20;

/** @param {Blob} file is sent as it is, since the server knows its encodings */
async function signInWithKubeconfig(file) {
  if (file.size > MAX_KUBECONFIG_BYTES) throw new Error("This file has more than 1 MiB, so it is not a kubeconfig.");
  await signInWith("/ui/sign-in/kubeconfig", file);
}

/** @param {(file: Blob) => void} take gets a kubeconfig that is dropped or pasted anywhere on the page */
function useDroppedKubeconfig(take) {
  useEffect(() => {
    const listening = new AbortController();
    /**
     * @param {Event} event
     * @param {DataTransfer | null} data
     */
    const receive = (event, data) => {
      const text = data?.getData("text/plain") ?? "";
      const file = data?.files[0] ?? (/^\s*(users|contexts):|"users"\s*:/m.test(text) && new Blob([text]));
      if (!file) return;
      event.preventDefault();
      take(file);
    };
    const { signal } = listening;
    addEventListener("dragover", (event) => event.preventDefault(), { signal });
    addEventListener("drop", (event) => receive(event, event.dataTransfer), { signal });
    addEventListener("paste", (event) => receive(event, event.clipboardData), { signal });
    return () => listening.abort();
  }, []);
}

/** @param {{provider?: string, keepsPage: boolean}} props */
function TeamForm({ provider, keepsPage }) {
  const [token, setToken] = useState("");
  const { busy, error, run } = useAction();
  const picker = useRef(/** @type {HTMLInputElement | null} */ (null));
  const upload = (/** @type {Blob} */ file) => void run(() => signInWithKubeconfig(file));
  useDroppedKubeconfig(upload);
  const choose = (/** @type {{currentTarget: HTMLInputElement}} */ { currentTarget: input }) => {
    if (input.files?.[0]) upload(input.files[0]);
    // So that the same file can be chosen again.
    input.value = "";
  };
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    void run(() => signIn(token));
  };
  const visitProvider = () =>
    keepsPage
      ? open("oidc-callback?popup", "", "popup,width=520,height=720")
      : location.assign(`oidc-callback${location.hash}`);
  // What the user was typing when the session ended must not go on in the token's field.
  return html`<form onSubmit=${submit}>
    ${provider && html`<button type="button" class="primary" onClick=${visitProvider}>Sign in with ${provider}</button>`}
    <button type="button" class=${provider ? "" : "primary"} disabled=${busy} onClick=${() => picker.current?.click()}>
      Choose a kubeconfig</button>
    <input type="file" hidden ref=${picker} onChange=${choose} />
    <p class="muted">Use the file of <code>corten user add</code>. You can also drop or paste it here.</p>
    <input type="password" aria-label="Token" placeholder="Or a token" autocomplete="off" required value=${token}
      autofocus=${!keepsPage && !provider} onInput=${withValue(setToken)} />
    <button disabled=${busy}>Sign in</button>
    <${Messages} error=${error} />
  </form>`;
}

/** @param {{linkError?: Error, keepsPage: boolean}} props `keepsPage` says that a user's page is hidden behind this */
export function SignInPage({ linkError, keepsPage }) {
  useTitle("Sign in");
  const method = useLoad(() => request("/ui/sign-in"), []);
  const { user } = cluster.value;
  return html`<main class="centered">
    <div class="card sign-in">
      <img src="src/logo.svg" alt="" />
      <h1>Corten dashboard</h1>
      ${
        keepsPage &&
        html`<${Notice}>Your session has ended. Sign in ${user ? `as ${user}` : "again"} to go on where you were.<//>`
      }
      ${loaded(method, ({ withToken, provider }) =>
        withToken
          ? html`<${TeamForm} provider=${provider} keepsPage=${keepsPage} />`
          : html`
        <${Messages} error=${linkError} />
        <p>To sign in, open the link that <code>corten dashboard
          </code> prints. Each link works once; press Enter in its terminal for another.</p>`,
      )}
      ${
        keepsPage &&
        html`<button class="quiet" onClick=${() => signOut().catch(() => {})}>Discard my unfinished work</button>`
      }
    </div>
  </main>`;
}
