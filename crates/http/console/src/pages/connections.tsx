/** The open connections of all protocols, the busiest first. */

import { readable } from "../amqp/names";
import { get, path, type Query, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { Connection, Page } from "../api/types";
import { age, bytes, NONE, number, time } from "../format";
import { setParams, useRoute } from "../route";
import { Button, Facts, Heading, Loaded, Section, Tabs } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Field, Select } from "../ui/form";
import { type Column, Table } from "../ui/table";

export const PROTOCOLS: Record<string, string> = {
  kafka: "Kafka",
  rocketmq: "RocketMQ",
  remoting: "RocketMQ remoting",
  amqp: "AMQP",
  stomp: "STOMP",
  mqtt: "MQTT",
  nats: "NATS",
  http: "HTTP",
};

export const protocolText = (protocol: string) => PROTOCOLS[protocol] ?? protocol;

const COLUMNS: Column<Connection>[] = [
  {
    name: "Client",
    class: "wrap",
    cell: (it) => (
      <>
        <div>{it.client || NONE}</div>
        <small>{it.address}</small>
      </>
    ),
  },
  { name: "Protocol", cell: (it) => protocolText(it.protocol) },
  { name: "User", class: "short minor", cell: (it) => it.user ?? NONE },
  { name: "Reads", class: "wrap minor", cell: (it) => it.reads.map(readable).join(", ") || NONE },
  { name: "Writes", class: "wrap minor", cell: (it) => it.writes.map(readable).join(", ") || NONE },
  { name: "In/s", class: "num minor", cell: (it) => bytes(it.bytes_in_per_second) },
  { name: "Out/s", class: "num minor", cell: (it) => bytes(it.bytes_out_per_second) },
  { name: "Age", class: "num minor", cell: (it) => <span title={time(it.since)}>{age(it.since)}</span> },
  { name: "Id", class: "minor muted", cell: (it) => it.id },
  {
    name: "Change",
    class: "num",
    cell: ({ id, client, address }) => (
      <Action text="Close" title={`Close connection ${id}`} kind="link">
        <ActionForm
          verb="Close"
          danger
          run={() => send("DELETE", path`connections/${id}`).then(() => "Closed the connection.")}
        >
          <p>
            This ends the connection of <strong>{client || "the client"}</strong> from {address}, like a network
            failure. The client may reconnect.
          </p>
        </ActionForm>
      </Action>
    ),
  },
];

/** The longest page that the broker gives. */
const ROWS_MAX = 1000;

/** Nodes reach each other through their Kafka listeners, with these client ids. */
const isLink = ({ protocol, client }: Connection) =>
  protocol === "kafka" && /^walser-(node|broker-http|(broker|replica|rocketmq)-\d+)$/.test(client ?? "");

export function Connections({ tab }: { tab?: string }) {
  return (
    <>
      <Heading title="Connections" />
      <Tabs
        base="#/connections"
        current={tab}
        of={{ Clients: <ConnectionList key="clients" />, Nodes: <ConnectionList key="nodes" showsLinks /> }}
      />
    </>
  );
}

/** The broker lists clients and links together, so this loads its longest page and divides that. */
function ConnectionList({ showsLinks = false }) {
  const { q = "", protocol = "", user = "", offset } = useRoute().params;
  const first = Number(offset ?? 0);
  const filter = showsLinks
    ? { protocol: "kafka", q: q.trim() || "walser-" }
    : { protocol, q: q.trim(), user: user.trim() };
  const page = useResource<Page<Connection>>(
    withQuery("connections", { ...filter, busiest: true, offset, limit: ROWS_MAX }),
  );
  const empty = q ? `No such connection has “${q}”.` : "There is no such connection.";
  return (
    <>
      <div class="fields">
        <Field label="Client id or address" type="search" value={q} onValue={(q) => setParams({ q, offset: null })} />
        {!showsLinks && (
          <>
            <Field label="User" value={user} onValue={(user) => setParams({ user, offset: null })} />
            <Select
              label="Protocol"
              options={[["", "all"], ...Object.entries(PROTOCOLS)]}
              value={protocol}
              onValue={(protocol) => setParams({ protocol, offset: null })}
            />
          </>
        )}
      </div>
      <Loaded of={page}>
        {({ items, total }) => (
          <>
            <Table
              key={first}
              label="Connections"
              columns={COLUMNS}
              rows={items.filter((it) => isLink(it) === showsLinks)}
              id={(it) => it.id}
              empty={empty}
            />
            <div class="row end">
              {first > 0 && <Button onClick={() => setParams({ offset: null })}>Back to the busiest</Button>}
              {first + ROWS_MAX < total && (
                <Button onClick={() => setParams({ offset: first + ROWS_MAX })}>
                  Load the next {number(ROWS_MAX)} of {number(total)}
                </Button>
              )}
            </div>
          </>
        )}
      </Loaded>
      <p class="muted">
        The busiest come first.{" "}
        {showsLinks
          ? "Nodes open these links to each other, for metadata, replication and forwarded requests."
          : "The HTTP connections include the console's own."}
      </p>
    </>
  );
}

/** Each request takes half a second, so this asks for each protocol only if one page does not hold all connections. */
async function countByProtocol(route: string, signal?: AbortSignal) {
  const list = (query: Query) => get<Page<Connection>>(withQuery(route, query), signal);
  const { items, total, missing_nodes } = await list({ limit: ROWS_MAX });
  const counts = new Map<string, number>();
  const add = (protocol: string, count: number) => counts.set(protocol, (counts.get(protocol) ?? 0) + count);
  if (total <= items.length) {
    for (const { protocol } of items.filter((it) => !isLink(it))) add(protocol, 1);
  } else {
    for (const protocol of Object.keys(PROTOCOLS)) add(protocol, (await list({ protocol, limit: 1 })).total);
    const candidates = await list({ protocol: "kafka", q: "walser-", limit: ROWS_MAX });
    add("kafka", -candidates.items.filter(isLink).length);
  }
  return { counts: [...counts].filter(([, count]) => count > 0).sort(), missing_nodes };
}

export function ConnectionCounts() {
  const all = useResource("connections", { read: countByProtocol });
  const fact = ([protocol, count]: [string, number]) => [
    protocolText(protocol),
    <a key={protocol} href={withQuery("#/connections", { protocol })}>
      {number(count)}
    </a>,
  ];
  return (
    <Section title="Connections" actions={<a href="#/connections">All connections</a>}>
      <Loaded of={all}>{({ counts }) => <Facts of={Object.fromEntries(counts.map(fact))} />}</Loaded>
    </Section>
  );
}
