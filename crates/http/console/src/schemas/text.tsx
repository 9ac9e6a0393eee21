/** Shows a schema, or how two differ. Their content only ever becomes text nodes. */

import { useMemo } from "preact/hooks";
import type { SchemaVersion } from "../api/registry";
import { count, number } from "../format";
import { visible } from "../records/bytes";
import { Empty, Notice } from "../ui/basics";
import { difference, linesOf } from "./diff";

const LINES_SHOWN = 5000;

function Cut({ lines }: { lines: number }) {
  if (lines <= LINES_SHOWN) return null;
  return (
    <small>
      These are the first {number(LINES_SHOWN)} of {number(lines)} lines. Download the schema to get all of it.
    </small>
  );
}

export function SchemaText({ of }: { of: SchemaVersion }) {
  const lines = useMemo(() => linesOf(of), [of]);
  return (
    <section class="stack" aria-label="Schema">
      <pre class="card padded schema">{visible(lines.slice(0, LINES_SHOWN).join("\n"))}</pre>
      <Cut lines={lines.length} />
    </section>
  );
}

/** Two versions can differ in their references alone, so those count as lines too. */
const compared = (of: SchemaVersion) =>
  (of.references ?? []).map((it) => `reference ${it.name}: ${it.subject}, version ${it.version}`).concat(linesOf(of));

export function Difference({ old, next }: { old: SchemaVersion; next: SchemaVersion }) {
  const { lines, isShortest } = useMemo(() => difference(compared(old), compared(next)), [old, next]);
  const [added = 0, removed = 0] = ["+", "-"].map((wanted) => lines.filter(([sign]) => sign === wanted).length);
  if (added + removed === 0) return <Empty>Both versions have the same lines.</Empty>;
  return (
    <section class="stack" aria-label="Difference">
      <p class="muted">
        From version {old.version} to version {next.version}: {count(added, "line")} added, {number(removed)} removed.
      </p>
      {!isShortest && (
        <Notice tone="warning">
          The versions differ too much to match their lines. All lines from the first change to the last are marked.
        </Notice>
      )}
      <pre class="card padded schema">
        {lines.slice(0, LINES_SHOWN).map(([sign, text], at) => (
          <div key={at} class={{ "+": "ok", "-": "critical", "…": "muted", " ": undefined }[sign]}>
            {`${sign} ${visible(text)}`}
          </div>
        ))}
      </pre>
      <Cut lines={lines.length} />
    </section>
  );
}
