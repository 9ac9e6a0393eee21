/** The typed values in a header table of AMQP 0-9-1, and their texts. Tables and arrays read and write as JSON. */

import type { Data } from "../records/bytes";
import { type Json, parse } from "../records/json";
import { arrayOf, counted, dataOf, integer, Reader, textOf, unsigned, type Wire, wireOfText } from "./wire";

export interface Field {
  /** Empty in an array. */
  name: Wire;
  /** The letter of its type. */
  type: string;
  /** Without a length. */
  content: Wire;
}

/** The sizes of the types that have no length. */
const WIDTHS: Record<string, number> = {
  V: 0,
  t: 1,
  b: 1,
  B: 1,
  s: 2,
  u: 2,
  I: 4,
  i: 4,
  l: 8,
  L: 8,
  T: 8,
  f: 4,
  d: 8,
  D: 5,
};
const COUNTED = "SxAF";
const SIGNED = "bsIlL";
const INTEGERS = `${SIGNED}BuiT`;
/** The broker's limit. */
const DEPTH_MAX = 32;

export const isString = ({ type }: Field) => type === "S" || type === "x";
export const hasParts = ({ type }: Field) => type === "F" || type === "A";

export function typeName({ type }: Field): string {
  const names = { S: "string", x: "bytes", V: "void", t: "boolean", T: "timestamp", F: "table", A: "array" };
  return names[type as keyof typeof names] ?? (INTEGERS.includes(type) ? "integer" : "number");
}

/** Reads the entries of a table (`F`) or an array (`A`). Throws if they are malformed, at any depth. */
export function partsOf({ type: outer, content }: Omit<Field, "name">, depth = 0): Field[] {
  const reader = new Reader(content);
  const parts: Field[] = [];
  while (reader.rest) {
    const name = outer === "F" ? reader.counted(1) : "";
    const type = reader.take(1);
    const field = {
      name,
      type,
      content: COUNTED.includes(type) ? reader.counted(4) : reader.take(WIDTHS[type] ?? Infinity),
    };
    if (depth > DEPTH_MAX) throw new Error("An AMQP table is nested too deeply.");
    if (hasParts(field)) partsOf(field, depth + 1);
    parts.push(field);
  }
  return parts;
}

/** The inverse of `partsOf`. */
export function contentOf(outer: "F" | "A", parts: Field[]): Wire {
  const encode = ({ name, type, content }: Field) =>
    (outer === "F" ? counted(name, 1) : "") + type + (COUNTED.includes(type) ? counted(content, 4) : content);
  return parts.map(encode).join("");
}

/** A string inside a table that is not UTF-8 appears as Base64. */
function jsonOf(field: Field): string {
  const { type, content } = field;
  if (isString(field)) return JSON.stringify(dataOf(content).text ?? btoa(content));
  if (type === "A") return `[${partsOf(field).map(jsonOf).join(", ")}]`;
  if (type === "F") {
    const entries = partsOf(field).map((it) => `${JSON.stringify(textOf(it.name))}: ${jsonOf(it)}`);
    return `{${entries.join(", ")}}`;
  }
  if (type === "V") return "null";
  if (type === "t") return String(content !== "\0");
  if (type === "D") return (Number(unsigned(content.slice(1))) / 10 ** content.charCodeAt(0)).toString();
  if (SIGNED.includes(type)) return String(BigInt.asIntN(8 * content.length, unsigned(content)));
  if (INTEGERS.includes(type)) return String(unsigned(content));

  const view = new DataView(arrayOf(content).buffer);
  return JSON.stringify(type === "f" ? view.getFloat32(0) : view.getFloat64(0));
}

export function dataOfField(field: Field): Data {
  if (isString(field)) return dataOf(field.content);
  return { text: field.type === "V" ? null : jsonOf(field) };
}

/** The content of a boolean or a number. Undefined if the type cannot hold the text. */
function scalar(type: string, text: string): Wire | undefined {
  const width = WIDTHS[type] ?? 0;
  if (type === "t") return { true: "\x01", false: "\0" }[text];
  if (INTEGERS.includes(type) && /^-?\d+$/.test(text)) {
    const value = BigInt(text);
    const stored = SIGNED.includes(type) ? BigInt.asIntN(8 * width, value) : BigInt.asUintN(8 * width, value);
    return stored === value ? integer(value, width) : undefined;
  }
  if (type === "D") {
    const [, whole, places = ""] = text.match(/^(\d+)(?:\.(\d{1,255}))?$/) ?? [];
    const digits = whole && scalar("i", whole + places);
    return digits && integer(places.length, 1) + digits;
  }
  if ((type === "f" || type === "d") && text && Number.isFinite(Number(text))) {
    const bytes = new Uint8Array(width);
    new DataView(bytes.buffer)[type === "f" ? "setFloat32" : "setFloat64"](0, Number(text));
    return String.fromCharCode(...bytes);
  }
  return undefined;
}

/** JSON has fewer types than AMQP, so each value takes the type of the `old` one in its place if it can. */
function fieldOfJson(name: Wire, json: Json, old?: Field): Field {
  if (typeof json === "object") {
    const type = json.isObject ? "F" : "A";
    const olds = old?.type === type ? partsOf(old) : [];
    const parts = json.parts.map(([quoted, value], at) => {
      const inner = quoted && wireOfText(JSON.parse(quoted));
      return fieldOfJson(inner, value, json.isObject ? olds.find((it) => it.name === inner) : olds[at]);
    });
    return { name, type, content: contentOf(type, parts) };
  }

  if (old && jsonOf(old) === json) return old;
  if (json === "null") return { name, type: "V", content: "" };
  if (json.startsWith('"')) return { name, type: "S", content: wireOfText(JSON.parse(json)) };
  if (/^(\{\s*\}|\[\s*\])$/.test(json)) return { name, type: json.startsWith("{") ? "F" : "A", content: "" };
  for (const type of `${old?.type ?? ""}tld`) {
    const content = scalar(type, json);
    if (content) return { name, type, content };
  }
  throw new Error(`The header ${textOf(name)} has a value that AMQP cannot hold.`);
}

/** The field with another value of the same type. Null makes it void, and a void field becomes a string. */
export function withValue(old: Field, value: Wire | null): Field {
  if (value === null) return { ...old, type: "V", content: "" };
  if (isString(old)) return { ...old, content: value };
  if (old.type === "V") return { ...old, type: "S", content: value };

  const text = textOf(value).trim();
  const json = hasParts(old) && parse(text);
  if (json) return fieldOfJson(old.name, json, old);
  const content = scalar(old.type, text);
  if (content) return { ...old, content };
  throw new Error(
    `The value of ${textOf(old.name)} does not fit its type, ${typeName(old)}. To send a string, remove the header and add it again.`,
  );
}
