/** The topics of queues whose names are no topic names, such as `_amqp---audit-3Alog`. See `topology::naming` in the broker. */

import { Badge } from "../ui/basics";
import { textOf, wireOfText } from "./wire";

const ESCAPED = /^_amqp-((?:[A-Za-z\d.]|-[\dA-F]{2})*)--(.+)$/;
/** A longer name is cut there, and ends with a digest. */
const CHARS_MAX = 200;

const unescaped = (text: string) =>
  textOf(text.replace(/-([\dA-F]{2})/g, (_, digits) => String.fromCharCode(Number.parseInt(digits, 16))));

/** The name of such a topic's queue, as HOST/NAME outside the default host. Any other name stays as it is. */
export function readable(topic: string): string {
  const isCut = topic.length > CHARS_MAX;
  const [, host, name] = (isCut ? topic.slice(0, CHARS_MAX).replace(/-.?$/, "") : topic).match(ESCAPED) ?? [];
  if (!name) return topic;
  return `${host ? `${unescaped(host)}/` : ""}${unescaped(name)}${isCut ? "…" : ""}`;
}

/** The same for all such topics in a sentence. */
export const withReadableNames = (text: string) => text.replace(/(?<![\w.-])_amqp-[\w.-]*\w/g, readable);

/** Spells a search as such a topic does, if no other topic can match it. */
export function topicSearch(text: string): string {
  if (/^[\w.-]*$/.test(text)) return text;
  const escaped = (byte: string) => `-${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`;
  return wireOfText(text).replace(/[^A-Za-z\d.]/g, escaped);
}

/** Tells a queue's topic from a topic that really has the name which the console shows. */
export const QueueBadge = ({ topic }: { topic: string }) =>
  readable(topic) === topic ? null : <Badge>topic of a queue</Badge>;
