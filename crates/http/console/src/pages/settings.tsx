/** The settings of a topic, a group or a node. The broker previews every change before it applies. */

import { useState } from "preact/hooks";
import { send } from "../api/client";
import { useResource } from "../api/hooks";
import type { Setting, SettingChanges } from "../api/types";
import { meaning, NONE } from "../format";
import { Badge, Facts, Loaded, Notice } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Check, Field, useAnswerTo } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { type Consumers, Waiting } from "../ui/waiting";

const SOURCES: Record<Setting["source"], string> = {
  topic: "this topic",
  group: "this group",
  node: "this node",
  cluster: "all nodes",
  start: "file or flag",
  default: "default",
};

const isDefault = (setting: Setting) => setting.source === "default";

function Value({ name, value }: { name: string; value: string | null }) {
  return (
    <>
      <code>{value ?? NONE}</code> <small>{meaning(name, value)}</small>
    </>
  );
}

/** `of` is the route of the owner, and `source` marks the values that are its own. */
export function Settings({ of, source }: { of: string; source: Setting["source"] }) {
  const route = `${of}/settings`;
  const settings = useResource<{ items: Setting[] }>(route, { polls: false });
  const [search, setSearch] = useState("");
  const columns: Column<Setting>[] = [
    { name: "Setting", class: "wrap", cell: (it) => <span title={it.doc}>{it.name}</span> },
    {
      name: "Value",
      class: "wrap",
      cell: (it) => (it.secret ? <Badge>secret</Badge> : <Value name={it.name} value={it.value} />),
    },
    { name: "Source", cell: (it) => <Badge tone={isDefault(it) ? "info" : "ok"}>{SOURCES[it.source]}</Badge> },
    { name: "Default", class: "wrap minor muted", cell: (it) => <code>{it.default ?? NONE}</code> },
    {
      name: "Change",
      class: "num",
      cell: (it) =>
        it.read_only ? (
          <small>needs a restart</small>
        ) : (
          <Action text="Edit" title={`Edit ${it.name}`} kind="link">
            <Edit route={route} setting={it} isOwn={it.source === source} />
          </Action>
        ),
    },
  ];
  const shown = (all: Setting[]) =>
    all
      .filter(({ name }) => name.includes(search.trim().toLowerCase()))
      .sort((a, b) => Number(isDefault(a)) - Number(isDefault(b)));
  return (
    <>
      <Field label="Find a setting" type="search" value={search} onValue={setSearch} />
      <Loaded of={settings}>
        {({ items }) => (
          <Table
            label="Settings"
            columns={columns}
            rows={shown(items)}
            id={(it) => it.name}
            empty="No setting has that name."
          />
        )}
      </Loaded>
    </>
  );
}

/** The consumers that a setting at this route applies to. */
function consumersOf(route: string, setting: string): Consumers {
  const [owner, name = ""] = route.split("/");
  if (owner === "topics") return { topic: decodeURIComponent(name) };
  return { kind: setting.startsWith("mqtt.") ? "mqtt" : "" };
}

function Edit({ route, setting, isOwn }: { route: string; setting: Setting; isOwn: boolean }) {
  const { name } = setting;
  const [value, setValue] = useState(setting.value ?? "");
  const [removes, setRemoves] = useState(false);
  const changes = { [name]: removes ? null : value };
  const [preview, setPreview] = useAnswerTo<SettingChanges>(changes);
  const run = async () => {
    setPreview(await send("PATCH", route, { changes, dry_run: !preview }));
    return preview && `Changed ${name}.`;
  };
  return (
    <ActionForm verb={preview ? "Apply" : "Preview"} run={run}>
      <p class="muted">{setting.doc}</p>
      <Field
        label="Value"
        type={setting.secret ? "password" : "text"}
        hint={meaning(name, value)}
        disabled={removes}
        value={value}
        onValue={setValue}
      />
      {isOwn && (
        <Check checked={removes} onCheck={setRemoves}>
          Go back to the default
        </Check>
      )}
      {preview?.changes.map((change) => (
        <div key={change.name} class="card padded stack">
          <Facts
            of={{
              Before: <Value name={name} value={change.before} />,
              After: <Value name={name} value={change.after} />,
            }}
          />
          {change.warning && <Notice tone="warning">{change.warning}</Notice>}
          {change.warning && /retention|cleanup|^mqtt/.test(name) && <Waiting {...consumersOf(route, name)} />}
        </div>
      ))}
    </ActionForm>
  );
}
