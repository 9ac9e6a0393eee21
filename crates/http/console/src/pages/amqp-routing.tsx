/** The tabs for exchanges and bindings, and arguments as people type them. */

import { path, send } from "../api/client";
import { useResource } from "../api/hooks";
import type { AmqpBinding, AmqpExchange } from "../api/types";
import { Loaded } from "../ui/basics";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { Field, Select, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";

type Arguments = Record<string, unknown>;

export const argumentsText = (all: Arguments = {}, separator = ", ") =>
  Object.entries(all)
    .map(([name, value]) => `${name}=${JSON.stringify(value)}`)
    .join(separator);

/** Reads lines of NAME=VALUE. A value that is no JSON is a text. */
export function argumentsOf(text: string): Arguments {
  const entry = (line: string): [string, unknown] => {
    const [, name, value] = line.match(/^\s*([^=]+?)\s*=\s*(.*?)\s*$/) ?? [];
    if (name === undefined || value === undefined) throw new Error(`Write NAME=VALUE instead of "${line}".`);
    try {
      return [name, JSON.parse(value)];
    } catch {
      return [name, value];
    }
  };
  const lines = text.split("\n").filter((line) => line.trim());
  return Object.fromEntries(lines.map(entry));
}

export function ArgumentsField({
  example,
  ...rest
}: {
  label?: string;
  example: string;
  value: string;
  onValue(text: string): void;
}) {
  return <Field label="Arguments" rows={3} placeholder={example} hint="One NAME=VALUE on each line." {...rest} />;
}

export function Exchanges({ vhost }: { vhost: string }) {
  const route = path`amqp/vhosts/${vhost}/exchanges`;
  const columns: Column<AmqpExchange>[] = [
    { name: "Exchange", class: "wrap", cell: (it) => it.name || <span class="muted">default</span> },
    { name: "Type", cell: (it) => it.type },
    { name: "Arguments", class: "minor wrap", cell: (it) => argumentsText(it.arguments) },
    {
      name: "Change",
      class: "num",
      cell: ({ name }) =>
        name !== "" &&
        !name.startsWith("amq.") && (
          <Action text="Delete" title={`Delete ${name}`} kind="link">
            <DeleteForm name={name} route={route + path`/${name}`}>
              Its bindings are deleted too, and its publishers get an error.
            </DeleteForm>
          </Action>
        ),
    },
  ];
  return (
    <>
      <div class="row">
        <Action text="Declare an exchange">
          <Declare vhost={vhost} />
        </Action>
      </div>
      <Loaded of={useResource<{ items: AmqpExchange[] }>(route)}>
        {({ items }) => <Table label="Exchanges" columns={columns} rows={items} id={(it) => it.name} />}
      </Loaded>
    </>
  );
}

function Declare({ vhost }: { vhost: string }) {
  const [form, bind] = useFields({ name: "", type: "direct", arguments: "" });
  const run = async () => {
    await send("POST", "amqp/exchanges", { ...form, vhost, arguments: argumentsOf(form.arguments) });
    return "Declared the exchange.";
  };
  return (
    <ActionForm verb="Declare" run={run}>
      <div class="fields">
        <Field label="Name" required {...bind("name")} />
        <Select
          label="Type"
          options={["direct", "fanout", "topic", "headers", "x-delayed-message", "x-consistent-hash"]}
          {...bind("type")}
        />
      </div>
      <ArgumentsField example="alternate-exchange=rest" {...bind("arguments")} />
    </ActionForm>
  );
}

const BINDING_COLUMNS: Column<AmqpBinding>[] = [
  { name: "From", class: "wrap", cell: (it) => it.source },
  { name: "Key", class: "wrap", cell: (it) => it.routing_key },
  { name: "To", class: "wrap", cell: (it) => `${it.destination_type} ${it.destination}` },
  { name: "Arguments", class: "minor wrap", cell: (it) => argumentsText(it.arguments) },
  {
    name: "Change",
    class: "num",
    cell: (it) => (
      <Action text="Unbind" title={`Unbind ${it.destination}`} kind="link">
        <ActionForm verb="Unbind" danger run={() => send("POST", "amqp/unbind", it).then(() => "Removed the binding.")}>
          <p>New messages no longer use this binding.</p>
        </ActionForm>
      </Action>
    ),
  },
];

/** The bindings of a virtual host, or those that lead to one queue. */
export function Bindings({ vhost, queue }: { vhost: string; queue?: string }) {
  const isShown = (it: AmqpBinding) => !queue || (it.destination_type === "queue" && it.destination === queue);
  return (
    <>
      <div class="row">
        <Action text="Add a binding">
          <Bind vhost={vhost} queue={queue} />
        </Action>
      </div>
      <Loaded of={useResource<{ items: AmqpBinding[] }>(path`amqp/vhosts/${vhost}/bindings`)}>
        {({ items }) => (
          <Table
            label="Bindings"
            columns={BINDING_COLUMNS}
            rows={items.filter(isShown)}
            id={JSON.stringify}
            empty={queue ? "Only the default exchange routes here." : "Nothing is bound."}
          />
        )}
      </Loaded>
    </>
  );
}

function Bind({ vhost, queue = "" }: { vhost: string; queue?: string }) {
  const empty = { source: "", routing_key: "", destination: queue, destination_type: "queue", arguments: "" };
  const [form, bind] = useFields(empty);
  const run = async () => {
    await send("POST", "amqp/bindings", { ...form, vhost, arguments: argumentsOf(form.arguments) });
    return "Added the binding.";
  };
  return (
    <ActionForm verb="Bind" run={run}>
      <div class="fields">
        <Field label="From exchange" required {...bind("source")} />
        <Field label="Key" placeholder="orders.#" {...bind("routing_key")} />
        <Select label="To" options={["queue", "exchange"]} {...bind("destination_type")} />
        <Field label="Name" required {...bind("destination")} />
      </div>
      <ArgumentsField example="x-match=any" {...bind("arguments")} />
    </ActionForm>
  );
}
