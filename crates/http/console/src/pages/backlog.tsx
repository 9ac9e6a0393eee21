/** What every reader has not finished, in all protocols. */

import { readable } from "../amqp/names";
import type { BacklogRow } from "../api/types";
import { age, NONE, number, time } from "../format";
import { setParams, topicLink, useRoute } from "../route";
import { Button, Heading, Tabs } from "../ui/basics";
import { Select } from "../ui/form";
import { type Column, List } from "../ui/table";
import { Flow } from "./flow";
import { KINDS, kindText, known, ReaderName, readerId, waitingText } from "./readers";

function topicCell({ reader, kind, topic }: BacklogRow) {
  if (!topic) return NONE;
  // A second link with the name of the queue would seem to lead to the queue.
  const isOwn = kind === "queue" && topic !== reader;
  return <a href={topicLink(topic)}>{isOwn ? "its own" : readable(topic)}</a>;
}

export const BACKLOG_COLUMNS: Column<BacklogRow>[] = [
  {
    name: "Name",
    class: "wrap",
    cell: (it) => (
      <>
        <ReaderName of={it} />
        {it.warning && (
          <div>
            <small>Mixed: {it.warning}.</small>
          </div>
        )}
        {it.behind_transaction && (
          <div>
            <small>It may wait for an open transaction.</small>
          </div>
        )}
      </>
    ),
  },
  { name: "Kind", cell: (it) => kindText(it.kind) },
  {
    name: "Topic",
    class: "wrap minor",
    cell: topicCell,
  },
  { name: "Waiting", class: "num", cell: waitingText },
  { name: "In flight", class: "num minor", cell: (it) => known(it.in_flight) },
  { name: "Delayed", class: "num minor", cell: (it) => number(it.delayed) },
  {
    name: "Oldest",
    class: "num minor",
    cell: ({ oldest }) => (oldest === null ? NONE : <span title={time(oldest)}>{age(oldest)}</span>),
  },
  { name: "Consumers", class: "num minor", cell: (it) => known(it.consumers) },
  { name: "Dead letters", class: "num minor", cell: (it) => number(it.dead_letters) },
];

export function Backlog({ tab }: { tab?: string }) {
  return (
    <>
      <Heading title="Backlog" />
      <Tabs base="#/backlog" current={tab} of={{ Backlogs: <Readers />, Flow: <Flow /> }} />
    </>
  );
}

function Readers() {
  const { kind = "", topic } = useRoute().params;
  return (
    <>
      <List
        label="Backlogs"
        route="backlogs"
        query={{ kind, topic }}
        search="Find a backlog"
        columns={BACKLOG_COLUMNS}
        id={readerId}
        empty={kind || topic ? "No backlog matches." : "There are no groups, queues or sessions yet."}
      >
        <Select
          label="Kind"
          options={[["", "all"], ...Object.entries(KINDS)]}
          value={kind}
          onValue={(kind) => setParams({ kind, offset: null })}
        />
        {topic && (
          <Button onClick={() => setParams({ topic: null, offset: null })}>
            All topics, not only {readable(topic)}
          </Button>
        )}
      </List>
      <p class="muted">
        The longest backlogs come first. “?” marks an unknown count, and “~” a count that may be too high.
      </p>
    </>
  );
}
