/** The page for AMQP and STOMP: its virtual hosts, and its tab for queues. */

import { get, path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { AmqpHosts, AmqpQueue, AmqpQueueActivity, AmqpQueues } from "../api/types";
import { number } from "../format";
import { queueLink, setParams, useRoute } from "../route";
import { Badge, Button, Empty, Heading, Loaded, Tabs } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Field, Select, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { Policies, PolicyLink } from "./amqp-policies";
import { ArgumentsField, argumentsOf, Bindings, Exchanges } from "./amqp-routing";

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
          Queues: <Queues key={vhost} vhost={vhost} />,
          Exchanges: <Exchanges vhost={vhost} />,
          Bindings: <Bindings vhost={vhost} />,
          Policies: <Policies key={vhost} vhost={vhost} />,
        }}
      />
    </>
  );
}

/** The rates take one request per queue. A browser has six connections, and the rest of the page needs some. */
const REQUESTS_AT_ONCE = 3;

type Rates = Map<string, AmqpQueueActivity>;
type Row = AmqpQueue & { activity?: AmqpQueueActivity };

const activityRoute = ({ definition: { vhost = "/", name } }: AmqpQueue) =>
  path`amqp/vhosts/${vhost}/queues/${name}/activity`;

/** Loads routes that spaces separate. A queue that does not answer, or was just deleted, has no rates. */
async function readRates(routes: string, signal?: AbortSignal): Promise<Rates> {
  const rates: Rates = new Map();
  const waiting = routes.split(" ").values();
  const work = async () => {
    for (const route of waiting) {
      const activity = await get<AmqpQueueActivity>(route, signal).catch(() => undefined);
      if (activity) rates.set(route, activity);
    }
  };
  await Promise.all(Array.from({ length: REQUESTS_AT_ONCE }, work));
  return rates;
}

const rateColumn = (name: string, field: Exclude<keyof AmqpQueueActivity, "consumers">): Column<Row> => ({
  name,
  class: "num minor",
  cell: ({ activity }) => number(activity?.[field] ?? null),
});

const COLUMNS: Column<Row>[] = [
  {
    name: "Queue",
    class: "wrap",
    cell: ({ definition: { vhost = "/", name, arguments: { "x-queue-type": type = "classic" } = {} } }) => (
      <>
        <a href={queueLink(vhost, name)}>{name}</a>
        {type !== "classic" && (
          <>
            {" "}
            <Badge>{String(type)}</Badge>
          </>
        )}
      </>
    ),
  },
  {
    name: "Ready",
    class: "num",
    cell: ({ depth }) => (depth ? number(depth.ready) : <Badge>no leader</Badge>),
  },
  { name: "Unacknowledged", class: "num minor", cell: ({ depth }) => depth && number(depth.unacknowledged) },
  { name: "Consumers", class: "num", cell: ({ depth }) => depth && number(depth.consumers.length) },
  rateColumn("Published/s", "published_per_second"),
  rateColumn("Delivered/s", "delivered_per_second"),
  rateColumn("Acked or rejected/s", "settled_per_second"),
  { name: "Policy", class: "short minor", cell: (it) => <PolicyLink of={it} /> },
];

function Queues({ vhost }: { vhost: string }) {
  const { prefix = "", cursor } = useRoute().params;
  const queues = useResource<AmqpQueues>(withQuery(path`amqp/vhosts/${vhost}/queues`, { prefix, cursor, limit: 50 }));
  const answering = queues.data?.items.filter((it) => it.depth) ?? [];
  const rates = useResource(answering.map(activityRoute).join(" ") || null, { read: readRates }).data;
  const withRates = (queue: AmqpQueue): Row => ({ ...queue, activity: rates?.get(activityRoute(queue)) });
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
              rows={page.items.map(withRates)}
              id={(it) => it.definition.name}
              empty={empty}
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
      <Field label="Name" required hint="A queue named after a topic reads that topic." {...bind("name")} />
      <ArgumentsField example="x-message-ttl=60000" {...bind("arguments")} />
    </ActionForm>
  );
}
