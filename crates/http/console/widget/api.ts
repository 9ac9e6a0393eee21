/** Requests with a user's token. The script's own URL locates the API, so any host and path prefix work. */

import type { components } from "../src/api/schema";

type Schemas = components["schemas"];

export type Cancelled = Schemas["CancelCounts"];
export type Me = Schemas["UserStanding"];
export type Notice = Schemas["Notice"];
export type NoticePage = Schemas["Inbox"];
export type Prompt = Schemas["Prompt"];

/** Browsers set `currentScript` only while a classic script first runs. */
export const script = document.currentScript as HTMLScriptElement;

export const escaped = encodeURIComponent;
export const apiUrl = (route: string) => new URL(route, script.src);

/** A failed request. The status is 0 if the broker did not answer. */
export class Refusal extends Error {
  constructor(
    readonly status: number,
    readonly code = "unavailable",
    message = "",
  ) {
    super(message);
  }

  /** Whether the broker may have carried out the request. */
  get isUncertain(): boolean {
    return this.status === 0 || this.status >= 500;
  }
}

export async function request<T>(
  token: string,
  method: string,
  route: string,
  body?: object,
  key?: string,
): Promise<T> {
  const headers = {
    Authorization: `Bearer ${token}`,
    ...(body && { "Content-Type": "application/json" }),
    ...(key && { "Idempotency-Key": key }),
  };
  // A tap on a notice marks it as read and leaves the page, so a change must outlive the page.
  const options = { method, headers, body: JSON.stringify(body), keepalive: method !== "GET" };
  const response = await fetch(apiUrl(route), { ...options, credentials: "omit", cache: "no-store" }).catch(() => {
    throw new Refusal(0);
  });
  // A proxy may answer with something other than JSON.
  const answer = await response.json().catch(() => null);
  if (!response.ok) throw new Refusal(response.status, answer?.error?.code, answer?.error?.message);
  if (!answer && response.status !== 204) throw new Refusal(0);
  return answer;
}

/** Pages without HTTPS have no `randomUUID`. */
export const newKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

const reads = new Map<string, Promise<Me>>();

/** Elements that ask at the same moment share one request, so a page may have many buttons. */
export function readMe(token: string): Promise<Me> {
  const read = reads.get(token) ?? request<Me>(token, "GET", "me");
  reads.set(token, read);
  setTimeout(() => reads.get(token) === read && reads.delete(token));
  return read;
}

/** Gets the event `change` when the user's consents or messages may have changed. */
export const changes = new EventTarget();

export function announceChange(): void {
  reads.clear();
  changes.dispatchEvent(new Event("change"));
}

/** `null` is the consent without an item, and `undefined` stands for all consents to the template. */
export const withdrawal = (template: string, item: string | null | undefined) =>
  `me/consents/${escaped(template)}${item === undefined ? "" : `?item=${escaped(item ?? "")}`}`;
