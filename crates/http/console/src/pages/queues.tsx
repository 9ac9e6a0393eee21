/** The queues of a group: how many records are in which state. */

import { path, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { Queues } from "../api/types";
import { number, sum } from "../format";
import { topicLink } from "../route";
import { Facts, Loaded, Notice } from "../ui/basics";
import { type Column, Table } from "../ui/table";

const STATES = { Ready: "ready", Held: "held", Retrying: "retrying", Delayed: "delayed", Dead: "dead" } as const;

const COLUMNS: Column<Queues["items"][number]>[] = [
  { name: "Topic", class: "wrap", cell: (it) => <a href={topicLink(it.topic)}>{it.topic}</a> },
  { name: "Partition", class: "num", cell: (it) => it.partition },
  ...Object.entries(STATES).map(([name, state]) => ({
    name,
    class: "num",
    cell: (it: Queues["items"][number]) => number(it[state]),
  })),
];

export function QueueList({ group }: { group: string }) {
  const queues = useResource<Queues>(path`groups/${group}/queues`);
  return (
    <Loaded of={queues}>
      {({ items, dead_letter_topic }) => {
        const total = (state: (typeof STATES)[keyof typeof STATES]) =>
          number(items.some((it) => it[state] === null) ? null : sum(items, (it) => it[state] ?? 0));
        const totals = Object.fromEntries(Object.entries(STATES).map(([name, state]) => [name, total(state)]));
        const letters = dead_letter_topic && withQuery(path`#/dead-letters/${dead_letter_topic}`, { group });
        return (
          <>
            <Facts of={{ ...totals, ...(letters && { Dead: <a href={letters}>{total("dead")}</a> }) }} />
            {items.some((it) => it.estimated) && <Notice tone="info">Some counts are estimates.</Notice>}
            <Table
              label="Queues"
              columns={COLUMNS}
              rows={items}
              id={(it) => `${it.topic}-${it.partition}`}
              empty="The group has no queues."
            />
          </>
        );
      }}
    </Loaded>
  );
}
