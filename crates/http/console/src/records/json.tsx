/** JSON as a tree of its tokens. `JSON.parse` would round large numbers and drop repeated names. */

import { useState } from "preact/hooks";
import { unescaped, visible } from "./bytes";

export const JSON_CHARS_MAX = 100_000;
/** Deeper parts stay one piece of text. */
const DEPTH_MAX = 40;
const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\]]|[^\s{}[\],:"]+/g;

/** A token, or the parts of an object or an array. Names keep their quotes. */
export type Json = string | { isObject: boolean; parts: [name: string, value: Json][] };

/** Undefined unless the text is an object or an array. */
export function parse(text?: string | null): Json | undefined {
  try {
    if (!text || text.length > JSON_CHARS_MAX || typeof JSON.parse(text) !== "object") return undefined;
  } catch {
    return undefined;
  }
  const tokens = text.matchAll(TOKEN);
  const next = () => tokens.next().value as RegExpExecArray;
  const isOpening = ([token]: RegExpExecArray) => token === "{" || token === "[";
  const isClosing = ([token]: RegExpExecArray) => token === "}" || token === "]";
  const value = (first: RegExpExecArray, depth: number): Json => {
    if (!isOpening(first)) return first[0];
    const [isObject, parts] = [first[0] === "{", [] as [string, Json][]];
    let token = next();
    if (depth === DEPTH_MAX) {
      for (let open = 0; open > 0 || !isClosing(token); token = next()) open += +isOpening(token) - +isClosing(token);
      return text.slice(first.index, token.index + 1);
    }
    for (; !isClosing(token); token = next())
      parts.push([isObject ? token[0] : "", value(isObject ? next() : token, depth + 1)]);
    return { isObject, parts };
  };
  return value(next(), 0);
}

/** The plain values in objects, by paths such as `user.name`. Strings lose their quotes. */
export function fields(json: Json | undefined, prefix = ""): [path: string, text: string][] {
  if (typeof json !== "object" || !json.isObject) return [];
  return json.parts.flatMap(([name, value]) => {
    const path = prefix + JSON.parse(name);
    if (typeof value === "object") return fields(value, `${path}.`);
    return [[path, value.startsWith('"') ? JSON.parse(value) : value]];
  });
}

/** Indented JSON, in which each object and array folds. */
export function Tree({ json, name = "all", depth = 0 }: { json: Json; name?: string; depth?: number }) {
  const [isOpen, setOpen] = useState(true);
  if (typeof json === "string") {
    return <span class={json.startsWith('"') ? "string" : "literal"}>{visible(unescaped(json))}</span>;
  }
  const newLine = (change: number) => `\n${"  ".repeat(depth + change)}`;
  const parts = () =>
    json.parts.map(([name, value], at) => [
      `${at ? "," : ""}${newLine(1)}${name && `${visible(unescaped(name))}: `}`,
      <Tree key={at} json={value} name={name || `element ${at}`} depth={depth + 1} />,
    ]);
  return (
    <>
      <span class="fold">
        <button type="button" aria-label={`Parts of ${name}`} aria-expanded={isOpen} onClick={() => setOpen(!isOpen)} />
      </span>
      {json.isObject ? "{" : "["}
      {isOpen ? [parts(), newLine(0)] : <span class="muted"> {json.parts.length} hidden </span>}
      {json.isObject ? "}" : "]"}
    </>
  );
}
