/** A table of records, each of which unfolds to its contents and actions. */

import { apiUrl, path } from "../api/client";
import type { StoredRecord } from "../api/types";
import { bytes, shellWord, time } from "../format";
import { recordLink } from "../route";
import { Copy } from "../ui/basics";
import { Action } from "../ui/dialog";
import { type Column, Table } from "../ui/table";
import { Contents, Preview } from "./contents";
import { Produce } from "./produce";

interface RecordListProps {
  topic: string;
  records: StoredRecord[];
  /** The text that was searched for. */
  mark?: string;
  onSent(): void;
  onUnfold?(): void;
}

export function RecordList({ topic, records, mark, onSent, onUnfold }: RecordListProps) {
  const columns: Column<StoredRecord>[] = [
    { name: "Time", class: "minor muted", cell: (it) => time(it.timestamp) },
    { name: "Partition", class: "num minor", cell: (it) => it.partition },
    { name: "Offset", class: "num minor", cell: (it) => it.offset },
    { name: "Key", class: "short", cell: (it) => <Preview text={it.key} base64={it.key_base64} mark={mark} /> },
    { name: "Value", class: "clip", cell: (it) => <Preview text={it.value} base64={it.value_base64} mark={mark} /> },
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
    <Table
      label="Records"
      columns={columns}
      rows={records}
      id={(it) => `${it.partition}:${it.offset}`}
      detail={detail}
      onUnfold={onUnfold}
      pageSize={500}
    />
  );
}
