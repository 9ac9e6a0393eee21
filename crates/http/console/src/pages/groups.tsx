/** The list of all groups, or of those that read one topic. */

import type { GroupRow } from "../api/types";
import { number, shellWord } from "../format";
import { groupLink } from "../route";
import { Badge, Empty, Heading } from "../ui/basics";
import { type Column, List } from "../ui/table";

const GROUP_COLUMNS: Column<GroupRow>[] = [
  { name: "Group", sort: "name", class: "wrap", cell: (it) => <a href={groupLink(it.name)}>{it.name}</a> },
  { name: "State", sort: "state", cell: (it) => <GroupState state={it.state} /> },
  { name: "Kind", class: "minor", cell: (it) => it.kind },
  { name: "Topics", class: "wrap minor", cell: (it) => it.topics.join(", ") },
  { name: "Lag", sort: "-lag", class: "num", cell: (it) => number(it.lag) },
];

export function GroupState({ state }: { state: string }) {
  return <Badge tone={({ Stable: "ok", Empty: "info" } as const)[state] ?? "warning"}>{state}</Badge>;
}

export function NoGroups({ topic = "greetings" }: { topic?: string }) {
  return <Empty command={`walser topic consume ${shellWord(topic)} --group readers`}>There are no groups yet.</Empty>;
}

export function GroupList({ topic }: { topic?: string }) {
  return (
    <List
      label="Groups"
      route="groups"
      query={{ topic }}
      search="Find a group"
      sort="-lag"
      columns={GROUP_COLUMNS}
      id={(it) => it.name}
      empty={<NoGroups topic={topic} />}
    />
  );
}

export function Groups() {
  return (
    <>
      <Heading title="Groups" />
      <GroupList />
    </>
  );
}
