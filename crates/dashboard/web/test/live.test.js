import assert from "node:assert/strict";
import { test } from "node:test";
import { relocate, rowShift } from "../src/lib/places.js";
import { LogBuffer, MAX_LINES } from "../src/object/log-buffer.js";
import { LogDecoder, MAX_LINE_LENGTH } from "../src/object/log-decoder.js";
import { parseLogLine } from "../src/object/log-line.js";
import { distinctLabels, partsOf, splitAtMatches } from "../src/object/log-text.js";

const source = (pod, container = "app") => ({ namespace: "default", pod, container });
const lineAt = (nanoseconds, text = "") =>
  parseLogLine(`2030-01-01T00:00:00.${String(nanoseconds).padStart(9, "0")}Z ${text}`);
const marked = (parts, search) =>
  splitAtMatches(parts, search)
    ?.flatMap((pieces) => pieces.map((piece, index) => (index % 2 ? `[${piece}]` : piece)))
    .join("");

test("a search finds the text that is shown, across its parts", () => {
  const entry = { ...lineAt(1, '{"level":50,"msg":"a (b)","status":500}'), source: source("web-1") };
  for (const [view, search, expected] of [
    [{}, "", "error a (b) status=500"],
    [{}, "STATUS=500", "error a (b) [status=][500]"],
    [{}, "or a (", "err[or][ ][a (]b) status=500"],
    [{}, '"status"', undefined],
    [{ raw: true }, "status=500", undefined],
    [{ raw: true }, ":50", '{"level"[:50],"msg":"a (b)","status"[:50]0}'],
    [{ times: true, showsContainer: true }, "0Z app", "2030-01-01 00:00:00.00[0Z][ ][app] error a (b) status=500"],
  ]) {
    assert.equal(marked(partsOf(entry, view), search), expected);
  }
});

test("any piece of a line is found, and marking changes no text", () => {
  let seed = 1;
  const below = (limit) => (seed = (seed * 48271) % 2147483647) % limit;
  const word = () => Array.from({ length: below(5) }, () => "aB İß.*\\(-="[below(11)]).join("");
  for (let round = 0; round < 2000; round++) {
    const parts = Array.from({ length: 1 + below(4) }, () => ({ text: word() }));
    const whole = parts.map(({ text }) => text).join("");
    const search = whole.slice(below(whole.length + 1)).slice(0, 1 + below(4));
    assert.equal(marked(parts, search).replace(/[[\]]/g, ""), whole);
  }
});

test("pods' labels in a log differ", () => {
  for (const [names, expected] of [
    ["web-5d-abc web-5d-xyz", "abc xyz"],
    ["db-primary-0 db-replica-0", "primary-0 replica-0"],
    ["web web-2", "web web-2"],
  ]) {
    assert.equal([...distinctLabels(names.split(" ")).values()].join(" "), expected);
  }
});

test("a busy container displaces no line of the selected one", () => {
  const buffer = new LogBuffer();
  buffer.add(source("gone"), [lineAt(1), lineAt(3)]);
  assert.equal(buffer.snapshot(source("gone")).resumesAfter, lineAt(3).time);
  buffer.select("busy", "");
  const many = Array.from({ length: MAX_LINES + 1 }, (_, index) => lineAt(10 + index));
  buffer.add(source("busy"), many);
  assert.equal(buffer.entries.length, MAX_LINES);
  buffer.select("gone", "app");
  assert.equal(buffer.entries.length, 2);
  assert.deepEqual([0, 1, 3, 4].map(lineAt).map(buffer.snapshot(source("gone")).isKnown), [false, true, true, false]);
  assert.equal(buffer.snapshot(source("other")).isKnown(lineAt(1)), false);
});

test("a log that is read again has each line once, and the kubelet's error is no line", () => {
  const at = (second, text) => `2030-01-01T00:00:0${second}Z ${text}`;
  const long = "x".repeat(MAX_LINE_LENGTH);
  const error = "unable to retrieve container logs for containerd://1";
  // Each response is a list of chunks. One that ends with null has broken.
  for (const [responses, expected] of [
    [[[error], [error]], `!${error} !${error}`],
    [[[at(1, "a\n"), error]], `a !${error}`],
    [[[at(1, "a\n") + at(2, "b")], [at(1, "a\n") + at(2, "b")]], "a b"],
    [[[at(1, "a\n") + at(2, "cu"), null], [at(1, "a\n") + at(2, "cut\n")]], "a cut"],
    [[[at(2, "err\n") + at(1, "out\n")], [at(2, "err\n") + at(1, "out\n")]], "err out"],
    [[[at(1, "a\n")], [at(2, long), "re", "st"], [at(2, long), "rest\n"]], "a long rest"],
  ]) {
    const shown = [];
    const show = (lines) => shown.push(...lines.map(({ text }) => text.replace(long, "long")));
    let lastTime = "";
    for (const chunks of responses) {
      const decoder = new LogDecoder(lastTime);
      chunks.forEach((chunk) => chunk && show(decoder.push(Buffer.from(chunk))));
      const { lines = [], failure } = chunks.at(-1) ? decoder.end() : {};
      show(lines);
      if (failure) shown.push(`!${failure}`);
      lastTime = decoder.lastTime;
    }
    assert.equal(shown.join(" "), expected);
  }
});

test("a selection stays on its text", () => {
  for (const [before, after] of [
    ["a: 1\nb: [two]", "a: 100\nnew: 0\nb: [two]"],
    ["x\nk: 1\ny\nz\nk: [1\nl]: 2", "k: 1\ny\nz\nk: [1\nl]: 2"],
    ["a\nchanged: [10]", "a\nchanged: [11]"],
    ["a\nb\n[gone]", "[abc]"],
  ]) {
    const plain = (text) => text.replace(/[[\]]/g, "");
    const range = (text) => [text.indexOf("["), text.indexOf("]") - 1];
    assert.deepEqual(relocate(plain(before), plain(after), ...range(before)), range(after));
  }
});

test("the rows in view are followed, but not one that has changed", () => {
  const rows = (text) => text.split(" ").map(([key, version = "1"]) => ({ key, version }));
  const anchors = rows("c d").map((row, at) => ({ ...row, index: 2 + at }));
  const shifts = ["a b c d", "n a b c d", "b d", "c2 a b d", "a b"].map((text) => rowShift(anchors, rows(text)));
  assert.deepEqual(shifts, [0, 1, -2, 0, 0]);
});
