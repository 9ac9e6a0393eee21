/** Deletes the oldest records of a topic, after a preview. */

import { path, send } from "../api/client";
import type { Trimmed } from "../api/types";
import { count, number, sum } from "../format";
import { Notice } from "../ui/basics";
import { ActionForm } from "../ui/dialog";
import { Field, optionalNumber, Select, useAnswerTo, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { hasMessages, Waiting } from "../ui/waiting";

const LIMITS = [
  ["time", "Records before a time"],
  ["offset", "Records before an offset"],
  ["end", "All records"],
] as const;

const COLUMNS: Column<Trimmed["partitions"][number]>[] = [
  { name: "Partition", cell: (it) => it.partition },
  { name: "First offset", class: "num", cell: (it) => it.start },
  { name: "Afterwards", class: "num", cell: (it) => <strong>{it.new_start}</strong> },
  { name: "Records", class: "num", cell: (it) => number(it.new_start - it.start) },
];

const deleted = ({ partitions }: Trimmed) =>
  count(
    sum(partitions, (it) => it.new_start - it.start),
    "record",
  );

export function Trim({ topic, onDone }: { topic: string; onDone(): void }) {
  const [form, bind] = useFields({ limit: "time", time: "", offset: "", partition: "" });
  const before = { time: `@${Date.parse(form.time)}`, offset: form.offset, end: "end" }[form.limit];
  const request = { before, partition: optionalNumber(form.partition) };
  const [preview, setPreview] = useAnswerTo<Trimmed>(request);
  const route = path`topics/${topic}/trim`;
  const run = async () => {
    if (!preview) {
      setPreview(await send<Trimmed>("POST", route, { ...request, dry_run: true }));
      return undefined;
    }
    // The offsets of the preview, so that records which have arrived since stay.
    for (const { partition, start, new_start } of preview.partitions) {
      if (new_start > start) await send("POST", route, { partition, before: `${new_start}` });
    }
    onDone();
    return `Deleted ${deleted(preview)}.`;
  };
  return (
    <ActionForm verb={preview ? "Delete" : "Preview"} danger={Boolean(preview)} run={run}>
      <div class="fields">
        <Select label="Delete" options={LIMITS} {...bind("limit")} />
        {form.limit === "time" && (
          <Field label="Local time" type="datetime-local" step={1} required {...bind("time")} />
        )}
        {form.limit === "offset" && <Field label="Offset" type="number" min={0} required {...bind("offset")} />}
        <Field label="Partition" type="number" min={0} placeholder="all" {...bind("partition")} />
      </div>
      {preview && (
        <>
          <Table label="Changes" columns={COLUMNS} rows={preview.partitions} id={(it) => it.partition} pageSize={8} />
          <Notice tone="warning">This deletes up to {deleted(preview)}. You cannot undo it.</Notice>
          <Waiting topic={topic} only={hasMessages} />
        </>
      )}
    </ActionForm>
  );
}
