/** Shows keys, values and headers. Their content only ever becomes text nodes. */

import { useMemo, useState } from "preact/hooks";
import type { StoredRecord } from "../api/types";
import { Badge, Button, Copy } from "../ui/basics";
import { bytesOf, type Data, describe, hexDump, isBinary, unescaped, visible } from "./bytes";
import { parse, JSON_CHARS_MAX as SHOWN_CHARS, Tree } from "./json";

const PREVIEW_CHARS = 240;
const HEX_BYTES = 4096;

/** The start of some bytes in one line, or the part around `mark`. */
export function Preview({ mark = "", isKey = false, ...data }: Data & { mark?: string; isKey?: boolean }) {
  if (isBinary(data)) {
    const [kind, content] = describe(bytesOf(data, PREVIEW_CHARS / 2), isKey);
    return (
      <>
        <Badge>{kind}</Badge> <code>{content}</code>
      </>
    );
  }
  if (!data.text) return <i class="muted">{data.text === "" ? "empty" : "null"}</i>;
  const text = visible(/^\s*[{["]/.test(data.text) ? unescaped(data.text) : data.text);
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
                  <span class="muted">{visible(name)}:</span>{" "}
                  {value && !isBinary({ text: value }) ? (
                    visible(value)
                  ) : (
                    <Preview text={value} base64={value_base64} />
                  )}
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
  const json = useMemo(() => parse(text), [text]);
  const views = isBinary({ text, base64 })
    ? ["Hex", ...(text ? ["Text"] : [])]
    : [...(json ? ["JSON"] : []), "Text", "Hex"];
  const [view, setView] = useState(views[0]);
  const { body, isCut } = useMemo(() => {
    if (json && view === "JSON") return { body: <Tree json={json} /> };
    if (text && view === "Text") return { body: visible(text.slice(0, SHOWN_CHARS)), isCut: text.length > SHOWN_CHARS };
    const bytes = bytesOf({ text, base64 }, HEX_BYTES + 1);
    return { body: hexDump(bytes.subarray(0, HEX_BYTES)), isCut: bytes.length > HEX_BYTES };
  }, [text, base64, json, view]);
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
