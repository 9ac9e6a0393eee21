/** Dead letters: their topics, and the open letters of one topic, grouped by error. */

import { useState } from "preact/hooks";
import { readable } from "../amqp/names";
import { path, withQuery } from "../api/client";
import { useScan } from "../api/hooks";
import type { Letter, LetterErrors, Letters, TopicRow } from "../api/types";
import { bytes, NONE, number, sum, time } from "../format";
import { Contents, SidePreview } from "../records/contents";
import { type Params, recordLink, setParams, useRoute } from "../route";
import { Button, Empty, Heading, Problem, Section } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Check, Field, Form, useFields } from "../ui/form";
import { type Column, List, Table } from "../ui/table";
import { Settle } from "./settle";

type Cause = LetterErrors["errors"][number];

const LETTERS_AT_ONCE = 50;
/** Counting pauses after this many steps of about a second. */
const STEPS_AT_ONCE = 10;

const TOPIC_COLUMNS: Column<TopicRow>[] = [
  { name: "Topic", class: "wrap", cell: (it) => <a href={path`#/dead-letters/${it.name}`}>{readable(it.name)}</a> },
  { name: "Open dead letters", class: "num", cell: (it) => number(it.open_letters ?? null) },
  { name: "Total", class: "num minor", cell: (it) => number(it.records) },
  { name: "Size", class: "num minor", cell: (it) => bytes(it.bytes) },
];

const CAUSE_COLUMNS: Column<Cause>[] = [
  {
    name: "Error",
    class: "wrap",
    cell: ({ reason, group, source }) => (
      <Button kind="link" onClick={() => setParams({ reason, group, source })}>
        {reason || "No reason given"}
      </Button>
    ),
  },
  { name: "Group", class: "wrap minor", cell: (it) => it.group ?? NONE },
  { name: "Source", class: "wrap minor", cell: (it) => readable(it.source) },
  { name: "Newest", class: "minor muted", cell: (it) => time(it.newest) },
  { name: "Dead letters", class: "num", cell: (it) => number(it.letters) },
];

export function DeadLetterTopics() {
  const empty = (
    <Empty command="walser config explain errors.deadletterqueue.topic.name">
      There are no dead-letter topics. A share group can send failed records to one.
    </Empty>
  );
  return (
    <>
      <Heading title="Dead letters" />
      <List
        label="Dead-letter topics"
        route="dead-letters"
        columns={TOPIC_COLUMNS}
        id={(it) => it.name}
        empty={empty}
      />
    </>
  );
}

export function DeadLetters({ topic }: { topic: string }) {
  const route = path`dead-letters/${topic}`;
  const { reason, group, source } = useRoute().params;
  const filter = { reason, group, source };
  const [round, setRound] = useState(0);
  const reload = () => setRound((round) => round + 1);
  return (
    <>
      <Heading title={readable(topic)} parent={["Dead letters", "#/dead-letters"]}>
        <Button onClick={reload}>Refresh</Button>
      </Heading>
      <Causes key={round} route={route} />
      <LetterList key={JSON.stringify([round, filter])} route={route} filter={filter} onSettled={reload} />
    </>
  );
}

const causeId = (it: Cause) => JSON.stringify([it.reason, it.group, it.source]);

function Causes({ route }: { route: string }) {
  const scan = useScan<LetterErrors>(
    (cursor) => withQuery(route, { cursor }),
    (steps) => steps.length >= STEPS_AT_ONCE,
  );
  const causes = new Map<string, Cause>();
  for (const cause of scan.steps.flatMap((step) => step.errors)) {
    const { letters = 0, newest = 0 } = causes.get(causeId(cause)) ?? {};
    causes.set(causeId(cause), { ...cause, letters: letters + cause.letters, newest: Math.max(newest, cause.newest) });
  }
  const rows = [...causes.values()].sort((a, b) => b.letters - a.letters);
  return (
    <>
      <Problem error={scan.error} />
      <Table label="Errors" columns={CAUSE_COLUMNS} rows={rows} id={causeId} pageSize={10} />
      {scan.running && <p class="loading">Counting…</p>}
      {!scan.running && !scan.error && scan.hasMore && (
        <div class="row">
          The counts are incomplete. <Button onClick={scan.more}>Count more</Button>
        </div>
      )}
    </>
  );
}

