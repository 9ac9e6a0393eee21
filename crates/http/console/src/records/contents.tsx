/**
 * Shows keys, values and headers. Their content only ever becomes text nodes.
 * JSON is indented token by token, because parsing it would round large numbers and drop repeated names.
 */

import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { StoredRecord } from "../api/types";
import { Badge, Button, Copy } from "../ui/basics";

const PREVIEW_CHARS = 240;
const SHOWN_CHARS = 100_000;
const HEX_BYTES = 4096;
const INDENT_MAX = 40;
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|[^\s{}[\],:"]+/g;

/** Bytes as the API gives them: text if they are UTF-8, else Base64, and neither for null. */
interface Data {
  text?: string | null;
  base64?: string | null;
}

const decode = (base64: string) => Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
const hex = (bytes: Uint8Array) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

function hexDump(bytes: Uint8Array): string {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const line = bytes.subarray(at, at + 16);
    const text = String.fromCharCode(...line).replace(/[^ -~]/g, ".");
    lines.push(`${at.toString(16).padStart(4, "0")}  ${hex(line).padEnd(47)}  ${text}`);
  }
  return lines.join("\n");
}

function isJson(text: string): boolean {
  try {
    return text.length <= SHOWN_CHARS && typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
}

function indented(json: string): ComponentChildren {
  let depth = 0;
  const newLine = (change: number) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  };
  return json.match(JSON_TOKEN)?.map((token, at, all) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    if (token === ":") return ": ";
    if (all[at + 1] === ":") return token;
    return (
      <span key={at} class={token.startsWith('"') ? "string" : "literal"}>
        {token}
      </span>
    );
  });
}

/** The start of some bytes in one line, or the part around `mark`. */
export function Preview({ text, base64, mark = "" }: Data & { mark?: string }) {
  if (base64)
    return (
      <>
        <Badge>binary</Badge> <code>{hex(decode(base64.slice(0, PREVIEW_CHARS / 2)))}</code>
      </>
    );
  if (!text) return <i class="muted">{text === "" ? "empty" : "null"}</i>;
  const at = mark ? text.toLowerCase().indexOf(mark.toLowerCase()) : -1;
  if (at < 0) return <code>{text.slice(0, PREVIEW_CHARS)}</code>;
  const [from, end] = [Math.max(at - 36, 0), at + mark.length];
  return (
    <code>
      {from > 0 && "…"}
      {text.slice(from, at)}
      <mark>{text.slice(at, end)}</mark>
      {text.slice(end, end + PREVIEW_CHARS)}
    </code>
  );
}

export function Contents({ record }: { record: StoredRecord }) {
  return (
    <div class="contents">
      <Pane title="Value" text={record.value} base64={record.value_base64} />
      <div class="stack">
        <Pane title="Key" text={record.key} base64={record.key_base64} />
        {record.headers.length > 0 && (
          <div>
            <strong>Headers</strong>
            <pre>
              {record.headers.map(({ name, value, value_base64 }, at) => (
                <div key={at}>
                  <span class="muted">{name}:</span> {value || <Preview text={value} base64={value_base64} />}
                </div>
              ))}
            </pre>
          </div>
        )}
      </div>
    </div>
  );
}

function Pane({ title, text, base64 }: Data & { title: string }) {
  const views = text ? [...(isJson(text) ? ["JSON"] : []), "Text", "Hex"] : ["Hex"];
  const [view, setView] = useState(views[0]);
  const { body, isCut } = useMemo(() => {
    if (text && view === "JSON") return { body: indented(text) };
    if (text && view === "Text") return { body: text.slice(0, SHOWN_CHARS), isCut: text.length > SHOWN_CHARS };
    const bytes = base64 ? decode(base64) : new TextEncoder().encode(text ?? "");
    return { body: hexDump(bytes.subarray(0, HEX_BYTES)), isCut: bytes.length > HEX_BYTES };
  }, [text, base64, view]);
  const all = text || base64;
  if (!all)
    return (
      <p>
        <strong>{title}</strong> <Preview text={text} />
      </p>
    );
  return (
    <section aria-label={title}>
      <div class="row">
        <strong class="grow">{title}</strong>
        {views.map((name) => (
          <Button key={name} kind="link" aria-pressed={name === view} onClick={() => setView(name)}>
            {name}
          </Button>
        ))}
        <Copy text={all}>{text ? "Copy" : "Copy as Base64"}</Copy>
      </div>
      <pre>{body}</pre>
      {isCut && <small>This is only the start. Copy it to get all of it.</small>}
    </section>
  );
}
