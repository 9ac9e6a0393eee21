/** One AMQP queue: its depth and rates over time, its consumers, its bindings and its oldest messages. */

import { useEffect, useState } from "preact/hooks";
import { path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { AmqpQueue, AmqpQueueActivity, Page, Unsettled } from "../api/types";
import { age, NONE, number } from "../format";
import { Produce } from "../records/produce";
import { topicLink } from "../route";
import { Button, Facts, Heading, Loaded, Notice, Section } from "../ui/basics";
import { Chart } from "../ui/chart";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { type Column, Table } from "../ui/table";
import { Waiting } from "../ui/waiting";
import { PolicyLink } from "./amqp-policies";
import { argumentsText, Bindings } from "./amqp-routing";

/** An hour of polls. */
const SAMPLES_MAX = 720;

const CONSUMER_COLUMNS: Column<AmqpQueueActivity["consumers"][number]>[] = [
  { name: "Tag", class: "wrap", cell: (it) => it.tag },
  { name: "User", class: "wrap minor", cell: (it) => it.user },
  {
    name: "Connection",
    cell: ({ connection, address }) => (
      <a href={withQuery("#/connections", { q: connection ?? address })}>
        {connection} from {address}
      </a>
    ),
  },
  {
    name: "Prefetch",
    class: "num",
    cell: ({ prefetch }) => (prefetch === null ? "by credit" : prefetch || "no limit"),
  },
  { name: "Unacknowledged", class: "num", cell: (it) => number(it.unacknowledged) },
];

const MESSAGE_COLUMNS: Column<Unsettled>[] = [
  { name: "Age", class: "num", cell: (it) => age(it.time) },
  { name: "State", cell: (it) => (it.held ? "held" : "waiting") },
  { name: "Key", class: "short minor", cell: (it) => it.key ?? NONE },
  { name: "Body", class: "clip", cell: (it) => it.value ?? NONE },
];

export function Queue({ vhost, name }: { vhost: string; name: string }) {
  const route = path`amqp/vhosts/${vhost}/queues/${name}`;
  const queue = useResource<AmqpQueue>(route);
  const activity = useResource<AmqpQueueActivity>(`${route}/activity`);
  const [looks, setLooks] = useState(false);
  const list = withQuery("#/amqp", { vhost: vhost === "/" ? null : vhost });
  return (
    <>
      <Heading title={name} parent={["AMQP queues", list]}>
        {queue.data && (
          <>
            <Action text="Delete" title={`Delete ${name}`}>
              <DeleteForm
                name={name}
                affects={<Waiting topic={queue.data.topic} kind={queue.data.owns_topic ? "" : "queue"} />}
                route={route}
                next={list}
              >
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
                <Waiting topic={queue.data.topic} kind="queue" />
              </ActionForm>
            </Action>
            <Action text="Produce" kind="primary">
              <Produce topic={queue.data.topic} onSent={() => {}} />
            </Action>
          </>
        )}
      </Heading>
      <Loaded of={queue}>
        {({ definition, topic, is_exclusive, policy, depth }) => (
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
                Policy: <PolicyLink of={{ definition, policy }} />,
                Records: <a href={topicLink(topic)}>{topic}</a>,
                "Age and dead letters": <a href={withQuery("#/backlog", { kind: "queue", topic })}>Its backlog</a>,
              }}
            />
            {!depth && <Notice tone="warning">The queue's leader is not responding, so counts are unknown.</Notice>}
            <div class="grid">
              {depth && <Charts of={depth} titles={{ ready: "Ready", unacknowledged: "Unacknowledged" }} />}
              {activity.data && (
                <Charts
                  of={activity.data}
                  titles={{
                    published_per_second: "Published/s",
                    delivered_per_second: "Delivered/s",
                    settled_per_second: "Acked or rejected/s",
                  }}
                />
              )}
            </div>
            <Section title="Consumers">
              <Loaded of={activity}>
                {({ consumers }) => (
                  <Table
                    label="Consumers"
                    columns={CONSUMER_COLUMNS}
                    rows={consumers}
                    id={(it) => consumers.indexOf(it)}
                    empty="It has no consumers."
                  />
                )}
              </Loaded>
            </Section>
            <Section title="Bindings">
              <Bindings vhost={vhost} queue={name} />
            </Section>
            <Section title="Messages">
              {looks ? (
                <Messages reader={vhost === "/" ? name : `${vhost}/${name}`} topic={topic} />
              ) : (
                <Button onClick={() => setLooks(true)}>Show the oldest, without taking them</Button>
              )}
            </Section>
          </>
        )}
      </Loaded>
    </>
  );
}

function Messages({ reader, topic }: { reader: string; topic: string }) {
  const route = withQuery("backlogs/messages", { reader, topic, kind: "queue", limit: 20 });
  return (
    <Loaded of={useResource<Page<Unsettled>>(route)}>
      {({ items }) => (
        <Table
          label="Messages"
          columns={MESSAGE_COLUMNS}
          rows={items}
          id={(it) => `${it.partition}:${it.offset}`}
          empty="It has no messages."
        />
      )}
    </Loaded>
  );
}

/** The broker keeps no history of a queue, so the curves begin when the page opens. */
function Charts<Field extends string>({
  of,
  titles,
}: {
  of: NoInfer<Record<Field, number>>;
  titles: Record<Field, string>;
}) {
  const [samples, setSamples] = useState<[number, Record<Field, number>][]>([]);
  useEffect(() => setSamples((old) => [...old.slice(1 - SAMPLES_MAX), [Date.now(), of]]), [of]);
  return (Object.keys(titles) as Field[]).map((field) => (
    <Chart
      key={field}
      title={titles[field]}
      now={of[field]}
      history={samples.map(([at, all]) => [at, all[field]])}
      format={number}
    />
  ));
}
