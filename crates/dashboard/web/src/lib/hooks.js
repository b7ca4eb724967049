import { useEffect, useLayoutEffect, useReducer, useRef, useState } from "preact/hooks";
import { reconnects } from "./api.js";
import { Store } from "./store.js";

/** @typedef {import("./api.js").ApiError} ApiError */

const POLL_INTERVAL_MS = 10_000;

/** Counts the user's returns to the page, perhaps from a terminal in which they changed the cluster. */
const returns = new Store(0);
for (const type of ["focus", "visibilitychange"])
  addEventListener(type, () => document.hidden || returns.set(returns.value + 1));

/** Rises when what cannot be watched should be read again. It stands still while the page is hidden. */
export const polls = new Store(0);
const poll = () => document.hidden || polls.set(polls.value + 1);
setInterval(poll, POLL_INTERVAL_MS);
returns.subscribe(poll);

/** A value for the `refresh` of `useLoad`. */
export function usePoll() {
  return useStore(polls);
}

/** @returns {() => void} renders the component again */
export function useRedraw() {
  const [, redraw] = useReducer((/** @type {number} */ count) => count + 1, 0);
  return () => redraw(undefined);
}

/**
 * @template T
 * @param {import("./store.js").Store<T>} store
 */
export function useStore(store) {
  const redraw = useRedraw();
  useLayoutEffect(() => store.subscribe(redraw), [store]);
  return store.value;
}

/**
 * Loads when `inputs` change. When `refresh` changes it loads again and keeps the old data meanwhile; the pause
 * between such loads grows with their duration, so that a busy cluster is not kept busier. A load that
 * failed for a reason that may pass is tried again at each poll.
 * @template T
 * @param {(signal: AbortSignal) => Promise<T>} load
 * @param {(string | number | boolean | null | undefined)[]} inputs
 * @param {{refresh?: unknown, pauseMs?: number, memory?: {state?: object}}} [options] with the same `memory`, a
 *   component that is shown again starts with the data that it had
 * @returns {{data?: T, error?: ApiError, loading: boolean}}
 */
export function useLoad(load, inputs, { refresh, pauseMs = 300, memory = {} } = {}) {
  const id = JSON.stringify(inputs);
  const [state, setState] = useState(/** @type {{id?: string, data?: T, error?: ApiError}} */ (memory.state ?? {}));
  memory.state = state;
  const job = useRef({ load, reload() {} }).current;
  job.load = load;
  const reconnected = useStore(reconnects);
  useLayoutEffect(() => {
    const abort = new AbortController();
    let [running, pending, needsRetry] = [false, false, false];
    job.reload = async () => {
      pending = true;
      if (running) return;
      for (running = true; pending && !abort.signal.aborted;) {
        pending = false;
        const started = performance.now();
        const outcome = await job.load(abort.signal).then(
          (data) => ({ data, error: undefined }),
          (error) => ({ error }),
        );
        if (abort.signal.aborted) return;
        needsRetry = outcome.error?.code >= 500 || [403, 429].includes(outcome.error?.code);
        setState((old) => ({ ...(old.id === id && old), id, ...outcome }));
        await new Promise((resolve) => setTimeout(resolve, Math.max(pauseMs, 3 * (performance.now() - started))));
      }
      running = false;
    };
    const unsubscribe = polls.subscribe(() => needsRetry && !running && job.reload());
    return () => {
      unsubscribe();
      abort.abort();
    };
  }, [id]);
  useLayoutEffect(() => void job.reload(), [id, refresh, reconnected]);
  return state.id === id ? { data: state.data, error: state.error, loading: false } : { loading: true };
}

/**
 * A count that rises at each interval while the page is visible, and when the user returns to it.
 * @param {number} intervalMs
 */
export function useTick(intervalMs) {
  const [count, setCount] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => document.hidden || setCount((count) => count + 1), intervalMs);
    return () => clearInterval(timer);
  }, [intervalMs]);
  return count + useStore(returns);
}

/**
 * The value, or while there is none, the last one that came with this key.
 * @template T
 * @param {T} value
 * @param {string} [key]
 */
export function useLast(value, key = "") {
  const last = useRef({ key, value });
  if (value || key !== last.current.key) last.current = { key, value };
  return last.current.value;
}

/**
 * The properties for an element that scrolls. With the same `memory`, it comes back where it was.
 * @param {{scroll?: ScrollToOptions}} memory
 */
export function useScrollMemory(memory) {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => ref.current?.scrollTo(memory.scroll ?? {}), []);
  const onScroll = () => void (memory.scroll = { top: ref.current?.scrollTop, left: ref.current?.scrollLeft });
  return { ref, onScroll };
}

/**
 * Tracks an action that the user starts.
 * @returns {{busy: boolean, error?: ApiError, run: (action: () => Promise<unknown>) => Promise<void>}}
 */
export function useAction() {
  const [state, setState] = useState(/** @type {{busy: boolean, error?: ApiError}} */ ({ busy: false }));
  /** @param {() => Promise<unknown>} action */
  const run = (action) => {
    setState({ busy: true });
    return action().then(
      () => setState({ busy: false }),
      (error) => setState({ busy: false, error }),
    );
  };
  return { ...state, run };
}

/**
 * @param {string} key
 * @param {() => void} act runs when the key is pressed outside a text field or a dialog
 */
export function useShortcut(key, act) {
  useEffect(() => {
    /** @param {KeyboardEvent} event */
    const listener = (event) => {
      const isTyping = event.target instanceof Element && event.target.closest("input, textarea, select, dialog");
      if (event.key !== key || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
      event.preventDefault();
      act();
    };
    addEventListener("keydown", listener);
    return () => removeEventListener("keydown", listener);
  });
}

/** @param {string} title */
export function useTitle(title) {
  useEffect(() => void (document.title = `${title} · Corten`), [title]);
}

/**
 * Makes an event handler of a function that takes a form field's value.
 * @param {(value: string) => void} set
 */
export function withValue(set) {
  return (/** @type {{currentTarget: HTMLInputElement}} */ event) => set(event.currentTarget.value);
}
