/**
 * The record header `amqp.sections`: one byte for the kind of body, then the sections that a publisher of AMQP 1.0 has sent.
 * Consumers of AMQP 1.0 get these instead of the properties, so an edit must reach both. Unedited values keep their bytes.
 */

import type { Field } from "./fields";
import type { Properties } from "./properties";
import { counted, integer, Reader, textOf, unsigned, type Wire } from "./wire";

const PROPERTIES = 0x73;
const APPLICATION = 0x74;

const NULL = "\x40";
const SYMBOL = "\xb3";
const STRING = "\xb1";
const LIST = "\xd0";
const MAP = "\xd1";

/** Positions in the list of properties. */
const POSITIONS = { "message-id": 0, "reply-to": 4, "correlation-id": 5, "content-type": 6 };
/** The format codes of the types that have the same bytes as in AMQP 0-9-1. */
const CODES: Record<string, number> = {
  V: 0x40,
  b: 0x51,
  B: 0x50,
  s: 0x61,
  u: 0x60,
  I: 0x71,
  i: 0x70,
  l: 0x81,
  f: 0x72,
  d: 0x82,
};
/** By the upper half of a format code, from 4 on: the size of a value, and from 0xa on that of its length. */
const WIDTHS = [0, 1, 2, 4, 8, 16, 1, 4, 1, 4, 1, 4];

/** Takes one value, and returns it without its format code and length. */
function takeContent(reader: Reader): Wire {
  const code = reader.take(1).charCodeAt(0);
  if (code === 0) return takeContent(reader) + takeContent(reader);
  const width = WIDTHS[(code >> 4) - 4] ?? Infinity;
  return code < 0xa0 ? reader.take(width) : reader.counted(width);
}

function takeEncoded(reader: Reader): Wire {
  const before = reader.rest;
  takeContent(reader);
  return before.slice(0, before.length - reader.rest.length);
}

/** The encoded elements of a list, or the names and values of a map. */
function elementsOf(encoded = NULL): Wire[] {
  const reader = new Reader(takeContent(new Reader(encoded)).slice(encoded < LIST ? 1 : 4));
  const elements = [];
  while (reader.rest) elements.push(takeEncoded(reader));
  return elements;
}

const compound = (code: Wire, elements: Wire[]) => code + counted(integer(elements.length, 4) + elements.join(""), 4);

function encodeField({ type, content }: Field): Wire {
  const code = CODES[type];
  if (code) return integer(code, 1) + content;
  if (type === "t") return content === "\0" ? "\x42" : "\x41";
  if (type === "T") return `\x83${integer(unsigned(content) * 1000n, 8)}`;
  return (type === "S" && !textOf(content).includes("\ufffd") ? STRING : "\xb0") + counted(content, 4);
}

function encodeProperty(name: string, value?: Wire): Wire {
  if (value === undefined) return NULL;
  const isQueue = name === "reply-to" && !value.startsWith("/");
  const text = isQueue ? `/queues/${encodeURIComponent(textOf(value))}` : value;
  return (name === "content-type" ? SYMBOL : STRING) + counted(text, 4);
}

/** Applies the differences between two versions of the properties. An unedited entry is the same object in both tables. */
export function editedSections(encoded: Wire, old: Properties, edited: Properties): Wire {
  const reader = new Reader(encoded);
  const bodyKind = reader.take(1);
  const sections = new Map<number, Wire>();
  while (reader.rest) {
    reader.take(1);
    const descriptor = takeContent(reader);
    const named = ["message-annotations", ":properties", "application"].findIndex((it) => descriptor.includes(it));
    sections.set(named < 0 ? Number(unsigned(descriptor)) : 0x72 + named, takeEncoded(reader));
  }

  const list = elementsOf(sections.get(PROPERTIES));
  for (const [name, at] of Object.entries(POSITIONS)) {
    const value = edited.values.get(name);
    if (value !== old.values.get(name)) list[at] = encodeProperty(name, value);
  }
  sections.set(
    PROPERTIES,
    compound(
      LIST,
      Array.from(list, (it) => it ?? NULL),
    ),
  );

  const added = edited.table.filter((it) => !old.table.includes(it));
  const removed = old.table.filter((it) => !edited.table.includes(it));
  const stale = new Set([...added, ...removed].map((it) => it.name));
  const map = elementsOf(sections.get(APPLICATION));
  const kept = map.filter((_, at) => !stale.has(takeContent(new Reader(map[at - (at % 2)] ?? NULL))));
  const entries = added.flatMap((it) => [STRING + counted(it.name, 4), encodeField(it)]);
  sections.set(APPLICATION, compound(MAP, [...kept, ...entries]));

  const ordered = [...sections].sort(([one], [other]) => one - other);
  return bodyKind + ordered.map(([code, value]) => `\0\x53${integer(code, 1)}${value}`).join("");
}
