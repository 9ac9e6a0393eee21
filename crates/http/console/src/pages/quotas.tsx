/** Limits on what a user, a client or an address may use. */

import { send } from "../api/client";
import { useResource } from "../api/hooks";
import type { Quota } from "../api/types";
import { number } from "../format";
import { Loaded, Section } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Field, Select, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { Ineffective } from "./permissions";

const KINDS: Record<Quota["kind"], string> = {
  producer_byte_rate: "Bytes written per second",
  consumer_byte_rate: "Bytes read per second",
  request_percentage: "Percent of a thread's time",
  controller_mutation_rate: "Partitions created or deleted per second",
  connection_creation_rate: "New connections per second",
};

function who({ user, client_id: client, ip: address, problem }: Quota): string {
  const parts = Object.entries({ user, client, address }).filter(([, name]) => typeof name === "string");
  return parts
    .map(([kind, name]) => (name === "<default>" && !problem ? `each ${kind}` : `${kind} ${name}`))
    .join(", ");
}

const COLUMNS: Column<Quota>[] = [
  {
    name: "Who",
    class: "wrap",
    cell: (it) => (
      <>
        {who(it)}
        <Ineffective problem={it.problem} />
      </>
    ),
  },
  { name: "What", class: "wrap", cell: (it) => KINDS[it.kind] },
  { name: "Limit", class: "num", cell: (it) => number(it.value ?? null) },
  {
    name: "Change",
    class: "num",
    cell: (it) => (
      <Action text="Remove" title={`Remove quota of ${who(it)}`} kind="link">
        <ActionForm
          verb="Remove"
          danger
          run={() => send("PUT", "quotas", { ...it, value: null }).then(() => "Removed the quota.")}
        >
          <p>
            {KINDS[it.kind]}: {number(it.value ?? null)}
          </p>
        </ActionForm>
      </Action>
    ),
  },
];

export function Quotas() {
  const quotas = useResource<{ items: Quota[] }>("quotas", { polls: false });
  return (
    <Loaded of={quotas}>
      {({ items }) => (
        <Section
          title="Limits on each node"
          actions={
            <Action text="Set quota" kind="primary">
              <SetQuota />
            </Action>
          }
        >
          <Table label="Quotas" columns={COLUMNS} rows={items} id={JSON.stringify} empty="There are no quotas." />
        </Section>
      )}
    </Loaded>
  );
}

function SetQuota() {
  const [form, bind] = useFields({ kind: "producer_byte_rate", user: "", client: "", ip: "", value: "" });
  const byAddress = form.kind === "connection_creation_rate";
  const run = async () => {
    const entity = byAddress ? { ip: form.ip } : { user: form.user || undefined, client_id: form.client || undefined };
    await send("PUT", "quotas", { ...entity, kind: form.kind, value: Number(form.value) });
    return "Saved the quota.";
  };
  return (
    <ActionForm verb="Save" run={run}>
      <div class="fields">
        <Select label="What" options={Object.entries(KINDS)} {...bind("kind")} />
        <Field label="Limit" type="number" step="any" min={0} required {...bind("value")} />
      </div>
      {byAddress ? (
        <Field label="Address" required {...bind("ip")} />
      ) : (
        <div class="fields">
          <Field label="User" required={!form.client} {...bind("user")} />
          <Field label="Client id" {...bind("client")} />
        </div>
      )}
      <small>* limits everyone without a quota of their own.</small>
    </ActionForm>
  );
}
