/** The form that sends a new record, or an old one again. A field that nobody edits keeps its exact bytes. */

import { useState } from "preact/hooks";
import { hasParts, isString, typeName } from "../amqp/fields";
import { propertiesOf, type ShownHeader, shownHeaders } from "../amqp/properties";
import { resentHeaders } from "../amqp/resend";
import { wireOfText } from "../amqp/wire";
import { get, path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { Produced, StoredRecord } from "../api/types";
import { Button } from "../ui/basics";
import { ActionForm } from "../ui/dialog";
import { Field, optionalNumber, Select, useFields } from "../ui/form";

const ENCODINGS = [
  ["text", "Text"],
  ["base64", "Base64"],
  ["null", "Null"],
] as const;

interface Draft {
  encoding: string;
  text: string;
  /** For the encoding `schema`. An empty field leaves the choice to the broker. */
  choice?: { subject?: string; version?: string; message?: string };
}

interface HeaderDraft {
  name: string;
  value: Draft;
  old?: ShownHeader;
}

function draft(text?: string | null, base64?: string | null): Draft {
  if (base64) return { encoding: "base64", text: base64 };
  // A text area would turn CR into LF, and other control characters mean binary data.
  if (text && /[^\P{Cc}\t\n]/u.test(text)) return { encoding: "base64", text: btoa(wireOfText(text)) };
  return { encoding: typeof text === "string" ? "text" : "null", text: text ?? "" };
}

function encode(name: string, { encoding, text }: Draft) {
  return encoding === "base64" ? { [`${name}_base64`]: text.trim() } : { [name]: encoding === "null" ? null : text };
}

function editedHeader({ name, value: { encoding, text }, old }: HeaderDraft) {
  if (encoding !== "base64") return { name, old, text: encoding === "null" ? null : text };
  if (!/^[A-Za-z\d+/]*=*$/.test(text.trim())) throw new Error(`The value of ${name} is not Base64.`);
  return { name, old, text: "", base64: text.trim() };
}

/** Names the type of an AMQP header that is no string. */
const typeHint = ({ old }: HeaderDraft) => (old?.field && !isString(old.field) ? ` (${typeName(old.field)})` : "");

function schemaChoice({ encoding, choice: { subject, version = "", message } = {} }: Draft) {
  if (encoding !== "schema") return undefined;
  return {
    subject: subject?.trim() || undefined,
    version: optionalNumber(version),
    message: message?.trim() || undefined,
  };
}

/** Between the bytes of an old record and its JSON, a change of the encoding also changes a text that nobody has edited. */
function converted(old: Draft, next: Draft, bytes: Draft, json?: string): Draft {
  if (json === undefined || old.encoding === next.encoding) return next;
  if (next.encoding === "schema" && old.text === bytes.text) return { ...next, text: json };
  return next.encoding === bytes.encoding && old.text === json ? bytes : next;
}

function SchemaFields({
  label,
  usual,
  of,
  onChange,
}: {
  label: string;
  usual: string;
  of: Draft;
  onChange(draft: Draft): void;
}) {
  if (of.encoding !== "schema") return null;
  const bind = (name: "subject" | "version" | "message") => ({
    value: of.choice?.[name] ?? "",
    onValue: (text: string) => onChange({ ...of, choice: { ...of.choice, [name]: text } }),
  });
  return (
    <div class="fields">
      <Field label={`${label} subject`} placeholder={usual} {...bind("subject")} />
      <Field label={`${label} version`} type="number" min={1} placeholder="latest" {...bind("version")} />
      <Field label={`${label} message (Protobuf)`} placeholder="the first" {...bind("message")} />
    </div>
  );
}

function DraftFields({
  label,
  note = "",
  rows,
  hasSchema,
  of,
  onChange,
}: {
  label: string;
  note?: string;
  rows?: number;
  hasSchema?: boolean;
  of: Draft;
  onChange(draft: Draft): void;
}) {
  const isNull = of.encoding === "null";
  // A field of one line would drop the line breaks.
  const [isMultiline] = useState(of.text.includes("\n"));
  return (
    <>
      <Field
        label={label + note}
        rows={rows ?? (isMultiline ? 2 : undefined)}
        value={isNull ? "" : of.text}
        onValue={(text) => onChange({ ...of, text, encoding: isNull ? "text" : of.encoding })}
      />
      <Select
        label={`${label} as`}
        options={hasSchema || of.encoding === "schema" ? [...ENCODINGS, ["schema", "JSON by schema"]] : ENCODINGS}
        value={of.encoding}
        onValue={(encoding) => onChange({ ...of, encoding })}
      />
    </>
  );
}

export function Produce({ topic, like, onSent }: { topic: string; like?: StoredRecord; onSent(): void }) {
  const [form, bind] = useFields({ topic, partition: "" });
  const oldKey = draft(like?.key, like?.key_base64);
  const oldValue = like ? draft(like.value, like.value_base64) : draft("");
  const [key, setKey] = useState(oldKey);
  const [value, setValue] = useState(oldValue);
  const prefix = `${form.topic.trim()}-`;
  const subjects = useResource<string[]>(withQuery("registry/subjects", { subjectPrefix: prefix }), { polls: false });
  const hasSchema = (side: "key" | "value") =>
    Boolean(like?.[`${side}_json`] || subjects.data?.includes(prefix + side));
  const stored = like?.headers ?? [];
  const [properties] = useState(() => propertiesOf(stored));
  const [shown] = useState(() => shownHeaders(stored, properties));
  const [headers, setHeaders] = useState<HeaderDraft[]>(
    shown.map((old) => ({ name: old.name, value: draft(old.text, old.base64), old })),
  );
  // With another topic or key, the old partition would separate the record from the others of its key.
  const isSamePlace = form.topic.trim() === topic && key.text === oldKey.text;
  const usual = isSamePlace ? like?.partition : undefined;
  const run = async () => {
    // The route would create a mistyped topic.
    if (form.topic.trim() !== topic) await get(path`topics/${form.topic.trim()}`);
    const record = {
      ...encode("key", key),
      ...encode("value", value),
      headers: properties
        ? resentHeaders(stored, properties, shown.length, headers.map(editedHeader))
        : headers.map(({ name, value }) => ({ name, ...encode("value", value) })),
      partition: optionalNumber(form.partition) ?? usual,
    };
    const body = { records: [record], key_schema: schemaChoice(key), value_schema: schemaChoice(value) };
    const [sent] = (await send<Produced>("POST", path`topics/${form.topic.trim()}/records`, body)).records;
    if (!sent || "error" in sent) throw new Error(sent?.error ?? "The broker stored nothing.");
    onSent();
    return `Sent to ${form.topic}, partition ${sent.partition}, offset ${sent.offset}.`;
  };
  return (
    <ActionForm verb="Send" run={run}>
      <div class="fields">
        <DraftFields
          label="Key"
          hasSchema={hasSchema("key")}
          of={key}
          onChange={(next) => setKey(converted(key, next, oldKey, like?.key_json))}
        />
      </div>
      <SchemaFields label="Key" usual={`${prefix}key`} of={key} onChange={setKey} />
      <div class="fields top">
        <DraftFields
          label="Value"
          rows={7}
          hasSchema={hasSchema("value")}
          of={value}
          onChange={(next) => setValue(converted(value, next, oldValue, like?.value_json))}
        />
      </div>
      <SchemaFields label="Value" usual={`${prefix}value`} of={value} onChange={setValue} />
      {headers.map((header, at) => (
        <div key={at} class="fields">
          <Field
            label={`Header ${at + 1}`}
            value={header.name}
            onValue={(name) => setHeaders(headers.with(at, { ...header, name }))}
          />
          <DraftFields
            label={`Value ${at + 1}`}
            note={typeHint(header)}
            rows={header.old?.field && hasParts(header.old.field) ? 4 : undefined}
            of={header.value}
            onChange={(value) => setHeaders(headers.with(at, { ...header, value }))}
          />
          <Button label={`Remove header ${at + 1}`} onClick={() => setHeaders(headers.toSpliced(at, 1))}>
            Remove
          </Button>
        </div>
      ))}
      <div class="row">
        <Button kind="link" onClick={() => setHeaders([...headers, { name: "", value: draft("") }])}>
          Add header
        </Button>
      </div>
      <div class="fields">
        <Field label="Topic" required {...bind("topic")} />
        <Field label="Partition" type="number" min={0} placeholder={String(usual ?? "by key")} {...bind("partition")} />
      </div>
    </ActionForm>
  );
}
