/** Redrives or discards dead letters in steps, after a dry run. Closing the dialog stops after the current step. */

import { useLayoutEffect, useState } from "preact/hooks";
import { send } from "../api/client";
import type { Settled } from "../api/types";
import { count, number } from "../format";
import { Notice } from "../ui/basics";
import { ActionForm } from "../ui/dialog";
import { Field, useAnswerTo } from "../ui/form";

interface SettleProps {
  verb: "Redrive" | "Discard";
  route: string;
  /** The fields of the request that choose the letters. */
  which: object;
  onSettled(): void;
}

const leftOpen = ({ skipped }: Settled) =>
  skipped > 0 ? ` ${count(skipped, "dead letter")} cannot be sent and will stay open.` : "";

export function Settle({ verb, route, which, onSettled }: SettleProps) {
  const [to, setTo] = useState("");
  const request = { ...which, to: to.trim() || undefined };
  const [preview, setPreview] = useAnswerTo<Settled>(request);
  const [progress, setProgress] = useState<Settled>();
  const [closing] = useState(() => new AbortController());
  useLayoutEffect(() => () => closing.abort(), [closing]);

  const run = async () => {
    // The real run covers only the offsets that the preview has seen.
    let total: Settled = {
      settled: 0,
      skipped: 0,
      remaining: 0,
      cursor: preview?.first_cursor ?? null,
      first_cursor: null,
    };
    do {
      const step = await send<Settled>("POST", `${route}/${verb.toLowerCase()}`, {
        ...request,
        dry_run: !preview,
        cursor: total.cursor ?? undefined,
      });
      total = {
        ...step,
        first_cursor: total.first_cursor ?? step.first_cursor,
        settled: total.settled + step.settled,
        skipped: total.skipped + step.skipped,
      };
      setProgress(total);
    } while (total.cursor !== null && !closing.signal.aborted);
    if (!preview) {
      setPreview(total);
      return undefined;
    }
    onSettled();
    return `${verb === "Redrive" ? "Redrove" : "Discarded"} ${count(total.settled, "dead letter")}.${leftOpen(total)}`;
  };
  return (
    <ActionForm verb={preview ? verb : "Preview"} danger={preview && verb === "Discard"} run={run}>
      {verb === "Redrive" ? (
        <>
          <p>Each record is appended to its source partition, where every group reads it again.</p>
          <Field label="Send to another topic" placeholder="optional" value={to} onValue={setTo} />
        </>
      ) : (
        <p>The dead letters leave this list. They stay in their topic until retention deletes them.</p>
      )}
      {preview && (
        <Notice tone="info">
          This will {verb.toLowerCase()} {count(preview.settled, "dead letter")}.{leftOpen(preview)}
        </Notice>
      )}
      {progress?.cursor && (
        <label>
          {number(progress.settled)} {preview ? "done" : "counted"}, {number(progress.remaining)} remaining
          <progress value={progress.settled} max={progress.settled + progress.remaining} />
        </label>
      )}
    </ActionForm>
  );
}
