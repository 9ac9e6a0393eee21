/** Loads data for a component. Leaving the component cancels its requests, and a hidden tab polls nothing. */

import { useEffect, useState } from "preact/hooks";
import { ApiError, asError, get, getRecords } from "./client";

const POLL_MS = 5000;
const CHANGED = "walser-changed";

/** Makes everything on the page load again, after a change. */
export const refresh = () => dispatchEvent(new Event(CHANGED));

/** After an error, `data` holds the last answer if the error may pass. */
export interface Resource<T> {
  data?: T;
  error?: Error;
}

/** The answer of a route, kept fresh. While another route loads, the old answer stays. Null asks for nothing. */
export function useResource<T>(route: string | null, { polls = true, read = get<T> } = {}): Resource<T> {
  const [state, setState] = useState<Resource<T>>({});
  useEffect(() => {
    if (route === null) return setState({});
    let running: AbortController | undefined;
    let timer: number | undefined;
    const stop = () => {
      running?.abort();
      clearTimeout(timer);
    };
    const load = async () => {
      stop();
      if (document.hidden) return;
      running = new AbortController();
      const { signal } = running;
      const next: Resource<T> = await read(route, signal).then(
        (data) => ({ data }),
        (thrown) => ({ error: asError(thrown) }),
      );
      if (signal.aborted) return;
      const status = next.error instanceof ApiError ? next.error.status : 0;
      setState((old) => (next.error && ![400, 403, 404].includes(status) ? { ...old, ...next } : next));
      // Every refusal enters the audit log, so the console does not ask again by itself.
      if ((polls || next.error) && status !== 403) timer = window.setTimeout(load, POLL_MS);
    };
    void load();
    addEventListener(CHANGED, load);
    document.addEventListener("visibilitychange", load);
    return () => {
      stop();
      removeEventListener(CHANGED, load);
      document.removeEventListener("visibilitychange", load);
    };
  }, [route, polls, read]);
  return state;
}

/** A search that the broker does in steps, each of which returns a cursor for the next. */
export interface Scan<T> {
  steps: T[];
  error?: Error;
  running: boolean;
  /** Whether the broker has more to search. */
  hasMore: boolean;
  more(): void;
  stop(): void;
}

/**
 * Takes steps until `enough` accepts those taken since the start or since `more`.
 * A scan belongs to one query: give the component a new `key` for another.
 */
export function useScan<T extends { cursor: string | null }>(
  route: (cursor?: string | null) => string,
  enough: (steps: T[]) => boolean,
): Scan<T> {
  const [steps, setSteps] = useState<T[]>([]);
  const [error, setError] = useState<Error>();
  const [first, setFirst] = useState<number | null>(0);
  const cursor = steps.at(-1)?.cursor;
  const running = first !== null && !error && cursor !== null && !enough(steps.slice(first));
  const next = running ? route(cursor) : null;
  useEffect(() => {
    if (next === null) return;
    const abort = new AbortController();
    getRecords<T>(next, abort.signal).then(
      (step) => abort.signal.aborted || setSteps([...steps, step]),
      (thrown) => abort.signal.aborted || setError(asError(thrown)),
    );
    return () => abort.abort();
  }, [next, steps]);
  const more = () => {
    setError(undefined);
    setFirst(steps.length);
  };
  return { steps, error, running, hasMore: cursor !== null, more, stop: () => setFirst(null) };
}
