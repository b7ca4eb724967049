import assert from "node:assert/strict";
import { test } from "node:test";
import { groupMarks, outline, scaleTop, ticks } from "../src/lib/plot.js";

test("a line is broken where nothing was measured", () => {
  assert.deepEqual(outline([0, 0.25, 0.5, 0.75, 1], [1, 0, null, 2, null], 2), {
    line: "M0,50 150,100M449,0 451,0",
    area: "M0,100 0,50 150,100V100ZM450,100 449,0 451,0V100Z",
  });
  assert.deepEqual([scaleTop(0, 0), scaleTop(1, 16), scaleTop(20, 16)], [1, 2, 25]);
});

test("the time axis has round local times", () => {
  const end = new Date(2030, 0, 2, 9, 7).getTime();
  const labels = (hours) =>
    ticks({ start: end - hours * 3_600_000, end }).map((it) => new Date(it).toTimeString().slice(0, 5));
  assert.deepEqual(labels(1), ["08:10", "08:20", "08:30", "08:40", "08:50", "09:00"]);
  assert.deepEqual(labels(24), ["12:00", "16:00", "20:00", "00:00", "04:00", "08:00"]);
  assert.deepEqual(labels(0), []);
});

test("marks that would cover each other are grouped", () => {
  const groups = groupMarks([0.9, 0.1, 0.15, 0.2, 0.12], (mark) => mark);
  assert.deepEqual(groups, [
    { position: 0.1, marks: [0.1, 0.12, 0.15] },
    { position: 0.2, marks: [0.2] },
    { position: 0.9, marks: [0.9] },
  ]);
});
