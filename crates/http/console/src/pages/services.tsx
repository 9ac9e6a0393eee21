/** The page for services: declarations with their live actors, running instances, and a call. */

import { useState } from "preact/hooks";
import { path, send, sendText } from "../api/client";
import { useResource } from "../api/hooks";
import type { LiveActors, Service, ServiceInstances, Services as ServiceList } from "../api/types";
import { NONE, number } from "../format";
import { topicLink } from "../route";
import { Empty, Facts, Heading, Loaded, Notice, Tabs } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Field, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";

export function Services({ tab }: { tab?: string }) {
  return (
    <>
      <Heading title="Services" />
      <Tabs base="#/services" current={tab} of={{ Declared: <Declared />, Instances: <Instances />, Call: <Call /> }} />
    </>
  );
}

const kindOf = ({ declaration }: Service) =>
  declaration.kind.replace("_", " ") + ("durable" in declaration && declaration.durable ? ", durable" : "");

const COLUMNS: Column<Service>[] = [
  { name: "Pattern", class: "wrap", cell: (it) => it.pattern },
  { name: "Kind", class: "minor", cell: kindOf },
  { name: "Workers", class: "num", cell: (it) => number(it.workers) },
  { name: "Live", class: "num", cell: (it) => number(it.live) },
  { name: "Waiting", class: "num minor", cell: (it) => number(it.waiting) },
  { name: "Calls/s", class: "num", cell: (it) => number(Math.round(it.calls_per_second)) },
  { name: "Errors", class: "num", cell: (it) => number(it.errors) },
];

function Declared() {
  const services = useResource<ServiceList>("services");
  const empty = <Empty command="walser service declare 'cart.*' --keyed --durable">No service is declared.</Empty>;
  return (
    <Loaded of={services}>
      {({ items }) => (
        <Table
          label="Services"
          columns={COLUMNS}
          rows={items}
          id={(it) => it.pattern}
          empty={empty}
          detail={(it) => <Details service={it} />}
        />
      )}
    </Loaded>
  );
}

function Details({ service }: { service: Service }) {
  const { pattern, declaration: it } = service;
  const options =
    it.kind === "timed"
      ? { Period: `${number(it.every_ms)} ms` }
      : it.kind === "stored"
        ? { Topic: <a href={topicLink(it.topic)}>{it.topic}</a> }
        : { Timeout: `${number(it.timeout_ms ?? 0)} ms`, Mailbox: number(it.mailbox ?? 0) };
  const remove = () => send("DELETE", path`services/${pattern}`).then(() => "Deleted the declaration.");
  return (
    <div class="stack">
      <Facts of={{ ...options, Calls: number(service.calls), "Errors/s": service.errors_per_second.toFixed(1) }} />
      {"Mailbox" in options && <Actors pattern={pattern} />}
      <div class="row">
        <Action text="Delete" title={`Delete ${pattern}`}>
          <ActionForm verb="Delete" danger run={remove}>
            <p>Its subjects become ordinary ones. States, reminders and topics stay.</p>
          </ActionForm>
        </Action>
      </div>
    </div>
  );
}

const ACTOR_COLUMNS: Column<LiveActors["items"][number]>[] = [
  { name: "Key", class: "wrap", cell: (it) => it.key },
  { name: "Worker", class: "minor", cell: (it) => it.worker },
  { name: "Waiting", class: "num", cell: (it) => number(it.waiting) },
];

function Actors({ pattern }: { pattern: string }) {
  const actors = useResource<LiveActors>(path`services/${pattern}/actors?limit=20`);
  return (
    <Loaded of={actors}>
      {({ items }) => (
        <Table
          label="Busiest actors"
          columns={ACTOR_COLUMNS}
          rows={items}
          id={(it) => it.key}
          empty="No actor is live."
        />
      )}
    </Loaded>
  );
}

type Instance = ServiceInstances["items"][number];

const sum = (it: Instance, field: "num_requests" | "num_errors") =>
  number((it.endpoints ?? []).reduce((total, endpoint) => total + (endpoint[field] ?? 0), 0));

const INSTANCE_COLUMNS: Column<Instance>[] = [
  { name: "Service", class: "wrap", cell: (it) => `${it.name} ${it.version}` },
  { name: "Id", class: "minor muted wrap", cell: (it) => it.id },
  { name: "Subjects", class: "wrap", cell: (it) => it.endpoints?.map(({ subject }) => subject).join(", ") || NONE },
  { name: "Requests", class: "num", cell: (it) => sum(it, "num_requests") },
  { name: "Errors", class: "num", cell: (it) => sum(it, "num_errors") },
];

function Instances() {
  const instances = useResource<ServiceInstances>("service-instances");
  return (
    <Loaded of={instances}>
      {({ items }) => (
        <Table
          label="Instances"
          columns={INSTANCE_COLUMNS}
          rows={items}
          id={(it) => String(items.indexOf(it))}
          empty="No instance responds to the NATS services API."
        />
      )}
    </Loaded>
  );
}

function Call() {
  const [form, bind] = useFields({ subject: "", payload: "" });
  const [outcome, setOutcome] = useState<{ text: string; isError?: boolean }>();
  const submit = (event: Event) => {
    event.preventDefault();
    setOutcome({ text: "Waiting for the reply…" });
    sendText(path`call/${form.subject.trim()}`, form.payload).then(
      (text) => setOutcome({ text: text || "The reply is empty." }),
      (error: Error) => setOutcome({ text: error.message, isError: true }),
    );
  };
  return (
    <form class="stack" onSubmit={submit}>
      <Field label="Subject" required placeholder="cart.ada" {...bind("subject")} />
      <Field label="Payload" rows={4} {...bind("payload")} />
      <div class="row">
        <button type="submit" class="primary">
          Send the request
        </button>
      </div>
      <div aria-live="polite">
        {outcome && (outcome.isError ? <Notice tone="critical">{outcome.text}</Notice> : <pre>{outcome.text}</pre>)}
      </div>
    </form>
  );
}
