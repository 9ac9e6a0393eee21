/** The address after `#` holds the page and its search, so every view has a link. */

import { useLayoutEffect, useState } from "preact/hooks";
import { path, type Query, withQuery } from "./api/client";

export type Params = Partial<Record<string, string>>;

export const topicLink = (name: string) => path`#/topics/${name}`;
export const groupLink = (name: string) => path`#/groups/${name}`;
export const queueLink = (vhost: string, name: string) =>
  withQuery(path`#/amqp/queues/${name}`, { vhost: vhost === "/" ? null : vhost });
export const notifyLink = (app: string) => path`#/notify/${app}`;
export const notifyUserLink = (app: string, user: string) => withQuery(`${notifyLink(app)}/users`, { user });
export const subjectLink = (subject: string, version?: number) => withQuery(path`#/schemas/${subject}`, { version });
export const schemaLink = (id: number) => withQuery("#/schemas", { id });
export const recordLink = (topic: string, partition: number, offset: number) =>
  withQuery(topicLink(topic), { partition, from: offset });

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function parse(hash: string) {
  const [base = "", ...query] = hash.split("?");
  const params: Params = Object.fromEntries(new URLSearchParams(query.join("?")));
  return { base, segments: base.split("/").slice(1).map(decode), params };
}

export function useRoute() {
  const [, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return parse(location.hash);
}

/** Changes parameters of the current page, without a new entry in the history. */
export function setParams(changes: Query): void {
  const { base, params } = parse(location.hash);
  location.replace(withQuery(base, { ...params, ...changes }));
}
