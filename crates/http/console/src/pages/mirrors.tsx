/** The mirrors of other clusters: their problems, and the lag of each partition. */

import { path, send } from "../api/client";
import { useResource } from "../api/hooks";
import type { Mirror, Mirrors as MirrorList, MirrorPartition } from "../api/types";
import { NONE, number } from "../format";
import { topicLink } from "../route";
import { Badge, Command, Empty, Facts, Heading, Loaded, Notice, Section } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { type Column, Table } from "../ui/table";

/** A source with thousands of topics can have as many problems. */
const PROBLEMS_MAX = 10;

const hasReason = (it: MirrorPartition) => Number(it.reason !== null);

const COLUMNS: Column<MirrorPartition>[] = [
  { name: "Topic", class: "wrap", cell: ({ topic }) => <a href={topicLink(topic)}>{topic}</a> },
  { name: "Partition", class: "num", cell: (it) => it.partition },
  { name: "State", cell: (it) => <Badge tone={it.reason ? "warning" : "info"}>{it.state}</Badge> },
  { name: "Lag", class: "num", cell: (it) => number(it.lag) },
  { name: "Seconds behind", class: "num minor", cell: (it) => number(it.lag_seconds) },
  { name: "Reason", class: "wrap minor", cell: (it) => it.reason ?? NONE },
];

export function Mirrors() {
  const mirrors = useResource<MirrorList>("mirrors");
  const empty = <Empty command="walser mirror create old --topics '*' --groups '*'">There is no mirror.</Empty>;
  return (
    <>
      <Heading title="Mirrors" />
      <Loaded of={mirrors}>
        {({ items }) => (items.length ? items.map((it) => <OneMirror key={it.name} mirror={it} />) : empty)}
      </Loaded>
    </>
  );
}

function OneMirror({ mirror }: { mirror: Mirror }) {
  const { name, source, stage, problems } = mirror;
  const isFollowing = source !== "" && (stage === "copying" || stage === "paused");
  const verb = stage === "paused" ? "Resume" : "Pause";
  const change = () => send("POST", path`mirrors/${name}/${verb.toLowerCase()}`).then(() => "Done.");
  const action = isFollowing && (
    <Action text={verb} title={`${verb} ${name}`}>
      <ActionForm verb={verb} run={change}>
        <p>A paused mirror copies nothing, while its source keeps deleting old records.</p>
      </ActionForm>
    </Action>
  );

  return (
    <Section title={name} actions={action}>
      <Facts
        of={{
          Source: source || "a backup",
          Stage: stage,
          Topics: mirror.topics.join(", ") || NONE,
          Groups: mirror.groups.join(", ") || NONE,
          Problems: problems.length,
        }}
      />
      {problems.slice(0, PROBLEMS_MAX).map((problem) => (
        <Notice key={problem} tone="warning">
          {problem}
        </Notice>
      ))}
      <Table
        label={`Partitions of ${name}`}
        columns={COLUMNS}
        rows={[...mirror.partitions].sort((one, other) => hasReason(other) - hasReason(one))}
        id={(it) => `${it.topic}-${it.partition}`}
        empty="It copies no topic so far."
      />
      {isFollowing && <Command text={`walser mirror promote ${name} --dry-run`} />}
    </Section>
  );
}
