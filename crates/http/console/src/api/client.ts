/** Requests to the broker. Every URL is relative, so the console works behind any path prefix. */

import { parseRecords } from "./decoded";

export type Query = Record<string, string | number | boolean | null | undefined>;

/** The window gets this event when the session has ended. */
export const LOGGED_OUT = "walser-logged-out";

/** A refused request. The status is 0 if the broker did not answer. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
    /** The field of a template that was refused. */
    readonly field?: string,
  ) {
    super(message);
  }
}

/** Builds a path in which every inserted name is one segment. */
export function path(parts: TemplateStringsArray, ...names: (string | number)[]): string {
  return String.raw(parts, ...names.map(encodeURIComponent));
}

/** Appends the parameters that have a value. */
export function withQuery(base: string, query: Query): string {
  const pairs = Object.entries(query)
    .filter(([, value]) => (value ?? "") !== "")
    .map(([name, value]) => path`${name}=${String(value)}`);
  return pairs.length > 0 ? `${base}?${pairs.join("&")}` : base;
}

export const apiUrl = (route: string) => `api/v1/${route}`;

export const asError = (thrown: unknown) => (thrown instanceof Error ? thrown : new Error(String(thrown)));

export function get<T>(route: string, signal?: AbortSignal): Promise<T> {
  return request(route, { signal });
}

/** Like `get`, for an answer that holds records. */
export async function getRecords<T>(route: string, signal?: AbortSignal): Promise<T> {
  return parseRecords(await (await succeed(route, { signal })).text());
}

export function send<T>(method: "POST" | "PUT" | "PATCH" | "DELETE", route: string, body?: object): Promise<T> {
  const content = body && { body: JSON.stringify(body), headers: { "Content-Type": "application/json" } };
  return request(route, { method, ...content });
}

/** Posts text as it is, and returns the answer as text. */
export async function sendText(route: string, body: string): Promise<string> {
  return (await succeed(route, { method: "POST", body })).text();
}

async function request<T>(route: string, options: RequestInit): Promise<T> {
  const response = await succeed(route, options);
  return response.status === 204 ? (undefined as T) : response.json();
}

async function succeed(route: string, options: RequestInit): Promise<Response> {
  const response = await fetch(apiUrl(route), options).catch(() => {
    throw new ApiError(0, "The broker does not answer.");
  });
  if (response.ok) {
    return response;
  }
  if (response.status === 401 && route !== "session") {
    dispatchEvent(new Event(LOGGED_OUT));
  }
  // A proxy may answer with something other than JSON.
  const body = await response.json().catch(() => null);
  const message = body?.error?.message ?? body?.message ?? `The request failed with status ${response.status}.`;
  throw new ApiError(response.status, message, body?.error?.field);
}
