/** The tab for policies, which give arguments to the queues and exchanges whose names match. */

import { path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { AmqpPolicy, AmqpQueue, BacklogRow } from "../api/types";
import { NONE } from "../format";
import { Empty, Loaded } from "../ui/basics";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { Field, Select, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { hasMessages, Waiting } from "../ui/waiting";
import { ArgumentsField, argumentsOf, argumentsText } from "./amqp-routing";

const SCOPES = ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"];

export function PolicyLink({ of: { definition, policy } }: { of: Pick<AmqpQueue, "definition" | "policy"> }) {
  const vhost = definition.vhost === "/" ? null : definition.vhost;
  return policy ? <a href={withQuery("#/amqp/policies", { vhost })}>{policy}</a> : NONE;
}

export function Policies({ vhost }: { vhost: string }) {
  const route = path`amqp/vhosts/${vhost}/policies`;
  const policies = useResource<{ items: AmqpPolicy[] }>(route);
  const columns: Column<AmqpPolicy>[] = [
    { name: "Policy", class: "wrap", cell: (it) => it.name },
    { name: "Pattern", class: "wrap", cell: (it) => <code>{it.pattern}</code> },
    { name: "Applies to", class: "minor", cell: (it) => it["apply-to"] },
    { name: "Priority", class: "num minor", cell: (it) => it.priority },
    { name: "Definition", class: "wrap minor", cell: (it) => argumentsText(it.definition) },
    {
      name: "Change",
      class: "num",
      cell: (it) => (
        <>
          <Action text="Edit" title={`Edit ${it.name}`} kind="link">
            <PolicyForm vhost={vhost} old={it} />
          </Action>
          {" · "}
          <Action text="Delete" title={`Delete ${it.name}`} kind="link">
            <DeleteForm name={it.name} route={route + path`/${it.name}`}>
              Its queues and exchanges get the next policy that matches, or none.
            </DeleteForm>
          </Action>
        </>
      ),
    },
  ];
  const empty = <Empty command="walser amqp policy set limit '^jobs' max-length=100000">There is no policy.</Empty>;
  return (
    <>
      <div class="row">
        <Action text="Add a policy">
          <PolicyForm vhost={vhost} taken={policies.data?.items.map((it) => it.name)} />
        </Action>
      </div>
      <Loaded of={policies}>
        {({ items }) => <Table label="Policies" columns={columns} rows={items} id={(it) => it.name} empty={empty} />}
      </Loaded>
      <p class="muted">Only the matching policy with the highest priority applies.</p>
    </>
  );
}

function PolicyForm({ vhost, old, taken }: { vhost: string; old?: AmqpPolicy; taken?: string[] }) {
  const [form, bind] = useFields({
    name: old?.name ?? "",
    pattern: old?.pattern ?? "",
    "apply-to": old?.["apply-to"] ?? "all",
    priority: String(old?.priority ?? 0),
    definition: argumentsText(old?.definition, "\n"),
  });
  const mayLose = (row: BacklogRow) => {
    try {
      return hasMessages(row) && new RegExp(form.pattern).test(row.reader.replace(`${vhost}/`, ""));
    } catch {
      // The broker knows patterns that a browser does not.
      return true;
    }
  };
  const run = async () => {
    if (taken?.includes(form.name)) throw new Error(`The policy ${form.name} exists. Edit it, or choose another name.`);
    const policy = { ...form, vhost, priority: Number(form.priority), definition: argumentsOf(form.definition) };
    await send("POST", "amqp/policies", policy);
    return "Saved the policy.";
  };
  return (
    <ActionForm verb="Save" run={run}>
      <div class="fields">
        <Field label="Name" required disabled={Boolean(old)} {...bind("name")} />
        <Select label="Applies to" options={[...new Set([...SCOPES, form["apply-to"]])]} {...bind("apply-to")} />
        <Field label="Priority" type="number" {...bind("priority")} />
      </div>
      <Field label="Pattern" hint="A regular expression. An empty one matches all names." {...bind("pattern")} />
      <ArgumentsField label="Definition" example="max-length=100000" {...bind("definition")} />
      {/max-length|expires|delivery-limit/.test(form.definition) && <Waiting kind="queue" only={mayLose} />}
    </ActionForm>
  );
}
