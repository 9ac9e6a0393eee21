/** Access rules, and the question "may this user do that?", which the broker answers. */

import { useState } from "preact/hooks";
import { get, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { Acl, Decision } from "../api/types";
import { words } from "../format";
import { Badge, Loaded, Notice, Section } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { type Binding, Field, Form, Select, useAnswerTo, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";

const ACTIONS: Acl["action"][] = [
  "read",
  "write",
  "create",
  "delete",
  "alter",
  "describe",
  "describe_configs",
  "alter_configs",
  "cluster_action",
  "idempotent_write",
  "create_tokens",
  "describe_tokens",
  "two_phase_commit",
  "all",
];
const RESOURCES: Acl["resource_type"][] = ["topic", "group", "cluster", "transactional_id", "delegation_token", "user"];
const REQUEST = { principal: "", action: "read", resource_type: "topic", name: "", host: "" };

/** Fills in what the form lets people leave out. Like the command line, it leaves `Group:x` for the broker to refuse. */
function complete<T extends typeof REQUEST>(form: T): T {
  const user = form.principal.trim();
  const principal = /^(user|group|role):/i.test(user) ? user : `User:${user}`;
  const name = form.resource_type === "cluster" ? "kafka-cluster" : form.name.trim();
  return { ...form, principal, name, host: form.host.trim() };
}

/** Reads a star as the command line does: alone it is every name, and at the end it makes a prefix. MQTT, NATS and AMQP have their own wildcards. */
function patternOf(name: string, chosen: string): { name: string; pattern: string } {
  if (name === "*") return { name, pattern: "literal" };
  if (/^(?!mqtt:|nats:|amqp:).+\*$/.test(name)) return { name: name.slice(0, -1), pattern: "prefixed" };
  return { name, pattern: chosen };
}

function resource({ resource_type, name, pattern }: Acl): string {
  const type = words(resource_type);
  if (resource_type === "cluster") return "the cluster";
  if (pattern === "prefixed") return `${type}s that begin with ${name}`;
  return name === "*" ? `all ${type}s` : `${type} ${name}`;
}

const sentence = (acl: Acl) => `${acl.permission} ${acl.principal} ${words(acl.action)} on ${resource(acl)}`;

/** Marks a stored ACL or quota that does not do what it seems to do. */
export function Ineffective({ problem }: { problem?: string | null | undefined }) {
  if (!problem) return null;
  return (
    <div>
      <Badge tone="warning">ineffective</Badge> <small>{problem}</small>
    </div>
  );
}

const COLUMNS: Column<Acl>[] = [
  { name: "Principal", class: "wrap", cell: (it) => it.principal },
  { name: "Effect", cell: (it) => <Badge tone={it.permission === "allow" ? "ok" : "critical"}>{it.permission}</Badge> },
  { name: "Action", cell: (it) => words(it.action) },
  {
    name: "On",
    class: "wrap",
    cell: (it) => (
      <>
        {resource(it)}
        <Ineffective problem={it.problem} />
      </>
    ),
  },
  { name: "From", cell: (it) => (it.host === "*" ? "anywhere" : it.host) },
  {
    name: "Change",
    class: "num",
    cell: (it) => (
      <Action text="Remove" title={`Remove: ${sentence(it)}`} kind="link">
        <ActionForm
          verb="Remove"
          danger
          run={() => send("DELETE", withQuery("acls", it)).then(() => "Removed the ACL.")}
        >
          <p>The change also applies to clients that are connected.</p>
        </ActionForm>
      </Action>
    ),
  },
];

export function Permissions() {
  const acls = useResource<{ items: Acl[] }>("acls", { polls: false });
  const [search, setSearch] = useState("");
  const matches = (acl: Acl) => sentence(acl).toLowerCase().includes(search.trim().toLowerCase());
  return (
    <Loaded of={acls}>
      {({ items }) => (
        <>
          <Question rules={items} />
          <Section
            title="ACLs"
            actions={
              <Action text="Add ACL" kind="primary">
                <AddRule />
              </Action>
            }
          >
            <Field label="Find an ACL" type="search" value={search} onValue={setSearch} />
            <Table
              label="ACLs"
              columns={COLUMNS}
              rows={items.filter(matches)}
              id={JSON.stringify}
              empty={search ? "No ACL matches." : "There are no ACLs."}
            />
          </Section>
        </>
      )}
    </Loaded>
  );
}

function RequestFields({ bind }: { bind(name: keyof typeof REQUEST): Binding }) {
  return (
    <>
      <Field label="User" required {...bind("principal")} />
      <Select label="Action" options={ACTIONS} {...bind("action")} />
      <Select label="Resource" options={RESOURCES} {...bind("resource_type")} />
      {bind("resource_type").value !== "cluster" && <Field label="Name" required {...bind("name")} />}
      <Field label="From address" placeholder="optional" {...bind("host")} />
    </>
  );
}

function Question({ rules }: { rules: Acl[] }) {
  const [form, bind] = useFields({ ...REQUEST, client_id: "" });
  const [decision, setDecision] = useAnswerTo<Decision>([form, rules]);
  return (
    <section class="card padded stack">
      <h2>Check a permission</h2>
      <Form
        verb="Check"
        inline
        onSubmit={() => get<Decision>(withQuery("acls/test", complete(form))).then(setDecision)}
      >
        <RequestFields bind={bind} />
        {form.name.startsWith("mqtt:") && <Field label="Client id" {...bind("client_id")} />}
      </Form>
      {decision && (
        <Notice tone={decision.allowed ? "ok" : "warning"}>
          <strong>{decision.allowed ? "Yes:" : "No:"}</strong> {decision.reason}
        </Notice>
      )}
    </section>
  );
}

function AddRule() {
  const [form, bind] = useFields({ ...REQUEST, permission: "allow", pattern: "literal" });
  const hasName = form.resource_type !== "cluster";
  const run = async () => {
    const rule = complete(form);
    const pattern = patternOf(rule.name, hasName ? rule.pattern : "literal");
    await send("POST", "acls", { ...rule, ...pattern, host: rule.host || "*" });
    return "Added the ACL.";
  };
  return (
    <ActionForm verb="Add" run={run}>
      <div class="fields">
        <RequestFields bind={bind} />
      </div>
      <div class="fields">
        <Select label="Effect" options={["allow", "deny"]} {...bind("permission")} />
        {hasName && (
          <Select
            label="The name is"
            options={[
              ["literal", "exact, or * for all"],
              ["prefixed", "a prefix"],
            ]}
            {...bind("pattern")}
          />
        )}
      </div>
      <small>orders* is a prefix. Deny overrides allow. A consumer needs read on its topic and its group.</small>
    </ActionForm>
  );
}