const letterId = (it: Letter) => `${it.partition}:${it.offset}`;

function LetterList({ route, filter, onSettled }: { route: string; filter: Params; onSettled(): void }) {
  const scan = useScan<Letters>(
    (cursor) => withQuery(`${route}/letters`, { ...filter, limit: LETTERS_AT_ONCE, cursor }),
    (steps) => steps.length >= STEPS_AT_ONCE || sum(steps, (step) => step.items.length) >= LETTERS_AT_ONCE,
  );
  const letters = scan.steps.flatMap((step) => step.items);
  const [selected, setSelected] = useState<Letter[]>([]);
  const select = (letter: Letter, on: boolean) =>
    setSelected(on ? [...selected, letter] : selected.filter((it) => it !== letter));
  const columns: Column<Letter>[] = [
    {
      name: "Select",
      cell: (it) => (
        <Check checked={selected.includes(it)} onCheck={(on) => select(it, on)}>
          <span class="unseen">Select {letterId(it)}</span>
        </Check>
      ),
    },
    { name: "Time", class: "minor muted", cell: (it) => time(it.timestamp) },
    {
      name: "Source",
      class: "minor",
      cell: (it) => (
        <a href={recordLink(it.source, it.source_partition, it.source_offset)}>
          {readable(it.source)}-{it.source_partition} at {it.source_offset}
        </a>
      ),
    },
    { name: "Deliveries", class: "num minor", cell: (it) => number(it.deliveries) },
    {
      name: "Value",
      class: "clip",
      cell: ({ record }) => (record ? <SidePreview record={record} side="value" /> : "The record is not available."),
    },
  ];
  const isFiltered = Object.values(filter).some(Boolean);
  const [scope, which] =
    selected.length > 0
      ? [`${selected.length} selected`, { letters: selected.map(({ partition, offset }) => ({ partition, offset })) }]
      : [isFiltered ? "all that match" : "all", filter];
  const actions = (["Discard", "Redrive"] as const).map((verb) => (
    <Action
      key={verb}
      text={`${verb} ${scope}`}
      kind={verb === "Redrive" ? "primary" : undefined}
      disabled={letters.length === 0}
    >
      <Settle verb={verb} route={route} which={which} onSettled={onSettled} />
    </Action>
  ));
  const detail = ({ reason, group, record }: Letter) => (
    <div class="stack">
      <p>
        Group {group ?? NONE} failed: {reason ?? NONE}
      </p>
      {record && <Contents record={record} />}
    </div>
  );
  return (
    <Section title="Open dead letters" actions={actions}>
      <Filter filter={filter} isSet={isFiltered} />
      <Problem error={scan.error} />
      <Table
        label="Dead letters"
        columns={columns}
        rows={letters}
        id={letterId}
        detail={detail}
        pageSize={500}
        empty={!scan.hasMore && (isFiltered ? "No open dead letter matches." : "There are no open dead letters.")}
      />
      {scan.running ? (
        <p class="loading">Loading…</p>
      ) : (
        scan.hasMore && (
          <div class="row">
            <Button onClick={scan.more}>Load more</Button>
          </div>
        )
      )}
    </Section>
  );
}

function Filter({ filter: { reason = "", group = "", source = "" }, isSet }: { filter: Params; isSet: boolean }) {
  const [form, bind] = useFields({ reason, group, source });
  return (
    <Form verb="Filter" inline onSubmit={() => setParams(form)}>
      <Field label="Error contains" type="search" {...bind("reason")} />
      <Field label="Group" {...bind("group")} />
      <Field label="Source topic" {...bind("source")} />
      {isSet && <Button onClick={() => setParams({ reason: null, group: null, source: null })}>Clear</Button>}
    </Form>
  );
}
