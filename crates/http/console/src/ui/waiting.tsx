/** Shows whose messages wait, in a dialog that can drop them. */

import { withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { BacklogRow, Page } from "../api/types";
import { number } from "../format";

const LINES_MAX = 10;

/** A heading with its lines, or nothing if there are none. */
export function Lines({ title, lines }: { title: string; lines: string[] }) {
  if (lines.length === 0) return null;
  return (
    <div class="notice warning" role="status">
      {title}
      <ul>
        {lines.slice(0, LINES_MAX).map((line) => (
          <li key={line}>{line}</li>
        ))}
        {lines.length > LINES_MAX && <li>and {number(lines.length - LINES_MAX)} more</li>}
      </ul>
    </div>
  );
}

/** One consumer with its counts. */
export function backlogLine(row: BacklogRow): string {
  const counts = [
    `${row.waiting === null ? "an unknown number" : number(row.waiting)} waiting`,
    row.in_flight && `${number(row.in_flight)} in flight`,
    row.delayed && `${number(row.delayed)} delayed`,
    row.consumers !== null && `${row.consumers} connected`,
  ];
  return `${row.kind} ${row.reader}${row.topic ? ` on topic ${row.topic}` : ""}: ${counts.filter(Boolean).join(", ")}`;
}

/** Selects consumers. The kind `group` includes share groups, and `mqtt` both kinds of MQTT. */
export interface Consumers {
  topic?: string;
  kind?: string;
  reader?: string;
  only?(row: BacklogRow): boolean;
}

export const hasMessages = (row: BacklogRow) => Boolean(row.waiting !== 0 || row.in_flight || row.delayed);

export function Waiting({ topic, kind = "", reader, only = () => true }: Consumers) {
  const all = useResource<Page<BacklogRow>>(withQuery("backlogs", { topic, q: reader, limit: 1000 })).data?.items ?? [];
  const rows = all.filter((row) => row.kind.includes(kind) && (reader ?? row.reader) === row.reader && only(row));
  return <Lines title="This affects:" lines={rows.map(backlogLine)} />;
}
