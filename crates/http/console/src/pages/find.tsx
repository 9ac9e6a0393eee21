/** Where a message is, where one would go, and what the broker has dropped. */

import { useState } from "preact/hooks";
import { send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { Dropped, Page, RouteStep, Trace, TraceEvent } from "../api/types";
import { NONE, number, time } from "../format";
import { recordLink, setParams, topicLink, useRoute } from "../route";
import { Badge, Empty, Heading, Loaded, Notice, Tabs, type Tone } from "../ui/basics";
import { Field, Form, Select, useAnswerTo, useFields } from "../ui/form";
import { type Column, List, Table } from "../ui/table";
import { PROTOCOLS, protocolText } from "./connections";
import { kindText, ReaderName } from "./readers";

export function Find({ tab }: { tab?: string }) {
  return (
    <>
      <Heading title="Find a message" />
      <Tabs base="#/find" current={tab} of={{ Trace: <Tracing />, Route: <Routing />, Drops: <Drops /> }} />
    </>
  );
}

const TONES: Record<string, Tone> = {
  stored: "ok",
  done: "ok",
  waiting: "warning",
  dropped: "critical",
  "dead letter": "critical",
};

const EVENT_COLUMNS: Column<TraceEvent>[] = [
  {
    name: "Record",
    class: "wrap",
    cell: (it) => (
      <a href={recordLink(it.topic, it.partition, it.offset)}>{`${it.topic} ${it.partition}:${it.offset}`}</a>
    ),
  },
  { name: "Event", cell: (it) => <Badge tone={TONES[it.event]}>{it.event}</Badge> },
  {
    name: "Consumed by",
    class: "wrap",
    cell: ({ kind, reader, topic }) =>
      kind !== null &&
      reader !== null && (
        <>
          <span class="muted">{kindText(kind)}</span> <ReaderName of={{ kind, reader, topic }} />
        </>
      ),
  },
  {
    name: "Detail",
    class: "wrap",
    cell: ({ client, attempt, detail }) =>
      [client && `held by ${client}`, attempt && `delivery ${attempt}`, detail].filter(Boolean).join(", "),
  },
  { name: "Time", class: "minor muted", cell: (it) => it.time !== null && time(it.time) },
];

function Tracing() {
  const { id = "", topic = "" } = useRoute().params;
  const [form, bind] = useFields({ id, topic });
  const [round, setRound] = useState(0);
  const route = withQuery("trace", { id, topic });
  const submit = () => {
    const wanted = { id: form.id, topic: form.topic.trim() };
    if (withQuery("trace", wanted) === route) setRound(round + 1);
    else setParams(wanted);
  };
  return (
    <>
      <Form verb="Trace" inline onSubmit={submit}>
        <Field label="Key, message id or correlation id" type="search" required {...bind("id")} />
        <Field label="Topic" placeholder="all" {...bind("topic")} />
      </Form>
      {id ? (
        <Events key={`${round} ${route}`} route={route} />
      ) : (
        <Empty>A trace shows where a message is stored, and its state in each group, queue or session.</Empty>
      )}
    </>
  );
}

function Events({ route }: { route: string }) {
  return (
    <Loaded of={useResource<Trace>(route, { polls: false })}>
      {({ items, complete }) => (
        <>
          {!complete && (
            <Notice tone="warning">
              There may be more: the time ran out, a partition failed, or over 20 messages match.
            </Notice>
          )}
          <Table
            label="Trace"
            columns={EVENT_COLUMNS}
            rows={items}
            id={(it) => items.indexOf(it)}
            empty="No such message was found. It may be delayed, uncommitted, or consumed and deleted. If it was never stored, see Route and Drops."
          />
        </>
      )}
    </Loaded>
  );
}

const STEP_COLUMNS: Column<RouteStep>[] = [
  { name: "Name", class: "wrap", cell: (it) => it.name },
  { name: "Kind", class: "minor", cell: (it) => kindText(it.kind) },
  { name: "Receives it", cell: (it) => (it.gets ? <Badge tone="ok">yes</Badge> : <Badge tone="warning">no</Badge>) },
  { name: "Why", class: "wrap", cell: (it) => it.why },
];

/** Reads lines of NAME=VALUE. */
function headersOf(text: string): Record<string, string> {
  const entry = (line: string) => {
    const at = line.indexOf("=");
    if (at < 1) throw new Error(`Write NAME=VALUE instead of "${line}".`);
    return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
  };
  return Object.fromEntries(
    text
      .split("\n")
      .filter((line) => line.trim())
      .map(entry),
  );
}

function Routing() {
  const [form, bind] = useFields({ protocol: "kafka", to: "", key: "", exchange: "", vhost: "/", headers: "" });
  const [steps, setSteps] = useAnswerTo<Page<RouteStep>>(form);
  const { protocol, to, key, exchange, vhost } = form;
  const isAmqp = protocol === "amqp" || protocol === "stomp";
  const keyless = { mqtt: "MQTT topic", nats: "Subject" }[protocol];
  const ask = async () => {
    const message = isAmqp
      ? { exchange, key, vhost, headers: headersOf(form.headers) }
      : { to, key: (!keyless && key) || null };
    setSteps(await send("POST", "route", { protocol, ...message }));
  };
  return (
    <>
      <Form verb="Show the route" inline onSubmit={ask}>
        <Select label="Protocol" options={Object.entries(PROTOCOLS)} {...bind("protocol")} />
        {isAmqp ? (
          <Field label="Exchange" placeholder="default" {...bind("exchange")} />
        ) : (
          <Field label={keyless ?? "Topic"} required {...bind("to")} />
        )}
        {!keyless && <Field label={isAmqp ? "Routing key" : "Key"} {...bind("key")} />}
        {isAmqp && <Field label="Virtual host" required {...bind("vhost")} />}
        {isAmqp && <Field label="Headers" rows={1} placeholder="NAME=VALUE" {...bind("headers")} />}
      </Form>
      {steps ? (
        <Loaded of={{ data: steps }}>
          {({ items }) => (
            <Table
              label="Route"
              columns={STEP_COLUMNS}
              rows={items}
              id={(it) => items.indexOf(it)}
              empty="No destination visible to you would receive it."
            />
          )}
        </Loaded>
      ) : (
        <Empty>This shows where a message would go now, and why not elsewhere. Nothing is sent.</Empty>
      )}
    </>
  );
}

function Place({ of: { topic, partition, offsets } }: { of: Dropped }) {
  if (topic === null) return NONE;
  const [first, last] = offsets ?? [];
  const range =
    partition !== null && first !== undefined && ` ${partition}:${first}${last === first ? "" : `–${last}`}`;
  return (
    <>
      <a href={topicLink(topic)}>{topic}</a>
      {range}
    </>
  );
}

const DROP_COLUMNS: Column<Dropped>[] = [
  { name: "Last", class: "minor muted", cell: (it) => time(it.time) },
  { name: "Reason", cell: (it) => <Badge tone="warning">{it.reason}</Badge> },
  { name: "Count", class: "num", cell: (it) => number(it.count) },
  { name: "Topic", class: "wrap", cell: (it) => <Place of={it} /> },
  {
    name: "From",
    class: "wrap minor",
    cell: (it) => (
      <>
        <div>{[it.protocol && protocolText(it.protocol), it.user, it.client].filter(Boolean).join(", ")}</div>
        <small>
          {it.address && `${it.address} at `}node {it.node}
        </small>
      </>
    ),
  },
  { name: "Detail", class: "wrap", cell: (it) => it.detail },
];

function Drops() {
  return (
    <>
      <List
        label="Drops"
        route="drops"
        search="Reason, protocol, topic, user, client or detail"
        unmatched="No entry contains"
        columns={DROP_COLUMNS}
        id={JSON.stringify}
        empty="Nothing was dropped or refused."
      />
      <p class="muted">Each node keeps the last 64 entries of each reason until it restarts.</p>
    </>
  );
}
