/** One AMQP queue: its depth over time, its consumers and its bindings. */

import { useEffect, useState } from "preact/hooks";
import { path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { AmqpQueue } from "../api/types";
import { NONE, number } from "../format";
import { Produce } from "../records/produce";
import { topicLink } from "../route";
import { Facts, Heading, Loaded, Notice, Section } from "../ui/basics";
import { Chart } from "../ui/chart";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { type Column, Table } from "../ui/table";
import { argumentsText, Bindings } from "./amqp-routing";

type Depth = NonNullable<AmqpQueue["depth"]>;

/** An hour of polls. */
const SAMPLES_MAX = 720;

const CONSUMER_COLUMNS: Column<Depth["consumers"][number]>[] = [
  { name: "Tag", class: "wrap", cell: (it) => it.tag },
  { name: "User", class: "wrap", cell: (it) => it.user },
  { name: "Address", cell: (it) => <a href={withQuery("#/connections", { q: it.address })}>{it.address}</a> },
  { name: "Node", class: "num minor", cell: (it) => it.node },
];

export function Queue({ vhost, name }: { vhost: string; name: string }) {
  const route = path`amqp/vhosts/${vhost}/queues/${name}`;
  const queue = useResource<AmqpQueue>(route);
  const list = withQuery("#/amqp", { vhost: vhost === "/" ? null : vhost });
  return (
    <>
      <Heading title={name} parent={["AMQP queues", list]}>
        {queue.data && (
          <>
            <Action text="Delete" title={`Delete ${name}`}>
              <DeleteForm name={name} route={route} next={list}>
                {queue.data.owns_topic
                  ? "Its messages and its topic are deleted too."
                  : "Its topic stays, with all records."}
              </DeleteForm>
            </Action>
            <Action text="Purge" title={`Purge ${name}`}>
              <ActionForm
                verb="Purge"
                danger
                run={() => send("DELETE", `${route}/messages`).then(() => "Purged the queue.")}
              >
                <p>The messages that wait for a consumer are dropped.</p>
              </ActionForm>
            </Action>
            <Action text="Produce" kind="primary">
              <Produce topic={queue.data.topic} onSent={() => {}} />
            </Action>
          </>
        )}
      </Heading>
      <Loaded of={queue}>
        {({ definition, topic, is_exclusive, depth }) => (
          <>
            <Facts
              of={{
                "Virtual host": vhost,
                Ends: is_exclusive
                  ? "with its connection"
                  : definition.auto_delete
                    ? "with its last consumer"
                    : "when deleted",
                Arguments: argumentsText(definition.arguments) || NONE,
                Records: <a href={topicLink(topic)}>{topic}</a>,
                "Age and dead letters": <a href={withQuery("#/backlog", { kind: "queue", topic })}>Its backlog</a>,
              }}
            />
            <Charts depth={depth} />
            {depth && (
              <Section title="Consumers">
                <Table
                  label="Consumers"
                  columns={CONSUMER_COLUMNS}
                  rows={depth.consumers}
                  id={(it) => depth.consumers.indexOf(it)}
                  empty="It has no consumers."
                />
              </Section>
            )}
            <Section title="Bindings">
              <Bindings vhost={vhost} queue={name} />
            </Section>
          </>
        )}
      </Loaded>
    </>
  );
}

/** The broker keeps no history of a queue, so the curves begin when the page opens. */
function Charts({ depth }: { depth: Depth | null }) {
  const [samples, setSamples] = useState<{ at: number; ready: number; unacknowledged: number }[]>([]);
  useEffect(() => {
    if (!depth) return;
    const { ready, unacknowledged } = depth;
    setSamples((old) => [...old, { at: Date.now(), ready, unacknowledged }].slice(-SAMPLES_MAX));
  }, [depth]);
  if (!depth)
    return <Notice tone="warning">Its leader does not answer, so its messages and consumers are unknown.</Notice>;
  const chart = (title: string, field: "ready" | "unacknowledged") => (
    <Chart title={title} now={depth[field]} history={samples.map((it) => [it.at, it[field]])} format={number} />
  );
  return (
    <div class="grid">
      {chart("Ready", "ready")}
      {chart("Unacknowledged", "unacknowledged")}
    </div>
  );
}
