/** The readers of all protocols: their kinds, their pages and their counts. */

import { withQuery } from "../api/client";
import type { BacklogRow } from "../api/types";
import { number } from "../format";
import { groupLink, queueLink } from "../route";

export const KINDS: Record<string, string> = {
  group: "group",
  "share-group": "share group",
  queue: "AMQP queue",
  "mqtt-session": "MQTT session",
  "mqtt-share": "MQTT shared subscription",
  jetstream: "JetStream consumer",
  reminders: "reminders",
  notices: "notifications",
  mirror: "mirror",
};

export const kindText = (kind: string) => KINDS[kind] ?? kind;

type Reader = Pick<BacklogRow, "kind" | "reader" | "topic">;

export const readerId = (it: Reader) => JSON.stringify([it.kind, it.reader, it.topic]);

/** The broker calls a queue HOST/NAME outside the default host. Both may contain slashes, so only its topic tells them apart. */
export function queueOf({ reader, topic }: Reader): { vhost: string; name: string } {
  const escaped = topic?.match(/^_amqp-((?:[^-]|-[\dA-F]{2})+)--/)?.[1];
  if (!escaped) return { vhost: "/", name: reader };
  const vhost = decodeURIComponent(escaped.replaceAll("-", "%"));
  return { vhost, name: reader.slice(vhost.length + 1) };
}

export function readerLink(it: Reader): string | undefined {
  if (it.kind === "group" || it.kind === "share-group") return groupLink(it.reader);
  if (it.kind === "mqtt-session") return withQuery("#/mqtt", { prefix: it.reader });
  if (it.kind !== "queue") return undefined;
  const { vhost, name } = queueOf(it);
  return queueLink(vhost, name);
}

export function ReaderName({ of }: { of: Reader }) {
  const link = readerLink(of);
  return link ? <a href={link}>{of.reader}</a> : of.reader;
}

export const known = (value: number | null) => (value === null ? "?" : number(value));
export const waitingText = (it: BacklogRow) => (it.estimated && it.waiting !== null ? "~" : "") + known(it.waiting);
