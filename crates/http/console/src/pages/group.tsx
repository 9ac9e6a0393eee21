/** One group: its lag over time, offsets, members and settings, and the reset of its offsets. */

import { path, send } from "../api/client";
import { useResource } from "../api/hooks";
import type { GroupDetail, Reset } from "../api/types";
import { count, NONE, number, sum } from "../format";
import { groupLink, recordLink, topicLink } from "../route";
import { Facts, Heading, Loaded, Notice, Tabs } from "../ui/basics";
import { Chart } from "../ui/chart";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { Field, optionalNumber, Select, useAnswerTo, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { Waiting } from "../ui/waiting";
import { GroupState } from "./groups";
import { QueueList } from "./queues";
import { Settings } from "./settings";

const place = (it: { topic: string; partition: number }) => `${it.topic}-${it.partition}`;

const OFFSET_COLUMNS: Column<GroupDetail["offsets"][number]>[] = [
  { name: "Topic", class: "wrap", cell: (it) => <a href={topicLink(it.topic)}>{it.topic}</a> },
  { name: "Partition", class: "num", cell: (it) => it.partition },
  {
    name: "Reads next",
    class: "num",
    cell: (it) =>
      it.committed === null ? NONE : <a href={recordLink(it.topic, it.partition, it.committed)}>{it.committed}</a>,
  },
  { name: "End", class: "num minor", cell: (it) => it.end ?? NONE },
  { name: "Lag", class: "num", cell: (it) => number(it.lag) },
  { name: "Member", class: "wrap minor muted", cell: (it) => it.member ?? NONE },
];

const MEMBER_COLUMNS: Column<GroupDetail["members"][number]>[] = [
  { name: "Client", class: "wrap", cell: (it) => it.client_id },
  { name: "Host", cell: (it) => it.host },
  { name: "Member", class: "wrap minor muted", cell: (it) => it.id },
  {
    name: "Partitions",
    class: "wrap",
    cell: ({ partitions }) =>
      partitions.length > 12 ? count(partitions.length, "partition") : partitions.map(place).join(", "),
  },
];

const CHANGE_COLUMNS: Column<Reset["changes"][number]>[] = [
  { name: "Partition", class: "wrap", cell: place },
  { name: "Before", class: "num", cell: (it) => it.before ?? NONE },
  { name: "After", class: "num", cell: (it) => <strong>{it.after}</strong> },
  { name: "Lag before", class: "num", cell: (it) => number(it.lag_before) },
  { name: "Lag after", class: "num", cell: (it) => <strong>{number(it.lag_after)}</strong> },
];

const TARGETS = [
  ["start", "The start"],
  ["end", "The end"],
  ["time", "A time"],
  ["offset", "An offset"],
  ["shift", "A relative offset"],
] as const;

export function Group({ name, tab }: { name: string; tab?: string }) {
  const route = path`groups/${name}`;
  const group = useResource<GroupDetail>(route);
  return (
    <>
      <Heading title={name} parent={["Groups", "#/groups"]}>
        {group.data && (
          <>
            <Action text="Delete group">
              <DeleteForm name={name} affects={<Waiting kind="group" reader={name} />} route={route} next="#/groups">
                This deletes the group and its offsets. The records stay.
              </DeleteForm>
            </Action>
            <Action text="Reset offsets" kind="primary">
              <ResetOffsets group={group.data} />
            </Action>
          </>
        )}
      </Heading>
      <Loaded of={group}>
        {(data) => (
          <>
            <Facts
              of={{
                State: <GroupState state={data.state} />,
                Kind: data.kind,
                Members: number(data.members.length),
                Coordinator: `node ${data.coordinator}`,
              }}
            />
            <Chart title="Lag" now={data.lag} history={data.history} format={number} />
            <Tabs
              base={groupLink(name)}
              current={tab}
              of={{
                ...(data.kind === "share" && { Queues: <QueueList group={name} /> }),
                Offsets: (
                  <Table
                    key="offsets"
                    label="Offsets"
                    columns={OFFSET_COLUMNS}
                    rows={data.offsets}
                    id={place}
                    empty="The group has no offsets."
                  />
                ),
                Members: (
                  <Table
                    key="members"
                    label="Members"
                    columns={MEMBER_COLUMNS}
                    rows={data.members}
                    id={(it) => it.id}
                    empty="No consumer of this group is running."
                  />
                ),
                Settings: <Settings of={route} source="group" />,
              }}
            />
          </>
        )}
      </Loaded>
    </>
  );
}

function ResetOffsets({ group }: { group: GroupDetail }) {
  const [form, bind] = useFields({ to: "start", time: "", offset: "", shift: "", topic: "", partition: "" });
  const request = {
    to: form.to,
    value: { time: Date.parse(form.time), offset: Number(form.offset), shift: Number(form.shift) }[form.to],
    ...(form.topic && { topic: form.topic, partition: optionalNumber(form.partition) }),
  };
  const [preview, setPreview] = useAnswerTo<Reset>([request, group.members.length]);
  const run = async () => {
    const reset = await send<Reset>("POST", path`groups/${group.name}/reset`, { ...request, dry_run: !preview });
    setPreview(reset);
    return preview && `Moved the offsets of ${count(reset.changes.length, "partition")}.`;
  };
  const topics = [...new Set(group.offsets.map(({ topic }) => topic))].map((topic) => [topic, topic] as const);
  return (
    <ActionForm verb={preview ? "Apply" : "Preview"} disabled={Boolean(preview?.members)} run={run}>
      <div class="fields">
        <Select label="Move to" options={TARGETS} {...bind("to")} />
        {form.to === "time" && <Field label="Local time" type="datetime-local" step={1} required {...bind("time")} />}
        {form.to === "offset" && <Field label="Offset" type="number" min={0} required {...bind("offset")} />}
        {form.to === "shift" && <Field label="By" type="number" placeholder="-100" required {...bind("shift")} />}
        <Select label="Topic" options={[["", "All topics"], ...topics]} {...bind("topic")} />
        {form.topic && <Field label="Partition" type="number" min={0} placeholder="all" {...bind("partition")} />}
      </div>
      {preview && <ResetPreview reset={preview} />}
    </ActionForm>
  );
}

function ResetPreview({ reset: { changes, members } }: { reset: Reset }) {
  const moved = (direction: number) =>
    sum(changes, (it) => Math.max(direction * (it.after - (it.before ?? it.after)), 0));
  return (
    <>
      <Table label="Changes" columns={CHANGE_COLUMNS} rows={changes} id={place} pageSize={8} />
      <Notice tone={moved(1) > 0 ? "warning" : "info"}>
        The group will read {count(moved(-1), "record")} again and skip {number(moved(1))}.
      </Notice>
      {members > 0 && (
        <Notice tone="critical">The group has {count(members, "member")}. Stop its consumers first.</Notice>
      )}
    </>
  );
}
