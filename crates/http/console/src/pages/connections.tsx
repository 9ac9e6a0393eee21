/** The open connections of all protocols, the busiest first. */

import { get, path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { Connection, Page } from "../api/types";
import { age, bytes, NONE, number, time } from "../format";
import { setParams, useRoute } from "../route";
import { Facts, Heading, Loaded, Section } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Field, Select } from "../ui/form";
import { type Column, List } from "../ui/table";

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
  { name: "Reads", class: "wrap minor", cell: (it) => it.reads.join(", ") || NONE },
  { name: "Writes", class: "wrap minor", cell: (it) => it.writes.join(", ") || NONE },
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
            This ends the connection of <strong>{client || "the client"}</strong> from {address}, as if it had vanished.
            It may connect again.
          </p>
        </ActionForm>
      </Action>
    ),
  },
];

export function Connections() {
  const { protocol = "", user = "" } = useRoute().params;
  return (
    <>
      <Heading title="Connections" />
      <List
        label="Connections"
        route="connections"
        query={{ protocol, user: user.trim(), busiest: true }}
        search="Client id or address"
        unmatched="No such connection has"
        columns={COLUMNS}
        id={(it) => it.id}
        empty="There is no such connection."
      >
        <Field label="User" value={user} onValue={(user) => setParams({ user, offset: null })} />
        <Select
          label="Protocol"
          options={[["", "all"], ...Object.entries(PROTOCOLS)]}
          value={protocol}
          onValue={(protocol) => setParams({ protocol, offset: null })}
        />
      </List>
      <p class="muted">The busiest come first. The console's own connections are among those of HTTP.</p>
    </>
  );
}

/** The longest page that the broker gives. */
const ROWS_MAX = 1000;

/** Each request takes half a second, so this asks for each protocol only if one page does not hold all connections. */
async function countByProtocol(route: string, signal?: AbortSignal) {
  const { items, total, missing_nodes } = await get<Page<Connection>>(withQuery(route, { limit: ROWS_MAX }), signal);
  const counts = new Map<string, number>();
  if (total <= items.length) {
    for (const { protocol } of items) counts.set(protocol, (counts.get(protocol) ?? 0) + 1);
  } else {
    for (const protocol of Object.keys(PROTOCOLS)) {
      counts.set(protocol, (await get<Page<Connection>>(withQuery(route, { protocol, limit: 1 }), signal)).total);
    }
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
