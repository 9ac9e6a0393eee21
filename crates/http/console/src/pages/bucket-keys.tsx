/** The keys of a key-value bucket of JetStream, with the beginning of each value. */

import { path } from "../api/client";
import type { BucketKey } from "../api/types";
import { bytes, time } from "../format";
import { setParams, useRoute } from "../route";
import { Badge } from "../ui/basics";
import { Field } from "../ui/form";
import { type Column, CursorList } from "../ui/table";

const COLUMNS: Column<BucketKey>[] = [
  { name: "Key", class: "wrap", cell: (it) => it.key },
  { name: "Value", class: "clip", cell: (it) => (it.deleted ? <Badge>deleted</Badge> : it.preview) },
  { name: "Revision", class: "num", cell: (it) => it.revision },
  { name: "Size", class: "num minor", cell: (it) => bytes(it.bytes) },
  { name: "Time", class: "minor muted", cell: (it) => time(it.timestamp) },
];

export function BucketKeys({ bucket }: { bucket: string }) {
  const { prefix = "" } = useRoute().params;
  return (
    <>
      <div class="fields">
        <Field
          label="Key prefix"
          type="search"
          value={prefix}
          onValue={(prefix) => setParams({ prefix, cursor: null })}
        />
      </div>
      <CursorList
        label="Keys"
        route={path`buckets/${bucket}/keys`}
        query={{ prefix }}
        columns={COLUMNS}
        id={(it) => it.key}
        empty="There is no such key."
      />
    </>
  );
}
