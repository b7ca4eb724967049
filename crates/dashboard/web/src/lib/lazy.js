// Loads the modules and styles that the first page does not need.

import { request } from "./api.js";
import { useLoad } from "./hooks.js";

const RELOADED_KEY = "corten.reloaded-for-module";
const RETRY_MS = 1500;

/**
 * @template T
 * @param {() => Promise<T>} load
 */
async function loadAgain(load) {
  // During an outage this fails, and `useLoad` starts anew after it.
  await request("/ui/session");
  try {
    return await load();
  } catch (error) {
    // Firefox remembers a module's failure until the page is loaded again. If that did not help, it is shown.
    if (!sessionStorage.getItem(RELOADED_KEY)) location.reload();
    sessionStorage.setItem(RELOADED_KEY, "1");
    throw error;
  }
}

/**
 * As `useLoad`, for an `import()`. It recovers from a dropped request.
 * @template T
 * @param {() => Promise<T>} load
 */
export function useModule(load) {
  return useLoad(async () => {
    const module = await load().catch(() => loadAgain(load));
    sessionStorage.removeItem(RELOADED_KEY);
    return module;
  }, []);
}

/**
 * Returns once the style sheet has arrived.
 * @param {URL} url
 */
export async function loadStyles({ href }) {
  // Firefox reuses a failed sheet for the same address.
  for (let attempt = 0; ; attempt++) {
    const link = Object.assign(document.createElement("link"), {
      rel: "stylesheet",
      href: attempt ? `${href}?${attempt}` : href,
    });
    /** @type {Event} */
    const { type } = await new Promise((done) =>
      document.head.append(Object.assign(link, { onload: done, onerror: done })),
    );
    if (type === "load") return;
    link.remove();
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
