/** The templates of an application, with their versions and a preview. */

import { useEffect, useState } from "preact/hooks";
import { ApiError, asError, path, send } from "../api/client";
import { useResource } from "../api/hooks";
import type { NotifyField, NotifyPreview, NotifyTemplate } from "../api/types";
import { NONE, words } from "../format";
import { Badge, Facts, Loaded, Problem } from "../ui/basics";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { Field, Select } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { TemplateEditor } from "./notify-editor";

/** The pause in typing after which the preview follows. */
const TYPING_MS = 150;

const COLUMNS: Column<NotifyTemplate>[] = [
  { name: "Template", class: "wrap", cell: (it) => it.name },
  { name: "Title", class: "wrap minor", cell: (it) => it.definition.title },
  { name: "Kind", class: "minor", cell: (it) => words(it.definition.kind ?? "one_time") },
  { name: "Version", class: "num", cell: (it) => it.version },
  {
    name: "State",
    cell: (it) => (it.definition.banned ? <Badge tone="critical">banned</Badge> : <Badge tone="ok">active</Badge>),
  },
];

export function Templates({ app }: { app: string }) {
  return (
    <Loaded of={useResource<{ items: NotifyTemplate[] }>(path`notify/apps/${app}/templates`)}>
      {({ items }) => (
        <Table
          label="Templates"
          columns={COLUMNS}
          rows={items}
          id={(it) => it.name}
          empty="The application has no templates."
          detail={(it) => <Details app={app} template={it} />}
        />
      )}
    </Loaded>
  );
}

function Details({ app, template }: { app: string; template: NotifyTemplate }) {
  const { name, definition } = template;
  const route = path`notify/apps/${app}/templates/${name}`;
  const verb = definition.banned ? "Unban" : "Ban";
  const ban = async () => {
    await send("PUT", `${route}?if_version=${template.version}`, { ...definition, banned: !definition.banned });
    return `${verb}ned ${name}.`;
  };
  return (
    <div class="stack">
      <div class="grid wide">
        <Versions key={template.version} route={route} newest={template.version} />
        <Preview route={route} template={template} />
      </div>
      <div class="row">
        <Action text="Edit" title={`Edit ${name}`}>
          <TemplateEditor app={app} template={template} />
        </Action>
        <Action text={verb} title={`${verb} ${name}`}>
          <ActionForm verb={verb} danger={!definition.banned} run={ban}>
            <p>
              A banned template takes no consents and no messages. Its waiting messages are dropped when they fall due.
            </p>
          </ActionForm>
        </Action>
        <Action text="Delete" title={`Delete ${name}`}>
          <DeleteForm name={name} route={route}>
            Its consents and its messages are deleted, also those in inboxes.
          </DeleteForm>
        </Action>
      </div>
    </div>
  );
}

function rule({ type, values, max_length }: NotifyField): string {
  const limit = values?.join(", ") || max_length;
  return words(type ?? "") + (limit ? ` (${limit})` : "");
}

const FIELD_COLUMNS: Column<NotifyField>[] = [
  { name: "Field", cell: (it) => it.name },
  { name: "Label", class: "wrap", cell: (it) => it.label || NONE },
  { name: "Type", class: "wrap", cell: rule },
];

function Versions({ route, newest }: { route: string; newest: number }) {
  const [version, setVersion] = useState(`${newest}`);
  const options = Array.from({ length: newest }, (_, at) => `${newest - at}`);
  return (
    <div class="stack">
      <div class="fields">
        <Select label="Version" options={options} value={version} onValue={setVersion} />
      </div>
      <Loaded of={useResource<NotifyTemplate>(`${route}?version=${version}`, { polls: false })}>
        {({ definition: it }) => (
          <>
            <Facts
              of={{
                Title: it.title,
                Channels: ["inbox", ...(it.channels ?? [])].join(", "),
                ...(it.category && { Category: it.category }),
                ...(it.wechat_id && { "Id at WeChat": it.wechat_id }),
              }}
            />
            <Table label="Fields" columns={FIELD_COLUMNS} rows={it.fields ?? []} id={(field) => field.name} />
            {it.text && <p class="lines">{it.text}</p>}
          </>
        )}
      </Loaded>
    </div>
  );
}

const SAMPLES: Record<string, string> = {
  number: "42",
  symbol: "%",
  phrase: "已完成",
  name: "Ada",
  amount: "$12.50",
  phone_number: "555-0100",
  car_number: "AB1234",
  time: "15:00",
  date: "2030-10-01",
};

const sample = ({ type, values, max_length }: NotifyField) =>
  values?.[0] ?? SAMPLES[type ?? ""] ?? "Example".slice(0, max_length ?? undefined);

function Preview({ route, template }: { route: string; template: NotifyTemplate }) {
  const fields = template.definition.fields ?? [];
  const [typed, setTyped] = useState(new Map<string, string>());
  const [{ shown, error }, setAnswer] = useState<{ shown?: NotifyPreview; error?: Error }>({});
  const data = Object.fromEntries(fields.map((it) => [it.name, typed.get(it.name) ?? sample(it)]));
  // biome-ignore lint/correctness/useExhaustiveDependencies: the data follows from the version and what was typed
  useEffect(() => {
    let isCurrent = true;
    const ask = async () => {
      const answer = await send<NotifyPreview>("POST", `${route}/preview`, { data }).then(
        (shown) => ({ shown }),
        (thrown) => ({ error: asError(thrown) }),
      );
      if (isCurrent) setAnswer(answer);
    };
    const timer = setTimeout(ask, TYPING_MS);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [route, template.version, typed]);
  const refused = error instanceof ApiError ? error.field : undefined;
  return (
    <section class="stack" aria-label="Preview">
      <div class="fields">
        {fields.map(({ name }) => (
          <Field
            key={name}
            label={name}
            aria-invalid={name === refused}
            value={data[name] ?? ""}
            onValue={(value) => setTyped((old) => new Map(old).set(name, value))}
          />
        ))}
      </div>
      <Problem error={error} />
      {shown && (
        <div class="card padded stack">
          <small>Preview of version {template.version}</small>
          <strong>{shown.title}</strong>
          <p class="lines">{shown.text}</p>
        </div>
      )}
    </section>
  );
}
