/** Follows a topic. The broker limits the rate and the page keeps the newest records, so memory stays bounded. */

import { useEffect, useState } from "preact/hooks";
import { apiUrl, asError, get, path, withQuery } from "../api/client";
import { parseRecords } from "../api/decoded";
import type { StoredRecord } from "../api/types";
import { count, number } from "../format";
import { type Params, setParams } from "../route";
import { Badge, Button, Empty, Problem } from "../ui/basics";
import { RecordList } from "./list";

const RECORDS_PER_SECOND = 50;
const RECORDS_KEPT = 200;
const REDRAW_MS = 200;

interface Tail {
  state: "Connecting" | "Live" | "Stopped";
  /** Newest first. */
  records: StoredRecord[];
  received: number;
  skipped: number;
  error?: Error;
}

const START: Tail = { state: "Connecting", records: [], received: 0, skipped: 0 };

/** Reports the tail until the returned function is called. After a lost connection, the browser resumes by itself. */
function follow(topic: string, match: Params, onTail: (tail: Tail) => void): () => void {
  const source = new EventSource(
    apiUrl(withQuery(path`topics/${topic}/follow`, { ...match, from: "end", rate: RECORDS_PER_SECOND })),
  );
  let tail = START;
  const update = (change: Partial<Tail>) => {
    tail = { ...tail, ...change };
  };
  const fail = (error: unknown) => {
    source.close();
    update({ state: "Stopped", error: asError(error) });
  };
  source.addEventListener("ready", () => update({ state: "Live" }));
  source.addEventListener("message", ({ data }) =>
    update({
      records: [parseRecords<StoredRecord>(data), ...tail.records].slice(0, RECORDS_KEPT),
      received: tail.received + 1,
    }),
  );
  source.addEventListener("skipped", ({ data }) => update({ skipped: tail.skipped + JSON.parse(data).records }));
  source.addEventListener("failure", ({ data }) => fail(JSON.parse(data).message));
  source.addEventListener("error", () => {
    update({ state: "Connecting" });
    if (source.readyState !== EventSource.CLOSED) return;
    // The browser hides why the broker refused. A search with the same filter gets the reason.
    get(withQuery(path`topics/${topic}/records`, { ...match, limit: 1 })).then(
      () => fail("The broker refused the stream. Try again later."),
      fail,
    );
  });
  const timer = setInterval(() => onTail(tail), REDRAW_MS);
  return () => {
    source.close();
    clearInterval(timer);
  };
}

/** Follows one filter: give the component a new `key` for another. */
export function Live({ topic, match, onSent }: { topic: string; match: Params; onSent(): void }) {
  const [{ state, records, received, skipped, error }, setTail] = useState(START);
  const [frozen, setFrozen] = useState<StoredRecord[]>();
  const [filter] = useState(match);
  useEffect(() => follow(topic, filter, setTail), [topic, filter]);
  return (
    <>
      <div class="row">
        <Badge tone={state === "Live" && !frozen ? "ok" : "warning"}>{frozen ? "Paused" : state}</Badge>
        <p class="grow muted">
          {count(received, "record")} received
          {skipped > 0 && `, ${number(skipped)} skipped above ${RECORDS_PER_SECOND} per second`}. The newest{" "}
          {RECORDS_KEPT} stay here.
        </p>
        <Button kind="link" onClick={() => setFrozen(frozen ? undefined : records)}>
          {frozen ? "Resume" : "Pause"}
        </Button>
        <Button kind="link" onClick={() => setParams({ follow: null })}>
          Stop following
        </Button>
      </div>
      <Problem error={error} />
      <RecordList
        topic={topic}
        records={frozen ?? records}
        mark={match.contains}
        onSent={onSent}
        onUnfold={() => setFrozen(frozen ?? records)}
      />
      {received === 0 && !error && <Empty>Waiting for new records…</Empty>}
    </>
  );
}
