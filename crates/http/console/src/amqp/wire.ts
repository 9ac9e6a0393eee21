/** Big-endian numbers and counted strings, as both versions of AMQP write them. A `Wire` has one character per byte. */

import type { Data } from "../records/bytes";

export type Wire = string;

export const wireOfText = (text: string): Wire =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

export const wireOf = ({ text, base64 }: Data): Wire => (base64 ? atob(base64) : wireOfText(text ?? ""));

export const arrayOf = (wire: Wire) => Uint8Array.from(wire, (it) => it.charCodeAt(0));

export function dataOf(wire: Wire): Data {
  try {
    return { text: new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(arrayOf(wire)) };
  } catch {
    return { base64: btoa(wire) };
  }
}

/** Replaces what is not UTF-8. */
export const textOf = (wire: Wire) => new TextDecoder().decode(arrayOf(wire));

export const unsigned = (wire: Wire) => arrayOf(wire).reduce((all, byte) => (all << 8n) | BigInt(byte), 0n);

/** A negative value gets its two's complement. */
export function integer(value: bigint | number, width: number): Wire {
  const byteAt = (at: number) => Number((BigInt(value) >> BigInt(8 * (width - 1 - at))) & 255n);
  return String.fromCharCode(...Array.from({ length: width }, (_, at) => byteAt(at)));
}

/** Puts a length of `width` bytes before the content. */
export function counted(content: Wire, width: 1 | 4): Wire {
  if (width === 1 && content.length > 255) throw new Error("An AMQP property or header name has at most 255 bytes.");
  return integer(content.length, width) + content;
}

/** Throws where the bytes end too early. */
export class Reader {
  constructor(public rest: Wire) {}

  take(length: number): Wire {
    if (length > this.rest.length) throw new Error("The AMQP message is malformed.");
    const taken = this.rest.slice(0, length);
    this.rest = this.rest.slice(length);
    return taken;
  }

  counted(width: number): Wire {
    return this.take(Number(unsigned(this.take(width))));
  }
}
