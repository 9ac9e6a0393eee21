/** A figure with its history. The scale starts at zero, and pointing at the curve shows an earlier value. */

import { useState } from "preact/hooks";
import { time } from "../format";

interface ChartProps {
  title: string;
  now: number;
  /** Pairs of time and value, oldest first. */
  history: number[][];
  format(value: number): string;
}

const clock = (ms: number) => time(ms).slice(11);

export function Chart({ title, now, history, format }: ChartProps) {
  const [pointer, setPointer] = useState<number>();
  const samples = history.map(([at = 0, value = 0]) => ({ at, value }));
  const [from, to] = [samples[0]?.at ?? 0, samples.at(-1)?.at ?? 0];
  const peak = Math.max(0, ...samples.map(({ value }) => value));
  const points = samples.map((it) => ({
    ...it,
    x: ((it.at - from) / (to - from)) * 100,
    y: 99 - (it.value / (peak || 1)) * 94,
  }));
  const line = points.map(({ x, y }) => `${x},${y}`).join(" ");
  const pointed =
    pointer === undefined ? undefined : points.toSorted((a, b) => Math.abs(a.x - pointer) - Math.abs(b.x - pointer))[0];
  return (
    <figure class="card chart">
      <figcaption>
        <span class="muted">
          {title} {pointed && `at ${clock(pointed.at)}`}
        </span>
        <strong>{format(pointed?.value ?? now)}</strong>
      </figcaption>
      {to > from ? (
        <>
          <svg
            viewBox="0 0 100 100"
            preserveAspectRatio="none"
            role="img"
            aria-label={`${title} over time`}
            onPointerMove={(event) => setPointer((event.offsetX / event.currentTarget.clientWidth) * 100)}
            onPointerLeave={() => setPointer(undefined)}
          >
            <polygon points={`0,100 ${line} 100,100`} />
            <polyline points={line} />
            {pointed && <line x1={pointed.x} x2={pointed.x} y2="100" />}
          </svg>
          <small>
            <span>{clock(from)}</span>
            <span>peak {format(peak)}</span>
            <span>{clock(to)}</span>
          </small>
        </>
      ) : (
        <small>The curve appears after a few samples.</small>
      )}
    </figure>
  );
}
