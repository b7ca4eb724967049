// What every page and dialog must satisfy. Each check returns what it finds wrong, as sentences.

import axe from "axe-core";

export const PHONE = { width: 360, height: 640 };
export const DESKTOP = { width: 1360, height: 860 };

/** Runs in the page. The checks cover an open dialog, or else the whole page. */
function defineHelpers() {
  const CONTROLS = "a[href], button, input, select, textarea, summary, iframe, [tabindex]";
  const scope = () => [...document.querySelectorAll("dialog[open]")].at(-1) ?? document.body;
  const visible = (selector) =>
    [...scope().querySelectorAll(selector)].filter((one) => one.checkVisibility() && !one.closest("[inert]"));
  const partOf = (element) => [element.localName, ...element.classList].join(".");
  const describe = (element) =>
    `${partOf(element)} "${(element.ariaLabel ?? element.textContent).trim().slice(0, 30)}"`;
  const ancestors = (element) =>
    element.parentElement ? [element.parentElement, ...ancestors(element.parentElement)] : [];
  // Without the ID or the time that follows.
  const nameOf = (button) =>
    button.matches(".marks *")
      ? "a chart's mark"
      : (button.ariaLabel ?? button.textContent).replace(/ \w*\d.*/s, "").trim();
  window.checks = { nameOf, CONTROLS, scope, visible, partOf, describe, ancestors };
}

export async function prepareChecks(page) {
  await page.evaluate(axe.source);
  await page.evaluate(defineHelpers);
}

/** The kinds of element that are shown, and the buttons' names. */
export function partsOf(page) {
  return page.evaluate(() => {
    const { visible, partOf, nameOf } = window.checks;
    const names = visible("button:not(th *, .namespaces)").map(nameOf);
    return [...new Set([...visible("*").map(partOf), ...names])].sort();
  });
}

/** Nothing is cut off or cramped, and only an area inside the page scrolls sideways, such as a table. */
export function checkWidth(page) {
  return page.evaluate(() => {
    const { CONTROLS, scope, visible, describe, ancestors } = window.checks;
    const frames = [document.documentElement, scope(), ...visible("main")];
    const wide = frames.filter((one) => one.scrollWidth > Math.min(innerWidth, one.clientWidth) + 1);
    const hasText = (element) => [...element.childNodes].some((node) => node.nodeType === 3 && node.data.trim());
    const isCutOff = (element) => {
      const box = element.getBoundingClientRect();
      if (box.width < 2) return false;
      for (const outer of ancestors(element)) {
        const { overflowX, textOverflow } = getComputedStyle(outer);
        if (textOverflow === "ellipsis" || (overflowX === "auto" && !frames.includes(outer))) return false;
        const { left, right } = outer.getBoundingClientRect();
        if (overflowX !== "visible" && (box.left < left - 1 || box.right > right + 1)) return true;
        if (outer === scope()) break;
      }
      return box.left < -1 || box.right > innerWidth + 1;
    };
    const cramped = visible(".editor, .log, .terminal").filter((one) => one.clientHeight < innerHeight / 3);
    const cut = visible("*").filter((one) => (hasText(one) || one.matches(CONTROLS)) && isCutOff(one));
    return [
      ...wide.map((one) => `${one.localName} is ${one.scrollWidth} px wide`),
      ...cut.map((one) => `${describe(one)} is cut off`),
      ...cramped.map((one) => `${describe(one)} is only ${one.clientHeight} px high`),
    ];
  });
}

/** axe-core's rules for WCAG 2.2 AA, or only the one for contrast. */
export function checkRules(page, theme, { onlyContrast = false } = {}) {
  return page.evaluate(
    async ({ theme, onlyContrast }) => {
      const { scope, visible, describe } = window.checks;
      document.documentElement.dataset.theme = theme;
      const runOnly = onlyContrast ? ["color-contrast"] : ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"];
      const options = {
        runOnly,
        iframes: false,
        preload: false,
        elementRef: true,
        selectors: false,
        resultTypes: ["violations"],
      };
      // The editor's own text is transparent, and would hide the highlighted text below it from the check.
      const overlays = visible(".editor textarea");
      overlays.forEach(({ style }) => Object.assign(style, { zIndex: -1, color: "inherit" }));
      const { violations } = await window.axe.run(scope(), options);
      overlays.forEach(({ style }) => Object.assign(style, { zIndex: "", color: "" }));
      // HTML allows a link in a summary, and the keyboard reaches both.
      const isAllowed = (id, { element }) => id === "nested-interactive" && element.localName === "summary";
      return violations.flatMap(({ id, nodes }) =>
        nodes
          .filter((node) => !isAllowed(id, node))
          .slice(0, 3)
          .map(
            ({ element, failureSummary }) => `${id} of ${describe(element)}: ${failureSummary.replace(/\s+/g, " ")}`,
          ),
      );
    },
    { theme, onlyContrast },
  );
}

