// Loads the page again if a script or a style sheet did not arrive. Browsers do not ask twice, and Chromium drops its
// requests whenever an address of its machine changes, as on a node while pods start. assets.rs puts this inline.
{
  const KEY = `corten.reloads ${location.pathname}`;
  const reloads = Number(sessionStorage.getItem(KEY));
  let hasFailed = false;
  const reloadLater = () => {
    sessionStorage.setItem(KEY, String(reloads + 1));
    // Without a response, a reload would end on the browser's error page, and stay there.
    const reload = () => fetch(location.href).then(({ ok }) => (ok ? location.reload() : reloadLater()), reloadLater);
    setTimeout(reload, Math.min(500 * 2 ** reloads, 15_000));
  };
  /** @param {Event} event */
  const noteFailure = ({ target }) => {
    hasFailed ||= target instanceof Element && target.matches("script, link[rel=stylesheet]");
  };
  addEventListener("error", noteFailure, true);
  addEventListener("load", () => {
    if (!hasFailed) return sessionStorage.removeItem(KEY);
    const message = { role: "alert", textContent: "A part of this page did not arrive. Trying again…" };
    document.body.prepend(Object.assign(document.createElement("p"), message));
    reloadLater();
  });
}
