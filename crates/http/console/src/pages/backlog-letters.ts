/**
 * Counts each AMQP queue's own dead letters. The broker's figure is that of the whole dead-letter queue,
 * which other queues may share.
 */

import { ApiError, get, path } from "../api/client";
import type { BacklogRow, LetterErrors, Page, TopicRow } from "../api/types";
import { number, sum } from "../format";

/** A search takes the broker up to a second, so one refresh searches at most so many topics. */
const SEARCHES_MAX = 4;

export type CountedRow = BacklogRow & {
  /** Some of `dead_letters` may belong to other queues. */
  isUpperBound?: boolean;
};

interface Search {
  /** The topic's figures at that time. The search is repeated when they change. */
  figures: string;
  causes: LetterErrors["errors"];
  isComplete: boolean;
  isDenied?: boolean;
}

const figuresOf = (topic: TopicRow) => `${topic.records} ${topic.open_letters} ${topic.bytes}`;

export const lettersText = (row: CountedRow) => (row.isUpperBound ? "~" : "") + number(row.dead_letters);

async function search(topic: TopicRow, signal?: AbortSignal): Promise<Search | undefined> {
  const figures = figuresOf(topic);
  try {
    const { errors, cursor } = await get<LetterErrors>(path`dead-letters/${topic.name}`, signal);
    return { figures, causes: errors, isComplete: cursor === null };
  } catch (thrown) {
    // Every refusal enters the audit log, so the console does not ask again.
    const isDenied = thrown instanceof ApiError && thrown.status === 403;
    return isDenied ? { figures, causes: [], isComplete: false, isDenied } : undefined;
  }
}

/** Makes a function that loads a page of backlogs. It remembers its searches. */
export function withOwnLetters() {
  const searches = new Map<string, Search | undefined>();
  const isStale = (topic: TopicRow) => {
    const last = searches.get(topic.name);
    return !last?.isDenied && last?.figures !== figuresOf(topic);
  };

  return async (route: string, signal?: AbortSignal): Promise<Page<CountedRow>> => {
    const page = await get<Page<BacklogRow>>(route, signal);
    const hasLetters = (row: BacklogRow) => row.kind === "queue" && Boolean(row.dead_letters);
    if (!page.items.some(hasLetters)) return page;

    const listed = await get<Page<TopicRow>>("dead-letters?limit=1000", signal);
    const topics = listed.items.filter((it) => it.open_letters);
    const due = topics.filter(isStale).slice(0, SEARCHES_MAX);
    await Promise.all(due.map(async (topic) => searches.set(topic.name, await search(topic, signal))));

    const isKnown = (topic: TopicRow) => !isStale(topic) && searches.get(topic.name)?.isComplete;
    const causes = topics.filter(isKnown).flatMap((it) => searches.get(it.name)?.causes ?? []);
    const unknown = sum(topics, (it) => (isKnown(it) ? 0 : (it.open_letters ?? 0)));
    const counted = (row: BacklogRow): CountedRow => {
      const own = sum(causes, (it) => (it.source === row.topic && it.group === null ? it.letters : 0));
      const most = Math.min(own + unknown, row.dead_letters ?? 0);
      return { ...row, dead_letters: Math.max(own, most), isUpperBound: most > own };
    };
    return { ...page, items: page.items.map((row) => (hasLetters(row) ? counted(row) : row)) };
  };
}