/** Runs in the page. Lists the controls, and returns their number. */
function beginTabbing() {
  const { CONTROLS, visible, describe, ancestors } = window.checks;
  // The arrow keys choose among radio buttons and options.
  const listControls = () =>
    visible(CONTROLS).filter(
      (one) =>
        !one.matches(
          ":disabled, [type=radio]:not(:checked), [role=option], main, [tabindex='-1']:not(a, button, input, select)",
        ),
    );
  const controls = listControls();
  const looksClickable = (one) => getComputedStyle(one).cursor === "pointer";
  const faults = visible("*")
    .filter((one) => looksClickable(one) && !looksClickable(one.parentElement) && !one.matches(`${CONTROLS}, label`))
    .map((one) => `${describe(one)} is only for the mouse`);
  const frameOf = (element) => [element, ...ancestors(element).slice(0, 2)].map(highlightOf).join();
  function highlightOf(element) {
    const { outlineStyle, outlineWidth, outlineColor, boxShadow } = getComputedStyle(element);
    return [outlineStyle === "none" ? "" : outlineWidth + outlineColor, boxShadow];
  }
  // The browser keeps the focus inside a modal dialog.
  if (document.querySelector("dialog[open]:not(:modal)")) faults.push("a dialog is not modal");
  document.activeElement.blur();
  const unvisited = new Map(controls.map((one) => [one, frameOf(one)]));
  window.tabbing = { unvisited, faults, frameOf, listControls };
  controls[0]?.focus({ focusVisible: true });
  return controls.length;
}

/** Runs in the page, after each key. */
function inspectFocus() {
  const { scope, describe } = window.checks;
  const { unvisited, faults, frameOf } = window.tabbing;
  const element = document.activeElement;
  // After the last control, the focus is on the browser's own.
  if (element !== document.body && !scope().contains(element)) faults.push(`Tab leaves it, to ${describe(element)}`);
  if (unvisited.has(element)) {
    // The terminal shows the focus by its cursor.
    if (element.localName !== "iframe" && unvisited.get(element) === frameOf(element))
      faults.push(`${describe(element)} does not show its focus`);
    const steps = [0.02, 0.1, 0.3, 0.5, 0.7, 0.9];
    const isSeen = [...element.getClientRects()].some(({ left, top, right, bottom }) => {
      [left, top, right, bottom] = [
        Math.max(left, 0),
        Math.max(top, 0),
        Math.min(right, innerWidth),
        Math.min(bottom, innerHeight),
      ];
      const isAt = (x, y) =>
        element.contains(document.elementFromPoint(left + x * (right - left), top + y * (bottom - top)));
      return steps.some((x) => steps.some((y) => isAt(x, y)));
    });
    if (!isSeen) faults.push(`${describe(element)} is out of sight while it has the focus`);
    unvisited.delete(element);
  }
  // Live pages replace elements.
  const left = [...unvisited.keys()].filter((one) => one.checkVisibility() && !one.disabled);
  const isLast = element === window.tabbing.listControls().at(-1);
  return { left: left.map(describe), faults, isLast, isTerminal: element.localName === "iframe" };
}

/** Tab reaches every control, which is then in sight and shows the focus. No control keeps the focus. */
export async function checkKeyboard(page) {
  // A live page can move a control between a key and its check, but does not do so three times.
  let faults = await tabThrough(page);
  for (let passes = 1; faults.length && passes < 3; passes++) faults = await tabThrough(page);
  return faults;
}

async function tabThrough(page) {
  const count = await page.evaluate(beginTabbing);
  let state = await page.evaluate(inspectFocus);
  const press = async (key) => {
    await page.keyboard.press(key);
    state = await page.evaluate(inspectFocus);
  };
  // Areas that scroll are stops too. After the last control, Tab would go to Firefox's own, and the keys would stay there.
  const goesOn = () => state.left.length && !state.isLast && !state.isTerminal;
  for (let presses = 0; goesOn() && presses < 2 * count + 5; presses++) await press("Tab");
  // The shell gets Tab.
  if (state.isTerminal) await press("Shift+Tab");
  return [
    ...state.faults,
    ...((await page.evaluate(() => document.hasFocus())) ? [] : ["the focus has left the page"]),
    ...state.left.map((control) => `Tab does not reach ${control}`),
    ...(state.isTerminal ? ["the keyboard cannot leave the terminal"] : []),
  ];
}
