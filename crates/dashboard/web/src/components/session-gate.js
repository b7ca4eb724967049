// Shows the page only to the user who has opened it.
//
// When the session ends, the page stays behind the sign-in, with all that was typed. It makes no request with a new
// session until that is known to be the same user's, on the same cluster. For any other, the page is discarded.

import { useEffect, useLayoutEffect, useRef } from "preact/hooks";
import { describeSession, discardPage, isDiscarded, latestKey, reconnects } from "../lib/api.js";
import { request, sessionKey, signInWithLink } from "../lib/api.js";
import { useLoad, useStore } from "../lib/hooks.js";
import { html } from "../lib/html.js";
import { route, setParameters } from "../lib/router.js";
import { cluster } from "../lib/session.js";
import { SignInPage } from "../pages/sign-in.js";
import { Loading } from "./states.js";

/** @typedef {import("../lib/html.js").Children} Children */

const RETRY_MS = 1500;
const CHECK_INTERVAL_MS = 30_000;

let hasOpened = false;

async function followLatestKey() {
  const key = latestKey.value;
  if (!hasOpened) return sessionKey.set(key);
  const { user, server } = cluster.value;
  if (!server) return discardPage();
  sessionKey.set("");
  while (key && key === latestKey.value) {
    const session = await describeSession(key);
    if (key !== latestKey.value) return;
    // A local session has no user's name while the cluster is unreachable.
    if (session && (session.user || !user)) {
      if (session.server !== server || (user && session.user !== user)) return discardPage();
      sessionKey.set(key);
      return reconnects.set(reconnects.value + 1);
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

latestKey.subscribe(followLatestKey);
// A page that makes no other request must not stay in view after its session.
setInterval(() => sessionKey.value && request("/ui/session").catch(() => {}), CHECK_INTERVAL_MS);

/**
 * A hidden modal dialog would still block the sign-in, and shortcuts would act on the hidden page.
 * @param {HTMLElement} page
 * @returns {() => void} puts the dialogs, the focus and the title back
 */
function suspend(page) {
  const { activeElement, title } = document;
  /** @type {HTMLDialogElement[]} */
  const dialogs = [];
  const closeDialogs = () => {
    for (const dialog of page.querySelectorAll(/** @type {"dialog"} */ ("dialog:modal"))) {
      dialogs.push(dialog);
      dialog.close();
    }
  };
  const observer = new MutationObserver(closeDialogs);
  observer.observe(page, { subtree: true, attributeFilter: ["open"] });
  closeDialogs();
  const stop = (/** @type {Event} */ event) => event.stopPropagation();
  addEventListener("keydown", stop, true);
  return () => {
    observer.disconnect();
    removeEventListener("keydown", stop, true);
    dialogs.forEach((dialog) => dialog.isConnected && dialog.showModal());
    if (activeElement instanceof HTMLElement) activeElement.focus({ preventScroll: true });
    if (document.title.startsWith("Sign in")) document.title = title;
  };
}

/** @param {{children: Children}} props */
export function SessionGate({ children }) {
  const [key, latest, isLeaving] = [useStore(sessionKey), useStore(latestKey), useStore(isDiscarded)];
  const code = useStore(route).parameters.get("code");
  const redeemed = useLoad(async () => code && signInWithLink(code), [code]);
  // The code leaves the address, so that the link can be shared. A used one stays until it has been explained.
  useEffect(() => {
    if (code && key && !redeemed.loading) setParameters({ code: "" });
  }, [code, key, redeemed.loading]);
  const isWaiting = isLeaving || Boolean(code && redeemed.loading) || latest !== key;
  const isOpen = Boolean(key) && !isWaiting;
  hasOpened ||= isOpen;
  const page = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => (page.current && hasOpened && !isOpen ? suspend(page.current) : undefined), [isOpen]);
  const cover = isWaiting
    ? html`<main class="centered"><${Loading} /></main>`
    : html`<${SignInPage} linkError=${redeemed.error} keepsPage=${hasOpened} />`;
  return html`<div ref=${page} hidden=${!isOpen}>${hasOpened && !isLeaving && children}</div>${!isOpen && cover}`;
}
