/** The form that sends a new record, or an old one again. A field that nobody edits keeps its exact bytes. */

import { useState } from "preact/hooks";
import { path, send } from "../api/client";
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
}

function draft(text?: string | null, base64?: string | null): Draft {
  if (base64) return { encoding: "base64", text: base64 };
  return { encoding: typeof text === "string" ? "text" : "null", text: text ?? "" };
}

function encode(name: string, { encoding, text }: Draft) {
  return encoding === "base64" ? { [`${name}_base64`]: text.trim() } : { [name]: encoding === "null" ? null : text };
}

function DraftFields({
  label,
  rows,
  of,
  onChange,
}: {
  label: string;
  rows?: number;
  of: Draft;
  onChange(draft: Draft): void;
}) {
  const isNull = of.encoding === "null";
  return (
    <>
      <Field
        label={label}
        rows={rows}
        value={isNull ? "" : of.text}
        onValue={(text) => onChange({ text, encoding: isNull ? "text" : of.encoding })}
      />
      <Select
        label={`${label} as`}
        options={ENCODINGS}
        value={of.encoding}
        onValue={(encoding) => onChange({ ...of, encoding })}
      />
    </>
  );
}

export function Produce({ topic, like, onSent }: { topic: string; like?: StoredRecord; onSent(): void }) {
  const [form, bind] = useFields({ topic, partition: "" });
  const [key, setKey] = useState(draft(like?.key, like?.key_base64));
  const [value, setValue] = useState(like ? draft(like.value, like.value_base64) : draft(""));
  const [headers, setHeaders] = useState(
    like?.headers.map((it) => ({ name: it.name, value: draft(it.value, it.value_base64) })) ?? [],
  );
  // With another topic or key, the old partition would separate the record from the others of its key.
  const isSamePlace = form.topic.trim() === topic && key.text === (like?.key_base64 ?? like?.key ?? "");
  const usual = isSamePlace ? like?.partition : undefined;
  const run = async () => {
    const record = {
      ...encode("key", key),
      ...encode("value", value),
      headers: headers.map(({ name, value }) => ({ name, ...encode("value", value) })),
      partition: optionalNumber(form.partition) ?? usual,
    };
    const [sent] = (await send<Produced>("POST", path`topics/${form.topic.trim()}/records`, { records: [record] }))
      .records;
    if (!sent || "error" in sent) throw new Error(sent?.error ?? "The broker stored nothing.");
    onSent();
    return `Sent to ${form.topic}, partition ${sent.partition}, offset ${sent.offset}.`;
  };
  return (
    <ActionForm verb="Send" run={run}>
      <div class="fields">
        <DraftFields label="Key" of={key} onChange={setKey} />
      </div>
      <div class="fields top">
        <DraftFields label="Value" rows={7} of={value} onChange={setValue} />
      </div>
      {headers.map((header, at) => (
        <div key={at} class="fields">
          <Field
            label={`Header ${at + 1}`}
            value={header.name}
            onValue={(name) => setHeaders(headers.with(at, { ...header, name }))}
          />
          <DraftFields
            label={`Value ${at + 1}`}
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
