/** The page for MQTT: its figures, its rules, and its tab for clients. */

import { path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { MqttFigures, MqttSession, MqttSessionDetails, MqttSessions } from "../api/types";
import { bytes, NONE, number, time } from "../format";
import { setParams, topicLink, useRoute } from "../route";
import { Badge, Button, Empty, Facts, Heading, Loaded, Tabs } from "../ui/basics";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { Field } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { Waiting } from "../ui/waiting";
import { Names, Publish } from "./mqtt-names";

type Rule = MqttFigures["rules"][number];
type Subscription = MqttSessionDetails["subscriptions"][number];

export function Mqtt({ tab }: { tab?: string }) {
  const figures = useResource<MqttFigures>("mqtt");
  return (
    <>
      <Heading title="MQTT">
        <Action text="Publish" kind="primary">
          <Publish />
        </Action>
      </Heading>
      <Loaded of={figures}>
        {(it) => (
          <>
            <Facts
              of={{
                Connected: number(it.connected),
                Sessions: number(it.sessions),
                "Shared subscriptions": number(it.shared_subscriptions),
                Retained: `${number(it.retained)} (${bytes(it.retained_bytes)})`,
              }}
            />
            <Tabs
              base="#/mqtt"
              current={tab}
              of={{ Clients: <Clients />, Retained: <Names />, Mappings: <Rules all={it.rules} /> }}
            />
          </>
        )}
      </Loaded>
    </>
  );
}

const RULE_COLUMNS: Column<Rule>[] = [
  { name: "MQTT topics", class: "wrap", cell: (it) => `${it.prefix}#` },
  { name: "Kafka topic", class: "wrap", cell: (it) => <a href={topicLink(it.topic)}>{it.topic}</a> },
];

function Rules({ all }: { all: Rule[] }) {
  return (
    <>
      <Table label="Topic mappings" columns={RULE_COLUMNS} rows={all} id={(it) => it.topic} />
      <p class="muted">
        The first matching topic mapping applies. <code>walser config set mqtt.rules=orders/=orders</code> changes them.
      </p>
    </>
  );
}

const COLUMNS: Column<MqttSession>[] = [
  { name: "Client", class: "wrap", cell: (it) => it.client },
  {
    name: "State",
    cell: (it) => (it.node === null ? <Badge>offline</Badge> : <Badge tone="ok">on node {it.node}</Badge>),
  },
  { name: "Since", class: "minor muted", cell: (it) => time(it.since) },
  { name: "User", class: "minor wrap", cell: (it) => it.user },
  { name: "Subscriptions", class: "num", cell: (it) => number(it.subscription_count) },
];

function Clients() {
  const { prefix = "", cursor } = useRoute().params;
  const sessions = useResource<MqttSessions>(withQuery("mqtt/sessions", { prefix, cursor, limit: 50 }));
  const empty = <Empty command="walser start --protocols mqtt">There is no such client.</Empty>;
  return (
    <>
      <Field
        label="Client id begins with"
        type="search"
        value={prefix}
        onValue={(text) => setParams({ prefix: text, cursor: null })}
      />
      <Loaded of={sessions}>
        {(page) => (
          <>
            <Table
              label="Clients"
              columns={COLUMNS}
              rows={page.items}
              id={(it) => it.client}
              empty={empty}
              detail={(it) => <Session client={it.client} />}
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

const SUBSCRIPTION_COLUMNS: Column<Subscription>[] = [
  { name: "Filter", class: "wrap", cell: (it) => it.filter },
  { name: "QoS", class: "num", cell: (it) => it.qos },
];

function Session({ client }: { client: string }) {
  const route = path`mqtt/sessions/${client}`;
  return (
    <Loaded of={useResource<MqttSessionDetails>(route)}>
      {(it) => (
        <div class="stack">
          <Facts
            of={{
              Address: it.address,
              Version: it.version,
              Expiry: it.expiry_seconds === null ? "never" : `${number(it.expiry_seconds)} s`,
              Will: it.will ?? NONE,
            }}
          />
          <Table
            label="Subscriptions"
            columns={SUBSCRIPTION_COLUMNS}
            rows={it.subscriptions}
            id={(subscription) => subscription.filter}
            empty="It has no subscriptions."
          />
          <div class="row">
            {it.node !== null && (
              <Action text="Disconnect" title={`Disconnect ${client}`}>
                <ActionForm
                  verb="Disconnect"
                  run={() => send("DELETE", `${route}/connection`).then(() => "Disconnected the client.")}
                >
                  <p>Its will is published, and it may connect again.</p>
                </ActionForm>
              </Action>
            )}
            <Action text="Delete" title={`Delete ${client}`}>
              <DeleteForm name={client} affects={<Waiting kind="mqtt-session" reader={client} />} route={route}>
                The client loses its connection, its subscriptions and the messages that wait for it.
              </DeleteForm>
            </Action>
          </div>
        </div>
      )}
    </Loaded>
  );
}
