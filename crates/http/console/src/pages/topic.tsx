/** One topic: its records, partitions, groups and settings. */

import { useState } from "preact/hooks";
import { readable } from "../amqp/names";
import { path, send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { Partition, Setting, TopicRow } from "../api/types";
import { bytes, count, NONE, number } from "../format";
import { Browser } from "../records/browser";
import { Produce } from "../records/produce";
import { Trim } from "../records/trim";
import { topicLink } from "../route";
import { Badge, Facts, Heading, Loaded, Tabs } from "../ui/basics";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { Field } from "../ui/form";
import { type Column, List } from "../ui/table";
import { Waiting } from "../ui/waiting";
import { BucketKeys } from "./bucket-keys";
import { GroupList } from "./groups";
import { Settings } from "./settings";
import { TopicBadges } from "./topics";

export function Topic({ name, tab }: { name: string; tab?: string }) {
  const route = path`topics/${name}`;
  const topic = useResource<TopicRow>(route);
  const settings = useResource<{ items: Setting[] }>(`${route}/settings`, { polls: false }).data;
  const durability = settings?.items.find((setting) => setting.name === "durability")?.value;
  const [sent, setSent] = useState(0);
  const onSent = () => setSent(sent + 1);
  return (
    <>
      <Heading title={readable(name)} parent={["Topics", "#/topics"]}>
        {topic.data && <TopicBadges topic={topic.data} />}
        {topic.data && !topic.data.internal && (
          <>
            <Action text="Delete topic">
              <DeleteForm name={name} affects={<Waiting topic={name} />} route={route} next="#/topics">
                This deletes the topic, its records and its AMQP queue, if any. You cannot undo it.
                {name === "walser-dlq-settled" && " Its settled dead letters open again."}
                {Boolean(topic.data.open_letters) && " Its open dead letters can no longer be redriven."}
              </DeleteForm>
            </Action>
            <Action text="Trim" title="Trim old records">
              <Trim topic={name} onDone={onSent} />
            </Action>
            <Action text="Produce" kind="primary">
              <Produce topic={name} onSent={onSent} />
            </Action>
          </>
        )}
      </Heading>
      <Loaded of={topic}>
        {(data) => (
          <>
            <Facts
              of={{
                ...(readable(name) !== name && { "Name in Kafka": name }),
                Records: number(data.records),
                "Records/s": number(data.records_per_second),
                Size: bytes(data.bytes),
                ...(data.bucket_bytes != null && { "In object storage": bytes(data.bucket_bytes) }),
                Partitions: number(data.partitions),
                Replicas: data.replication_factor,
                Durability: durability ?? NONE,
              }}
            />
            <Tabs
              base={topicLink(name)}
              current={tab}
              of={{
                Records: <Browser topic={name} offsets={data.records} sent={sent} onSent={onSent} />,
                ...(name.startsWith("KV_") && { Keys: <BucketKeys bucket={name.slice(3)} /> }),
                Partitions: <Partitions topic={data} />,
                Groups: <GroupList topic={name} />,
                Settings: <Settings of={route} source="topic" />,
              }}
            />
          </>
        )}
      </Loaded>
    </>
  );
}

function Partitions({ topic }: { topic: TopicRow }) {
  const route = path`topics/${topic.name}/partitions`;
  const replicas = ({ replicas, in_sync }: Partition) =>
    replicas.map((id) =>
      in_sync.includes(id) ? (
        <Badge key={id} tone="ok">
          {id}
        </Badge>
      ) : (
        <Badge key={id} tone="warning">
          {id} out of sync
        </Badge>
      ),
    );
  const columns: Column<Partition>[] = [
    {
      name: "Partition",
      cell: ({ partition }) => <a href={withQuery(topicLink(topic.name), { partition })}>{partition}</a>,
    },
    { name: "Leader", cell: (it) => it.leader ?? <Badge tone="critical">offline</Badge> },
    { name: "Replicas", cell: replicas },
    { name: "Leader epoch", class: "num minor", cell: (it) => it.leader_epoch },
    { name: "First offset", class: "num", cell: (it) => it.start ?? NONE },
    { name: "Next offset", class: "num", cell: (it) => it.end ?? NONE },
    { name: "Size", class: "num", cell: (it) => bytes(it.bytes) },
  ];
  if (topic.bucket_bytes != null) {
    const waiting = (it: Partition) => (it.end == null ? NONE : number(it.end - (it.uploaded_end ?? it.start ?? 0)));
    columns.push(
      { name: "In object storage", class: "num", cell: (it) => bytes(it.bucket_bytes ?? 0) },
      { name: "Records not uploaded", class: "num", cell: waiting },
    );
  }
  return (
    <>
      <List label="Partitions" route={route} columns={columns} id={(it) => it.partition} />
      {!topic.internal && (
        <div class="row">
          <Action text="Add partitions">
            <AddPartitions route={route} has={topic.partitions} />
          </Action>
        </div>
      )}
    </>
  );
}

function AddPartitions({ route, has }: { route: string; has: number }) {
  const [total, setTotal] = useState(String(has + 1));
  const run = async () => {
    await send("POST", route, { total: Number(total) });
    return `The topic now has ${count(Number(total), "partition")}.`;
  };
  return (
    <ActionForm verb="Add" run={run}>
      <p>New records of a key may then go to another partition than its old ones. You cannot remove partitions.</p>
      <Field label="New total" type="number" required min={has + 1} value={total} onValue={setTotal} />
    </ActionForm>
  );
}
