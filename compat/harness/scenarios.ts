// What the Node programs for AMQP 1.0 and STOMP share. `suite.py` describes their arguments and their output.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect, isDeepStrictEqual } from "node:util";

const PATIENCE_MS = 10_000;
const SILENCE_MS = 300;
const [ports, ...wanted] = process.argv.slice(2);
const scenarios: [string, string, (name: string) => Promise<void>][] = [];
let turn = 0;

/** What to call at the end of the running scenario. */
export const cleanup: (() => unknown)[] = [];
/** Errors that a client has reported to a callback. They fail the running scenario. */
export const errors: string[] = [];

/** The port of the next node. */
export function port(): number {
  const all = ports.split(",");
  return Number(all[turn++ % all.length]);
}

export function expect(what: string, found: unknown, expected: unknown): void {
  if (!isDeepStrictEqual(found, expected)) {
    throw new Error(`${what}: expected ${inspect(expected).slice(0, 200)}, found ${inspect(found).slice(0, 200)}`);
  }
}

async function patiently(condition: () => unknown): Promise<void> {
  for (const end = Date.now() + PATIENCE_MS; !condition() && Date.now() < end; await sleep(10)) {
    expect("errors", errors, []);
  }
}

export async function until(what: string, condition: () => unknown): Promise<void> {
  await patiently(condition);
  if (!condition()) throw new Error(`waited in vain for ${what}`);
}

/** Expects exactly these bodies in a list that a client fills, and empties the list. */
export async function only<T>(arrived: T[], body: (message: T) => unknown, bodies: unknown[]): Promise<T[]> {
  await patiently(() => arrived.length >= bodies.length);
  await sleep(SILENCE_MS);
  expect("messages", arrived.map(body), bodies);
  return arrived.splice(0);
}

/** Registers a scenario. It gets a name that no other one uses. */
export function scenario(title: string, description: string, check: (name: string) => Promise<void>): void {
  scenarios.push([title, description, check]);
}

export async function play(): Promise<void> {
  // Node ends by itself if a scenario waits for something that can no longer happen.
  process.exitCode = 1;
  process.on("uncaughtException", (error) => errors.push(String(error)));
  const isWanted = (title: string) => wanted.length === 0 || wanted.includes(title) || wanted.includes(title.split("-")[0]);
  for (const [title, description, check] of scenarios.filter(([it]) => isWanted(it))) {
    let failure = "";
    errors.length = 0;
    try {
      await check(`${title}-${randomUUID().slice(0, 8)}`);
      expect("errors", errors, []);
    } catch (error) {
      console.error(error);
      failure = (error instanceof Error ? error.message : inspect(error)).replace(/\s+/g, " ");
    }
    cleanup.splice(0).forEach((close) => close());
    await sleep(50);
    console.log(`${title}\t${description}\t${failure}`);
  }
  process.exit(0);
}
