/** The form that creates a template, or its next version. */

import { useState } from "preact/hooks";
import { path, send } from "../api/client";
import { useResource } from "../api/hooks";
import type { NotifyChannel, NotifyField, NotifyTemplate } from "../api/types";
import { notifyLink } from "../route";
import { Button } from "../ui/basics";
import { ActionForm } from "../ui/dialog";
import { Check, Field, optionalNumber, Select, useFields } from "../ui/form";

const FIELDS_MAX = 20;
const TYPES =
  "thing number letter character_string symbol phrase name amount phone_number car_number time date enum text".split(
    " ",
  );

const rowOf = (field?: NotifyField) => ({
  name: field?.name ?? "",
  label: field?.label ?? "",
  type: (field?.type ?? "") as string,
  length: `${field?.max_length ?? ""}`,
  values: field?.values?.join("\n") ?? "",
});
type Row = ReturnType<typeof rowOf>;

/** Without a type, the broker takes it from the start of the name. */
const typeOf = ({ type, name }: Row) => type || name.replace(/\d+$/, "");

const fieldOf = (row: Row) => ({
  name: row.name.trim(),
  label: row.label || undefined,
  type: row.type || undefined,
  max_length: typeOf(row) === "text" ? optionalNumber(row.length) : undefined,
  values: typeOf(row) === "enum" ? row.values.split("\n").filter(Boolean) : undefined,
});

export function TemplateEditor({ app, template }: { app?: string; template?: NotifyTemplate }) {
  // Polling must not replace what the operator has typed.
  const [old] = useState(template);
  const given = old?.definition;
  const [form, bind] = useFields({
    app: app ?? "",
    name: old?.name ?? "",
    title: given?.title ?? "",
    kind: given?.kind ?? "one_time",
    category: given?.category ?? "",
    text: given?.text ?? "",
    wechat: given?.wechat_id ?? "",
  });
  const [rows, setRows] = useState(given?.fields?.map(rowOf) ?? [rowOf()]);
  const [channels, setChannels] = useState(given?.channels ?? []);
  const run = async () => {
    const [owner, name] = [form.app.trim(), form.name.trim()];
    const route = path`notify/apps/${owner}/templates/${name}?if_version=${old?.version ?? 0}`;
    const { version } = await send<NotifyTemplate>("PUT", route, {
      title: form.title,
      fields: rows.map(fieldOf),
      text: form.text || undefined,
      kind: form.kind,
      category: form.category.trim() || undefined,
      channels,
      wechat_id: form.wechat.trim() || undefined,
    });
    if (!old) location.hash = notifyLink(owner);
    return `Saved version ${version} of ${name}.`;
  };
  return (
    <ActionForm verb="Save" run={run}>
      {!old && (
        <div class="fields">
          {!app && <Field label="Application" required {...bind("app")} />}
          <Field label="Name" required {...bind("name")} />
          <Select label="Kind" options={["one_time", "long_term"]} {...bind("kind")} />
        </div>
      )}
      <Field label="Title" required {...bind("title")} />
      {form.kind === "long_term" && (
        <Field label="Category" required hint="One of notify.long.term.categories" {...bind("category")} />
      )}
      {rows.map((row, at) => (
        <FieldRow
          key={at}
          row={row}
          place={at + 1}
          onChange={(next) => setRows((all) => all.flatMap((it, place) => (place === at ? (next ?? []) : it)))}
        />
      ))}
      <div class="row">
        <Button kind="link" disabled={rows.length >= FIELDS_MAX} onClick={() => setRows([...rows, rowOf()])}>
          Add a field
        </Button>
      </div>
      <Field
        label="Text"
        rows={2}
        hint="{{name}} inserts a field. Without a text, each field gets a line."
        {...bind("text")}
      />
      {app && <Channels app={app} chosen={channels} onChange={setChannels} />}
      <Field label="Id at WeChat" {...bind("wechat")} />
    </ActionForm>
  );
}

function FieldRow({ row, place, onChange }: { row: Row; place: number; onChange(row?: Row): void }) {
  const bind = (name: keyof Row) => ({
    value: row[name],
    onValue: (value: string) => onChange({ ...row, [name]: value }),
  });
  return (
    <div class="fields">
      <Field label={`Field ${place}`} required placeholder={`thing${place}`} {...bind("name")} />
      <Field label={`Label ${place}`} {...bind("label")} />
      <Select label={`Type ${place}`} options={[["", "from the name"], ...TYPES]} {...bind("type")} />
      <Button label={`Remove field ${place}`} onClick={() => onChange()}>
        Remove
      </Button>
      <div class="fields second">
        {typeOf(row) === "text" && (
          <Field label={`Length ${place}`} type="number" min={1} placeholder="200" {...bind("length")} />
        )}
        {typeOf(row) === "enum" && (
          <Field label={`Values ${place}`} rows={3} required hint="One on each line" {...bind("values")} />
        )}
      </div>
    </div>
  );
}

function Channels({ app, chosen, onChange }: { app: string; chosen: string[]; onChange(chosen: string[]): void }) {
  const { data } = useResource<{ items: NotifyChannel[] }>(path`notify/apps/${app}/channels`, { polls: false });
  // A template may name a channel that the broker no longer has.
  const [first] = useState(chosen);
  const names = new Set([...(data?.items.map(({ name }) => name) ?? []), ...first]);
  return (
    <div class="row">
      {[...names].map((name) => (
        <Check
          key={name}
          checked={chosen.includes(name)}
          onCheck={(isOn) => onChange(isOn ? [...chosen, name] : chosen.filter((it) => it !== name))}
        >
          Send to {name}
        </Check>
      ))}
    </div>
  );
}
