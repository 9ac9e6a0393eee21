/** Carries decoded keys and values as the broker's own text, because `JSON.parse` would round their large numbers. */

import type { StoredRecord } from "./types";

/** The position after the JSON value that starts at `from`. */
function endOf(text: string, from: number): number {
  let [at, depth, isInString] = [from, 0, false];
  for (; at < text.length; at++) {
    const char = text[at];
    if (char === '"') isInString = !isInString;
    else if (isInString) at += char === "\\" ? 1 : 0;
    else if (char === "{" || char === "[") depth++;
    else if (char === "}" || char === "]" ? depth-- === 0 : char === "," && depth === 0) break;
  }
  return at;
}

/** Parses an answer that holds records. `key_decoded` and `value_decoded` become the texts `key_json` and `value_json`. */
export function parseRecords<T>(text: string): T {
  // This cannot match inside a string, where every quote has a backslash.
  const name = /,"(key|value)_decoded":/g;
  let [changed, done] = ["", 0];
  for (let found = name.exec(text); found; found = name.exec(text)) {
    const end = endOf(text, name.lastIndex);
    changed += `${text.slice(done, found.index)},"${found[1]}_json":${JSON.stringify(text.slice(name.lastIndex, end))}`;
    done = end;
    name.lastIndex = end;
  }
  return JSON.parse(changed + text.slice(done));
}

/** A record in one line, in the form that the broker gave it. */
export function recordLine({ key_json, value_json, ...record }: StoredRecord): string {
  const field = (side: string, json?: string) => (json ? `,"${side}_decoded":${json.replace(/[\r\n]/g, " ")}` : "");
  return `${JSON.stringify(record).slice(0, -1)}${field("key", key_json)}${field("value", value_json)}}\n`;
}
