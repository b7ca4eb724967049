import htm from "htm";
import { h } from "preact";

/** Builds elements from a template. Values are always text or attributes, never markup. */
export const html = htm.bind(h);

/** @typedef {import("preact").ComponentChildren} Children */
