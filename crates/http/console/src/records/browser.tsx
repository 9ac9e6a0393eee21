/** Searches a topic. The broker filters; the page shows how much it has read and stops it at a budget. */

import { useState } from "preact/hooks";
import { path, withQuery } from "../api/client";
import { recordLine } from "../api/decoded";
import { useScan } from "../api/hooks";
import type { Found, StoredRecord } from "../api/types";
import { bytes, count, number, shellWord, sum, time } from "../format";
import { type Params, setParams, useRoute } from "../route";
import { Button, Empty, Notice, Problem, saveFile } from "../ui/basics";
import { Field, Form, Select, useFields } from "../ui/form";
import { RecordList } from "./list";
import { Live } from "./live";

/** How long the broker searches before the user has to ask for more. */
const BUDGET_MS = 10_000;
const STARTS = [
  ["newest", "Newest"],
  ["start", "Oldest"],
  ["time", "A time"],
  ["offset", "An offset"],
] as const;
const FILTER_HINT =
  "Fields: key, value, value.a.b, value.list[*].c, header.NAME, partition, offset, timestamp, size. Operators: == != < <= > >= contains ~ and or not.";

interface BrowserProps {
  topic: string;
  /** How many offsets the topic holds. */
  offsets: number;
  /** Counts the records sent from this page. Each repeats the search. */
  sent: number;
  onSent(): void;
}

export function Browser({ topic, offsets, sent, onSent }: BrowserProps) {
  const { params } = useRoute();
  const { contains, key, message_key, filter, partition, from, limit, follow } = params;
  const match = { contains, key, message_key, filter, partition };
  const [round, setRound] = useState(0);
  const search = (next: Params) => {
    setParams(next);
    setRound(round + 1);
  };
  return (
    <>
      <SearchForm params={params} onSearch={search} />
      {follow ? (
        <Live key={JSON.stringify([match, round])} topic={topic} match={match} onSent={onSent} />
      ) : (
        <Results
          key={JSON.stringify([match, from, limit, round, sent])}
          topic={topic}
          offsets={offsets}
          query={{ ...match, from }}
          limit={Number(limit ?? 50)}
          onSent={onSent}
        />
      )}
    </>
  );
}

function toFields({ from = "newest", limit = "50", ...given }: Params) {
  const { contains = "", key = "", message_key = "", filter = "", partition = "" } = given;
  const at = from.startsWith("@") ? time(Number(from.slice(1))).replace(" ", "T") : "";
  const offset = /^\d+$/.test(from) ? from : "";
  const start = (at && "time") || (offset && "offset") || from;
  return { contains, key, message_key, filter, partition, limit, at, offset, start };
}

function SearchForm({ params, onSearch }: { params: Params; onSearch(params: Params): void }) {
  const [{ start, at, offset, ...form }, bind] = useFields(toFields(params));
  const [showsAll, setShowsAll] = useState(false);
  const from = { time: at && `@${Date.parse(at)}`, offset, start }[start];
  const search = (follow?: string) => onSearch({ ...form, contains: form.contains.trim(), from, follow });
  return (
    <Form verb="Search" inline onSubmit={() => search()}>
      <Field label="Contains" type="search" placeholder="Key, value or header" {...bind("contains")} />
      <Select label="Start from" options={STARTS} {...bind("start")} />
      {start === "time" && <Field label="Local time" type="datetime-local" step={1} required {...bind("at")} />}
      {start === "offset" && <Field label="Offset" type="number" min={0} required {...bind("offset")} />}
      <Field label="Partition" type="number" min={0} placeholder="all" {...bind("partition")} />
      <Select label="Show" options={["10", "50", "200", "500"]} {...bind("limit")} />
      {showsAll || params.key || params.message_key || params.filter ? (
        <div class="fields second">
          <Field
            label="Filter"
            type="search"
            placeholder={'value.total > 100 and header.source == "web"'}
            hint={FILTER_HINT}
            {...bind("filter")}
          />
          <Field label="Exact key" {...bind("key")} />
          <Field label="RocketMQ key" {...bind("message_key")} />
        </div>
      ) : (
        <Button onClick={() => setShowsAll(true)}>More filters</Button>
      )}
      <Button onClick={() => search("true")}>Follow</Button>
    </Form>
  );
}

function Results({
  topic,
  offsets,
  query,
  limit,
  onSent,
}: Omit<BrowserProps, "sent"> & { query: Params; limit: number }) {
  const scan = useScan<Found>(
    (cursor) => withQuery(path`topics/${topic}/records`, { ...query, limit, cursor }),
    (steps) =>
      steps.at(-1)?.stopped === "limit" ||
      sum(steps, (it) => it.records.length) >= limit ||
      sum(steps, (it) => it.scanned.ms) >= BUDGET_MS,
  );
  const records = scan.steps.flatMap((step) => step.records);
  const scanned = (what: keyof Found["scanned"]) => sum(scan.steps, (step) => step.scanned[what]);
  const remaining = scan.steps.at(-1)?.remaining;
  // A link to a record has only its partition and its offset.
  const isLink = query.partition && Object.values(query).filter(Boolean).length === 2;
  const isMissing = isLink && (records[0]?.offset ?? 0) > Number(query.from);
  if (scan.error && remaining === undefined) return <Problem error={scan.error} />;
  if (!scan.hasMore && records.length === 0 && !Object.values(query).some(Boolean)) {
    if (offsets > 0) {
      return <Empty>No record can be read now. This topic has only delayed, uncommitted or removed ones.</Empty>;
    }
    return <Empty command={`echo hello | walser topic produce ${shellWord(topic)}`}>This topic has no records.</Empty>;
  }
  return (
    <>
      <div class="row">
        <p class="grow muted" role="status">
          <strong>{count(records.length, "record")} found.</strong> Scanned {number(scanned("records"))} (
          {bytes(scanned("bytes"))}) in {number(scanned("ms"))} ms
          {scan.hasMore
            ? `, ${number(remaining ?? null)} to go. A search pauses after ${BUDGET_MS / 1000} s.`
            : " and reached the end."}
        </p>
        {scan.running && (
          <Button kind="link" onClick={scan.stop}>
            Stop
          </Button>
        )}
        {records.length > 0 && (
          <Button kind="link" onClick={() => save(topic, records)}>
            Export
          </Button>
        )}
      </div>
      {scan.running && (
        <progress aria-label="Scanned" value={scanned("records")} max={scanned("records") + (remaining ?? 1)} />
      )}
      {isMissing && <Notice tone="warning">There is no record at offset {query.from}. Later ones follow.</Notice>}
      <RecordList topic={topic} records={records} mark={query.contains} onSent={onSent} />
      <Problem error={scan.error} />
      {!scan.hasMore && records.length === 0 && <Empty>No record matches.</Empty>}
      {scan.hasMore && !scan.running && (
        <div class="row">
          <Button onClick={scan.more}>Search further</Button>
        </div>
      )}
    </>
  );
}

function save(topic: string, records: StoredRecord[]): void {
  // Producing the file again keeps the order of each partition.
  const ordered = [...records].sort((a, b) => a.partition - b.partition || a.offset - b.offset);
  saveFile(`${topic}.ndjson`, ordered.map(recordLine));
}
