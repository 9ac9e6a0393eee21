/** The record header `amqp.properties`, which holds the properties and headers that AMQP and STOMP consumers get. */

import type { StoredRecord } from "../api/types";
import type { Data } from "../records/bytes";
import { contentOf, dataOfField, type Field, partsOf } from "./fields";
import { counted, dataOf, integer, Reader, textOf, unsigned, type Wire, wireOf } from "./wire";

export type Header = StoredRecord["headers"][number];

export const PROPERTIES = "amqp.properties";
export const SECTIONS = "amqp.sections";

/** In the order of their flags. */
const NAMES = [
  "content-type",
  "content-encoding",
  "headers",
  "delivery-mode",
  "priority",
  "correlation-id",
  "reply-to",
  "expiration",
  "message-id",
  "timestamp",
  "type",
  "user-id",
  "app-id",
  "cluster-id",
];
/** The sizes of the numbers among them. */
const WIDTHS: Record<string, number> = { "delivery-mode": 1, priority: 1, timestamp: 8 };

/** The properties that the broker repeats in record headers, by the names of those. */
export const REPEATED = new Map([
  ["content-type", "content-type"],
  ["correlation-id", "correlation-id"],
  ["reply-to", "reply-to"],
  ["message-id", "message-id"],
  ["amqp.priority", "priority"],
]);

export interface Properties {
  /** All but the headers. */
  values: Map<string, Wire>;
  table: Field[];
}

export const dataOfHeader = (header: Header): Data => ({ text: header.value, base64: header.value_base64 });

/** The record header in which the broker repeats a plain AMQP header. See `messages::is_reserved`. */
export const repeatedAs = (name: string) =>
  /^((mqtt|rocketmq|amqp|__dlq)\.|walser-|(content-type|correlation-id|reply-to|message-id)$)/.test(name)
    ? `amqp.user.${name}`
    : name;

/** Undefined if the record has none, or malformed ones. The broker then derives them from the record's headers. */
export function propertiesOf(headers: Header[]): Properties | undefined {
  const header = headers.find((it) => it.name === PROPERTIES);
  if (!header) return undefined;
  try {
    const reader = new Reader(wireOf(dataOfHeader(header)));
    const flags = Number(unsigned(reader.take(2)));
    const properties: Properties = { values: new Map(), table: [] };
    for (const name of NAMES.filter((_, at) => flags & (0x8000 >> at))) {
      const width = WIDTHS[name];
      if (name === "headers") properties.table = partsOf({ type: "F", content: reader.counted(4) });
      else properties.values.set(name, width ? reader.take(width) : reader.counted(1));
    }
    return reader.rest || flags & 3 ? undefined : properties;
  } catch {
    return undefined;
  }
}

export function encodeProperties({ values, table }: Properties): Wire {
  let flags = 0;
  let encoded = "";
  for (const [at, name] of NAMES.entries()) {
    const value = name === "headers" && table.length > 0 ? contentOf("F", table) : values.get(name);
    if (value === undefined) continue;
    flags |= 0x8000 >> at;
    encoded += WIDTHS[name] ? value : counted(value, name === "headers" ? 4 : 1);
  }
  return integer(flags, 2) + encoded;
}

/** A header as the console shows it. */
export interface ShownHeader extends Data {
  name: string;
  /** Set for an entry of the AMQP table. */
  field?: Field;
}

/** The entries of the AMQP table take the place of their copies, and of the encoded properties. */
export function shownHeaders(headers: Header[], properties?: Properties): ShownHeader[] {
  const all = headers.map((it) => ({ name: it.name, ...dataOfHeader(it) }));
  if (!properties) return all;

  const entries = properties.table.map((field) => ({ name: textOf(field.name), ...dataOfField(field), field }));
  const hidden = new Set([PROPERTIES, SECTIONS, ...entries.map((it) => repeatedAs(it.name))]);
  return [...all.filter((it) => !hidden.has(it.name)), ...entries];
}

/** The properties that no record header repeats. */
export function otherProperties({ values }: Properties): ShownHeader[] {
  const repeated = [...REPEATED.values()];
  return [...values]
    .filter(([name]) => !repeated.includes(name))
    .map(([name, value]) => ({ name, ...(WIDTHS[name] ? { text: String(unsigned(value)) } : dataOf(value)) }));
}
