// Loads the modules that the first page does not need.

import { request } from "./api.js";
import { useLoad } from "./hooks.js";

const RELOADED_KEY = "corten.reloaded-for-module";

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
