/** The page for AMQP and STOMP: its virtual hosts, and its tab for queues. */

import { path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { AmqpHosts, AmqpQueue, AmqpQueues } from "../api/types";
import { NONE, number } from "../format";
import { setParams, topicLink, useRoute } from "../route";
import { Badge, Button, Empty, Facts, Heading, Loaded, Tabs } from "../ui/basics";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { Field, Select, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { ArgumentsField, argumentsOf, argumentsText, Bindings, Exchanges } from "./amqp-routing";

type Consumer = NonNullable<AmqpQueue["depth"]>["consumers"][number];

export function Amqp({ tab }: { tab?: string }) {
  const { vhost = "/" } = useRoute().params;
  const hosts = useResource<AmqpHosts>("amqp/vhosts");
  return (
    <>
      <Heading title="AMQP and STOMP" />
      <Loaded of={hosts}>
        {({ items }) =>
          items.length > 1 && (
            <Select
              label="Virtual host"
              options={items.map(({ name }) => [name, name] as const)}
              value={vhost}
              onValue={(name) => setParams({ vhost: name, cursor: null })}
            />
          )
        }
      </Loaded>
      <Tabs
        base="#/amqp"
        query={vhost === "/" ? "" : withQuery("", { vhost })}
        current={tab}
        of={{
          Queues: <Queues vhost={vhost} />,
          Exchanges: <Exchanges vhost={vhost} />,
          Bindings: <Bindings vhost={vhost} />,
        }}
      />
    </>
  );
}

const COLUMNS: Column<AmqpQueue>[] = [
  { name: "Queue", class: "wrap", cell: (it) => it.definition.name },
  {
    name: "Ready",
    class: "num",
    cell: ({ depth }) => (depth ? number(depth.ready) : <Badge>no leader</Badge>),
  },
  { name: "Unacknowledged", class: "num minor", cell: ({ depth }) => depth && number(depth.unacknowledged) },
  { name: "Consumers", class: "num", cell: ({ depth }) => depth && number(depth.consumers.length) },
];

function Queues({ vhost }: { vhost: string }) {
  const { prefix = "", cursor } = useRoute().params;
  const queues = useResource<AmqpQueues>(withQuery(path`amqp/vhosts/${vhost}/queues`, { prefix, cursor, limit: 50 }));
  const empty = <Empty command="walser amqp queue declare jobs">There is no such queue.</Empty>;
  return (
    <>
      <div class="row">
        <Field
          label="Name begins with"
          type="search"
          value={prefix}
          onValue={(text) => setParams({ prefix: text, cursor: null })}
        />
        <Action text="Declare a queue">
          <Declare vhost={vhost} />
        </Action>
      </div>
      <Loaded of={queues}>
        {(page) => (
          <>
            <Table
              label="Queues"
              columns={COLUMNS}
              rows={page.items}
              id={(it) => it.definition.name}
              empty={empty}
              detail={(it) => <Queue vhost={vhost} queue={it} />}
            />
            <div class="row">
              {cursor && <Button onClick={() => setParams({ cursor: null })}>First page</Button>}
              {page.cursor !== null && <Button onClick={() => setParams({ cursor: page.cursor })}>Next page</Button>}
            </div>
          </>
        )}
      </Loaded>
    </>
  );
}

function Declare({ vhost }: { vhost: string }) {
  const [form, bind] = useFields({ name: "", arguments: "" });
  const run = async () => {
    await send("POST", "amqp/queues", { vhost, name: form.name, arguments: argumentsOf(form.arguments) });
    return "Declared the queue.";
  };
  return (
    <ActionForm verb="Declare" run={run}>
      <Field label="Name" required hint="With the name of a topic, the queue reads that topic." {...bind("name")} />
      <ArgumentsField example="x-message-ttl=60000" {...bind("arguments")} />
    </ActionForm>
  );
}

const CONSUMER_COLUMNS: Column<Consumer>[] = [
  { name: "Tag", class: "wrap", cell: (it) => it.tag },
  { name: "User", class: "wrap", cell: (it) => it.user },
  { name: "Address", class: "minor", cell: (it) => it.address },
  { name: "Node", class: "num", cell: (it) => it.node },
];

function Queue({ vhost, queue }: { vhost: string; queue: AmqpQueue }) {
  const { name, auto_delete } = queue.definition;
  const route = path`amqp/vhosts/${vhost}/queues/${name}`;
  const consumers = queue.depth?.consumers ?? [];
  return (
    <div class="stack">
      <Facts
        of={{
          Topic: <a href={topicLink(queue.topic)}>{queue.topic}</a>,
          Ends: queue.is_exclusive ? "with its connection" : auto_delete ? "with its last consumer" : "when deleted",
          Arguments: argumentsText(queue.definition.arguments) || NONE,
        }}
      />
      <Table
        label="Consumers"
        columns={CONSUMER_COLUMNS}
        rows={consumers}
        id={(it) => String(consumers.indexOf(it))}
        empty="It has no consumers."
      />
      <div class="row">
        <Action text="Purge" title={`Purge ${name}`}>
          <ActionForm
            verb="Purge"
            danger
            run={() => send("DELETE", `${route}/messages`).then(() => "Purged the queue.")}
          >
            <p>The messages that wait for a consumer are dropped.</p>
          </ActionForm>
        </Action>
        <Action text="Delete" title={`Delete ${name}`}>
          <DeleteForm name={name} route={route}>
            {queue.owns_topic ? "Its messages and its topic are deleted too." : "Its topic stays, with all records."}
          </DeleteForm>
        </Action>
      </div>
    </div>
  );
}
