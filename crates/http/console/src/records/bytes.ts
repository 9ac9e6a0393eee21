/** Turns bytes into text that a person can read. No result has a control character, except tabs and line ends. */

/** Bytes as the API gives them: text if they are UTF-8, else Base64, and neither for null. */
export interface Data {
  text?: string | null;
  base64?: string | null;
}

const CONTROL = /[^\P{Cc}\t\n\r]|[\u202a-\u202e\u2066-\u2069]/gu;

/** Whether the bytes are no text. Many numbers and Avro records happen to be valid UTF-8. */
export const isBinary = ({ text, base64 }: Data) =>
  Boolean(base64) || /[^\P{Cc}\t\n\r]/u.test(text?.slice(0, 1000).replaceAll("\x1b", "") ?? "");

/** The first bytes. */
export function bytesOf({ text, base64 }: Data, most: number): Uint8Array {
  if (!base64) return new TextEncoder().encode(text?.slice(0, most)).subarray(0, most);
  return Uint8Array.from(atob(base64.slice(0, Math.ceil(most / 3) * 4)).slice(0, most), (it) => it.charCodeAt(0));
}

const hex = (bytes: Uint8Array) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

export function hexDump(bytes: Uint8Array): string {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const line = bytes.subarray(at, at + 16);
    const text = String.fromCharCode(...line).replace(/[^ -~]/g, ".");
    lines.push(`${at.toString(16).padStart(4, "0")}  ${hex(line).padEnd(47)}  ${text}`);
  }
  return lines.join("\n");
}

/** Text with its control characters as escapes. */
export const visible = (text: string) =>
  text.replace(CONTROL, (it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** Text with JSON's escapes of letters as letters. */
export const unescaped = (text: string) =>
  text.replace(/\\(?:u([\da-fA-F]{4})|.)/g, (whole, digits) =>
    digits && digits >= "00a0" ? String.fromCharCode(Number.parseInt(digits, 16)) : whole,
  );

/** The likely kind of binary data, and its content: an integer as Kafka's serializers write it, words, or digits. */
export function describe(bytes: Uint8Array, isKey: boolean): [kind: string, content: string] {
  const view = new DataView(bytes.buffer, bytes.byteOffset);
  if (isKey || bytes[0] === 0 || bytes[0] === 255) {
    if (bytes.length === 4) return ["int32", String(view.getInt32(0))];
    if (bytes.length === 8) return ["int64", String(view.getBigInt64(0))];
  }
  const text = new TextDecoder().decode(bytes).replace(/[\p{C}\ufffd]+/gu, "·");
  return ["binary", /[\p{L}\d]{4}/u.test(text) ? text : hex(bytes)];
}
