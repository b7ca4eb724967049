// The text of a log line as it is shown, which is also the text that is searched.

import { keyOf } from "./log-buffer.js";

/** @typedef {{text: string, style?: string, title?: string}} Part */
/** @typedef {{raw: boolean, times: boolean, podLabels?: Map<string, string>, showsContainer: boolean}} View */

const SOURCE_COLOURS = 6;

/**
 * Short labels that differ: each name without the leading words that all have in common.
 * @param {string[]} names
 */
export function distinctLabels(names) {
  const split = names.map((name) => name.split("-"));
  const common = split[0]?.findIndex((word, at) =>
    split.some((words) => words[at] !== word || at + 1 === words.length),
  );
  return new Map(names.map((name, index) => [name, split[index].slice(common).join("-")]));
}

/**
 * @param {import("./log-buffer.js").Entry} entry
 * @param {View} view
 * @returns {Part[]}
 */
export function partsOf({ source, time, text, json }, { raw, times, podLabels, showsContainer }) {
  const label = [podLabels?.get(source.pod), showsContainer && source.container].filter(Boolean).join(" ");
  const colour = [...keyOf(source)].reduce((sum, letter) => sum + letter.charCodeAt(0), 0) % SOURCE_COLOURS;
  /** @type {Part[][]} */
  const words = [
    [{ text: times ? `${time.slice(0, 23).replace("T", " ")}Z` : "", style: "muted" }],
    [{ text: label, style: `source colour-${colour}`, title: source.pod }],
  ];
  if (json && !raw) {
    const tone = /^(err|fatal|crit|panic)/.test(json.level) ? "bad" : json.level.startsWith("warn") ? "warn" : "plain";
    words.push([{ text: json.level, style: `level ${tone}` }], [{ text: json.message }]);
    for (const [key, value] of json.fields)
      words.push([
        { text: `${key}=`, style: "muted" },
        { text: value, style: "key" },
      ]);
  } else {
    words.push([{ text }]);
  }
  return words.filter(([first]) => first.text).flatMap((word, index) => (index ? [{ text: " " }, ...word] : word));
}

/**
 * Splits each part's text into pieces, of which every second one matches. A match can span several parts.
 * @param {Part[]} parts
 * @param {string} search in any case
 * @returns {string[][] | undefined} undefined if nothing matches
 */
export function splitAtMatches(parts, search) {
  if (!search) return parts.map(({ text }) => [text]);
  const whole = parts.map(({ text }) => text).join("");
  const matches = [...whole.matchAll(new RegExp(search.replace(/[^\w\s]/g, "\\$&"), "gi"))];
  if (!matches.length) return undefined;
  let end = 0;
  return parts.map(({ text }) => {
    const start = end;
    end += text.length;
    const cuts = matches
      .filter((match) => match.index < end && match.index + match[0].length > start)
      .flatMap((match) => [Math.max(start, match.index), Math.min(end, match.index + match[0].length)]);
    return [start, ...cuts].map((cut, index) => whole.slice(cut, cuts[index] ?? end));
  });
}
