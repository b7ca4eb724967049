// Copies the libraries' released files and licences to vendor/, so that building Corten needs no Node.
// With --check, it verifies that the copies are those of the versions in package.json.

import { readFileSync, writeFileSync } from "node:fs";

/** @type {Record<string, string>} */
const FILES = {
  "preact.mjs": "preact/dist/preact.mjs",
  "preact-hooks.mjs": "preact/hooks/dist/hooks.mjs",
  "preact.LICENSE": "preact/LICENSE",
  "htm.mjs": "htm/dist/htm.mjs",
  "htm.LICENSE": "htm/LICENSE",
  "xterm.mjs": "@xterm/xterm/lib/xterm.mjs",
  "xterm.css": "@xterm/xterm/css/xterm.css",
  "xterm.LICENSE": "@xterm/xterm/LICENSE",
  "xterm-fit.mjs": "@xterm/addon-fit/lib/addon-fit.mjs",
  "xterm-fit.LICENSE": "@xterm/addon-fit/LICENSE",
};

for (const [name, source] of Object.entries(FILES)) {
  const released = readFileSync(`node_modules/${source}`);
  if (!process.argv.includes("--check")) {
    writeFileSync(`vendor/${name}`, released);
  } else if (!released.equals(readFileSync(`vendor/${name}`))) {
    throw new Error(`vendor/${name} differs from ${source}: run npm run vendor`);
  }
}
