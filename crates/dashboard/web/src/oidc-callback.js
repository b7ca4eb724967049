// The script of oidc-callback.html: sends the browser to the identity provider, and signs in when it returns.
// The dashboard's other tabs learn of the new session from the storage.

import { render } from "preact";
import { Loading, Messages } from "./components/states.js";
import { ROOT, hasSignedOut, request, signInWith } from "./lib/api.js";
import { html } from "./lib/html.js";

const STORAGE_KEY = `corten.oidc${ROOT.pathname}`;
const query = new URLSearchParams(location.search);
const isBack = ["state", "code", "error"].some((name) => query.has(name));
/**
 * Only this tab has it. `page` is the fragment of the page that the user wanted.
 * @type {{ticket?: string, page?: string, isPopup?: boolean}}
 */
const attempt = isBack
  ? JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "{}")
  : { page: location.hash, isPopup: query.has("popup") };
const dashboard = ROOT + (attempt.page ?? "");

/** @param {import("./lib/html.js").Children} content */
function show(content) {
  const card = html`<div class="card sign-in"><img src="src/logo.svg" alt="" /><h1>Corten dashboard</h1>${content}</div>`;
  render(html`<main class="centered">${card}</main>`, document.body);
}

/** @param {boolean} askAgain whether the provider should ask who the user is, even if it knows */
async function begin(askAgain) {
  const { url, ticket } = await request("/ui/sign-in/oidc/begin", { body: { askAgain } });
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ ...attempt, ticket }));
  location.replace(url);
}

async function finish() {
  sessionStorage.removeItem(STORAGE_KEY);
  // The code leaves the browser's history, and a reload begins anew.
  history.replaceState(null, "", location.pathname + (attempt.isPopup ? "?popup" : (attempt.page ?? "")));
  await signInWith("/ui/sign-in/oidc/finish", { ticket: attempt.ticket ?? "", query: String(query) });
  if (!attempt.isPopup) return location.replace(dashboard);
  show(html`<p>You are signed in, and can close this window.</p>`);
  close();
}

/** @param {Promise<void>} step */
function follow(step) {
  show(html`<${Loading} />`);
  step.catch((error) =>
    show(html`<${Messages} error=${error} />
      <button class="primary" onClick=${() => follow(begin(true))}>Try again</button>
      ${!attempt.isPopup && html`<a href=${dashboard}>Sign in another way</a>`}`),
  );
}

document.documentElement.dataset.theme = localStorage.getItem("corten.theme") ?? "";
follow(isBack ? finish() : begin(hasSignedOut()));
