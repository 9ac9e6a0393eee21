/** A table of records, each of which unfolds to its contents and actions. Fields of JSON values can be columns. */

import { useMemo } from "preact/hooks";
import { apiUrl, path } from "../api/client";
import type { StoredRecord } from "../api/types";
import { bytes, shellWord, time } from "../format";
import { recordLink, setParams, useRoute } from "../route";
import { Button, Copy } from "../ui/basics";
import { Action } from "../ui/dialog";
import { type Column, Table } from "../ui/table";
import { visible } from "./bytes";
import { Contents, Preview, SidePreview } from "./contents";
import { fields, parse } from "./json";
import { Produce } from "./produce";

/** The first so many records suggest at most so many columns. */
const SAMPLED = 10;
const SUGGESTED = 16;

interface RecordListProps {
  topic: string;
  records: StoredRecord[];
  /** The text that was searched for. */
  mark?: string;
  onSent(): void;
  onUnfold?(): void;
}

/** A comma separates the paths in the address. */
const pack = (name: string) => name.replaceAll(",", "\n");
const unpack = (name: string) => name.replaceAll("\n", ",");

export function RecordList({ topic, records, mark, onSent, onUnfold }: RecordListProps) {
  const chosen = useRoute().params.columns?.split(",").map(unpack) ?? [];
  const known = useMemo(() => new WeakMap<StoredRecord, Map<string, string>>(), []);
  const fieldsOf = (record: StoredRecord) => {
    const found = known.get(record) ?? new Map(fields(parse(record.value_json ?? record.value)));
    known.set(record, found);
    return found;
  };
  const seen = new Set(records.slice(0, SAMPLED).flatMap((it) => [...fieldsOf(it).keys()]));
  const offered = [...new Set([...[...seen].slice(0, SUGGESTED), ...chosen])].filter(Boolean);
  const toggle = (name: string) => {
    const next = chosen.includes(name) ? chosen.filter((it) => it !== name) : [...chosen, name];
    setParams({ columns: next.map(pack).join() || null });
  };
  const columns: Column<StoredRecord>[] = [
    { name: "Time", class: "minor muted", cell: (it) => time(it.timestamp) },
    { name: "Partition", class: "num minor", cell: (it) => it.partition },
    { name: "Offset", class: "num minor", cell: (it) => it.offset },
    { name: "Key", class: "short", cell: (it) => <SidePreview record={it} side="key" mark={mark} /> },
    ...chosen.map((name) => ({
      name: visible(`value.${name}`),
      class: "short",
      cell: (it: StoredRecord) => fieldsOf(it).has(name) && <Preview text={fieldsOf(it).get(name)} mark={mark} />,
    })),
    { name: "Value", class: "clip", cell: (it) => <SidePreview record={it} side="value" mark={mark} /> },
  ];
  const detail = (record: StoredRecord) => {
    const { partition, offset, timestamp } = record;
    return (
      <div class="stack">
        <div class="row">
          <small class="grow">
            Partition {partition}, offset {offset}, {bytes(record.size)}, {time(timestamp)} ({timestamp})
          </small>
          <Copy text={new URL(recordLink(topic, partition, offset), location.href).href}>Copy link</Copy>
          <Copy text={`walser topic consume ${shellWord(topic)} -p ${partition} --from ${offset} --max 1`}>
            Copy command
          </Copy>
          <a href={apiUrl(path`topics/${topic}/partitions/${partition}/records/${offset}/value`)} download>
            Download value
          </a>
          <Action text="Resend">
            <Produce topic={topic} like={record} onSent={onSent} />
          </Action>
        </div>
        <Contents record={record} />
      </div>
    );
  };
  return (
    <>
      {offered.length > 0 && (
        <div class="row">
          <small>Show as a column</small>
          {offered.map((name) => (
            <Button
              key={name}
              kind="link"
              label={`Column ${name}`}
              aria-pressed={chosen.includes(name)}
              onClick={() => toggle(name)}
            >
              {visible(name.slice(0, 40))}
            </Button>
          ))}
        </div>
      )}
      <Table
        label="Records"
        columns={columns}
        rows={records}
        id={(it) => `${it.partition}:${it.offset}`}
        detail={detail}
        onUnfold={onUnfold}
        pageSize={500}
      />
    </>
  );
}
