/** Turns the edited headers of an AMQP message into record headers, so that consumers of all protocols get the same edits. */

import type { Data } from "../records/bytes";
import { dataOfField, type Field, hasParts, withValue } from "./fields";
import {
  dataOfHeader,
  encodeProperties,
  type Header,
  PROPERTIES,
  type Properties,
  REPEATED,
  repeatedAs,
  SECTIONS,
  type ShownHeader,
} from "./properties";
import { editedSections } from "./sections";
import { integer, type Wire, wireOf, wireOfText } from "./wire";

export interface EditedHeader extends Data {
  name: string;
  /** What the form began with. A new header has none. */
  old?: ShownHeader;
}

const valueOfRow = (row: Data) => (row.base64 || typeof row.text === "string" ? wireOf(row) : null);
const isUnedited = ({ old, ...row }: EditedHeader) => old?.name === row.name && valueOfRow(old) === valueOfRow(row);
const header = (name: string, value: Wire | null): Header =>
  value === null ? { name, value } : { name, value: null, value_base64: btoa(value) };

function fieldOf(row: EditedHeader): Field {
  const name = wireOfText(row.name);
  const old = row.old?.field ?? { name, type: "S", content: "" };
  return isUnedited(row) ? old : withValue({ ...old, name }, valueOfRow(row));
}

function priorityOf(text: Wire): Wire {
  if (!/^\d+$/.test(text) || Number(text) > 255) throw new Error("A priority is a number from 0 to 255.");
  return integer(Number(text), 1);
}

/** A new or edited header joins the AMQP table, unless it is a property or instructs the broker. */
function isInTable(row: EditedHeader): boolean {
  if (row.old?.field) return true;
  return !isUnedited(row) && !REPEATED.has(row.name) && !/^(amqp\.|walser-)/.test(row.name);
}

/** `stored` and `old` belong to the old record. `shownCount` is the number of rows that the form began with. */
export function resentHeaders(stored: Header[], old: Properties, shownCount: number, rows: EditedHeader[]): Header[] {
  if (rows.length === shownCount && rows.every(isUnedited)) return stored;

  const edited: Properties = { values: new Map(old.values), table: [] };
  const recordRows = rows.filter((it) => !isInTable(it));
  for (const [name, property] of REPEATED) {
    const row = recordRows.findLast((it) => it.name === name);
    const value = row ? valueOfRow(row) : null;
    if (value !== null) edited.values.set(property, property === "priority" ? priorityOf(value) : value);
    else if (stored.some((it) => it.name === name)) edited.values.delete(property);
  }

  const copies: Header[] = [];
  for (const row of rows.filter(isInTable)) {
    const field = fieldOf(row);
    edited.table.push(field);
    const value = hasParts(field) ? null : valueOfRow(dataOfField(field));
    if (value !== null) copies.push(header(repeatedAs(row.name), value));
  }

  // The broker reads its own `amqp.` headers only before the properties.
  const plain = recordRows.map((it) => header(it.name, valueOfRow(it)));
  const sections = stored.find((it) => it.name === SECTIONS);
  return [
    ...plain.filter((it) => it.name.startsWith("amqp.")),
    ...(sections ? [header(SECTIONS, editedSections(wireOf(dataOfHeader(sections)), old, edited))] : []),
    header(PROPERTIES, encodeProperties(edited)),
    ...plain.filter((it) => !it.name.startsWith("amqp.")),
    ...copies,
  ];
}
