/** The list of topics, and the form for a new one. */

import { QueueBadge, readable, topicSearch } from "../amqp/names";
import { send } from "../api/client";
import type { TopicRow } from "../api/types";
import { bytes, number } from "../format";
import { setParams, topicLink, useRoute } from "../route";
import { Badge, Empty, Heading } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Check, Field, optionalNumber, useFields } from "../ui/form";
import { type Column, List } from "../ui/table";

export const TOPIC_COLUMNS: Column<TopicRow>[] = [
  {
    name: "Topic",
    sort: "name",
    class: "wrap",
    cell: (it) => (
      <>
        <a href={topicLink(it.name)} title={it.name}>
          {readable(it.name)}
        </a>{" "}
        <TopicBadges topic={it} />
      </>
    ),
  },
  { name: "Partitions", sort: "-partitions", class: "num minor", cell: (it) => number(it.partitions) },
  { name: "Replicas", class: "num minor", cell: (it) => it.replication_factor },
  { name: "Records", sort: "-records", class: "num", cell: (it) => number(it.records) },
  { name: "Size", sort: "-bytes", class: "num minor", cell: (it) => bytes(it.bytes) },
  { name: "Records/s", sort: "-records_per_second", class: "num", cell: (it) => number(it.records_per_second) },
];

export function TopicBadges({ topic }: { topic: TopicRow }) {
  return (
    <>
      <QueueBadge topic={topic.name} />
      {topic.internal && <Badge>internal</Badge>}
      {topic.offline > 0 && <Badge tone="critical">{topic.offline} offline</Badge>}
      {topic.under_replicated > 0 && <Badge tone="warning">{topic.under_replicated} under-replicated</Badge>}
    </>
  );
}

export function NoTopics() {
  return <Empty command="echo hello | walser topic produce greetings">There are no topics yet.</Empty>;
}

export function Topics() {
  const internal = useRoute().params.internal === "true";
  return (
    <>
      <Heading title="Topics">
        <Action text="Create topic" kind="primary">
          <CreateTopic />
        </Action>
      </Heading>
      <List
        label="Topics"
        route="topics"
        query={{ internal }}
        search="Find a topic"
        spell={topicSearch}
        sort="name"
        columns={TOPIC_COLUMNS}
        id={(it) => it.name}
        empty={<NoTopics />}
      >
        <Check checked={internal} onCheck={(on) => setParams({ internal: on || null, offset: null })}>
          Show internal topics
        </Check>
      </List>
    </>
  );
}

function parseSettings(text: string): Record<string, string> {
  const lines = text.split("\n").filter((line) => line.trim());
  return Object.fromEntries(
    lines.map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`“${line}” is not a setting. Write NAME=VALUE.`);
      return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
    }),
  );
}

function CreateTopic() {
  const [form, bind] = useFields({ name: "", partitions: "", replicas: "", settings: "" });
  const run = async () => {
    const { name } = await send<TopicRow>("POST", "topics", {
      name: form.name.trim(),
      partitions: optionalNumber(form.partitions),
      replication_factor: optionalNumber(form.replicas),
      settings: parseSettings(form.settings),
    });
    location.hash = topicLink(name);
    return `Created ${name}.`;
  };
  return (
    <ActionForm verb="Create" run={run}>
      <Field label="Name" required {...bind("name")} />
      <div class="fields">
        <Field label="Partitions" type="number" min={1} placeholder="default" {...bind("partitions")} />
        <Field label="Replicas" type="number" min={1} placeholder="default" {...bind("replicas")} />
      </div>
      <Field
        label="Settings"
        rows={3}
        hint="Optional. One per line, such as cleanup.policy=compact"
        {...bind("settings")}
      />
    </ActionForm>
  );
}
