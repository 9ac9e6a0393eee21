/** Shows keys, values and headers. Their content only ever becomes text nodes. */

import { useMemo, useState } from "preact/hooks";
import { otherProperties, propertiesOf, type ShownHeader, shownHeaders } from "../amqp/properties";
import type { StoredRecord } from "../api/types";
import { schemaLink } from "../route";
import { Badge, Button, Copy, Notice } from "../ui/basics";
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

interface SideProps {
  record: StoredRecord;
  side: "key" | "value";
}

/** The bytes of a key or a value, and what its schema makes of them. */
const sideOf = ({ record, side }: SideProps) => ({
  text: record[side],
  base64: record[`${side}_base64`],
  decoded: record[`${side}_json`],
  id: record[`${side}_schema_id`],
  error: record[`${side}_schema_error`],
});

function SchemaLink({ id }: { id?: number | null }) {
  return typeof id === "number" ? <a href={schemaLink(id)}>schema {id}</a> : null;
}

/** A key or a value in one line, decoded if it has a schema. */
export function SidePreview({ mark, ...props }: SideProps & { mark?: string }) {
  const { text, base64, decoded, id, error } = sideOf(props);
  return (
    <>
      {typeof id === "number" && (
        <small>
          <SchemaLink id={id} />{" "}
        </small>
      )}
      {error && <Badge tone="warning">does not fit</Badge>}
      <Preview {...(decoded ? { text: decoded } : { text, base64 })} mark={mark} isKey={props.side === "key"} />
    </>
  );
}

export function Contents({ record }: { record: StoredRecord }) {
  const properties = propertiesOf(record.headers);
  return (
    <div class="contents">
      <Pane title="Value" record={record} side="value" />
      <div class="stack">
        <Pane title="Key" record={record} side="key" />
        <Headers title="Headers" of={shownHeaders(record.headers, properties)} />
        {properties && <Headers title="AMQP properties" of={otherProperties(properties)} />}
      </div>
    </div>
  );
}

function Headers({ title, of }: { title: string; of: ShownHeader[] }) {
  if (of.length === 0) return null;
  return (
    <div>
      <strong>{title}</strong>
      <pre>
        {of.map(({ name, text, base64 }, at) => (
          <div key={at}>
            <span class="muted">{visible(name)}:</span>{" "}
            {text && !isBinary({ text }) ? visible(text) : <Preview text={text} base64={base64} />}
          </div>
        ))}
      </pre>
    </div>
  );
}

function Pane({ title, ...props }: SideProps & { title: string }) {
  const { text, base64, decoded, id, error } = sideOf(props);
  const json = useMemo(() => parse(decoded ?? text), [decoded, text]);
  const views = [
    ...(json || decoded ? ["JSON"] : []),
    ...(isBinary({ text, base64 }) ? ["Hex", ...(text ? ["Text"] : [])] : ["Text", "Hex"]),
  ];
  const [view, setView] = useState(views[0]);
  const { body, isCut } = useMemo(() => {
    if (json && view === "JSON") return { body: <Tree json={json} /> };
    const plain = view === "JSON" ? decoded : view === "Text" && text;
    if (plain) return { body: visible(plain.slice(0, SHOWN_CHARS)), isCut: plain.length > SHOWN_CHARS };
    const bytes = bytesOf({ text, base64 }, HEX_BYTES + 1);
    return { body: hexDump(bytes.subarray(0, HEX_BYTES)), isCut: bytes.length > HEX_BYTES };
  }, [text, base64, decoded, json, view]);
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
        <span class="grow">
          <strong>{title}</strong> <SchemaLink id={id} />
        </span>
        {views.map((name) => (
          <Button key={name} kind="link" aria-pressed={name === view} onClick={() => setView(name)}>
            {name}
          </Button>
        ))}
        {decoded && view === "JSON" ? (
          <Copy text={decoded}>Copy</Copy>
        ) : (
          <Copy text={all}>{text ? "Copy" : "Copy as Base64"}</Copy>
        )}
      </div>
      {error && (
        <Notice tone="warning">
          The schema cannot read this {props.side}: {visible(error)}
        </Notice>
      )}
      <pre>{body}</pre>
      {isCut && <small>This is only the start. Copy it to get all of it.</small>}
    </section>
  );
}
