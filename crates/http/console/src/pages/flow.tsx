/** One picture of the busiest ways of messages: from publishers through exchanges and topics to readers. */

import { readable } from "../amqp/names";
import { get, path, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { AmqpBinding, BacklogRow, Connection, Page, TopicRow } from "../api/types";
import { bytes, count, number } from "../format";
import { topicLink } from "../route";
import { Empty, Loaded } from "../ui/basics";
import { protocolText } from "./connections";
import { kindText, known, queueOf, readerLink, waitingText } from "./readers";

const [PUBLISHERS_MAX, EXCHANGES_MAX, TOPICS_MAX, READERS_MAX] = [8, 8, 10, 12];
const [WIDTH, HEIGHT, COLUMN, ROW, MARGIN] = [240, 46, 296, 56, 20];

interface Box {
  name: string;
  /** The real name of a topic. */
  topic?: string;
  note: string;
  link?: string;
  column: number;
  row: number;
  /** Messages wait, and nobody is there to take them. */
  isStuck?: boolean;
}

interface Line {
  from: Box;
  to: Box;
  title?: string;
}

async function load(route: string, signal?: AbortSignal) {
  const [backlogs, topics, connections] = await Promise.all([
    get<Page<BacklogRow>>(route, signal),
    get<Page<TopicRow>>("topics?sort=-records_per_second&limit=200", signal),
    get<Page<Connection>>("connections?busiest=true&limit=200", signal),
  ]);
  const rates = new Map(topics.items.map((it) => [it.name, it.records_per_second]));
  // Topics with traffic come first, then those with the longest backlogs.
  const busy = topics.items.filter((it) => it.records_per_second).slice(0, TOPICS_MAX / 2);
  const names = [...busy.map((it) => it.name), ...backlogs.items.flatMap((it) => it.topic ?? []), ...rates.keys()];
  const shown = [...new Set(names)].slice(0, TOPICS_MAX);
  // Each topic gets one reader before any gets a second.
  const lists = shown.map((topic) => backlogs.items.filter((it) => it.topic === topic));
  const readers = lists
    .flatMap((list) => list.map((reader, rank) => ({ reader, rank })))
    .sort((a, b) => a.rank - b.rank)
    .slice(0, READERS_MAX)
    .map((it) => it.reader);
  const hosts = new Set(readers.filter((it) => it.kind === "queue").map((it) => queueOf(it).vhost));
  const bindings = await Promise.all(
    [...hosts].map((host) => get<{ items: AmqpBinding[] }>(path`amqp/vhosts/${host}/bindings`, signal)),
  );
  return {
    ...arrange(
      shown,
      rates,
      readers,
      bindings.flatMap((it) => it.items),
      connections.items,
    ),
    missing_nodes: backlogs.missing_nodes,
  };
}

function arrange(
  topics: string[],
  rates: Map<string, number | null>,
  readers: BacklogRow[],
  bindings: AmqpBinding[],
  connections: Connection[],
) {
  const [boxes, lines]: [Box[], Line[]] = [[], []];
  const exchanges = new Map<string, { box: Box; vhost: string }>();
  const bind = (to: Box, vhost: string, type: string, name: string) => {
    const own = bindings.filter((it) => it.vhost === vhost && it.destination_type === type && it.destination === name);
    for (const [source, all] of groups(own)) {
      const id = JSON.stringify([vhost, source]);
      if (!exchanges.has(id) && exchanges.size < EXCHANGES_MAX) {
        const note = vhost === "/" ? "exchange" : `exchange in ${vhost}`;
        const row = Math.max(to.row, ...[...exchanges.values()].map((it) => it.box.row + 1));
        exchanges.set(id, {
          vhost,
          box: { name: source, note, link: path`#/amqp/bindings?vhost=${vhost}`, column: 0, row },
        });
      }
      const from = exchanges.get(id)?.box;
      if (from) lines.push({ from, to, title: all.join(", ") });
    }
  };
  let row = 0;
  for (const topic of topics) {
    const own = readers.filter((it) => it.topic === topic);
    const rate = rates.get(topic) ?? null;
    const queue = own.find((it) => it.kind === "queue");
    const note = `${queue ? "topic of a queue" : "topic"}${rate === null ? "" : ` · ${number(rate)} records/s`}`;
    const store = {
      name: readable(topic),
      topic,
      note,
      link: topicLink(topic),
      column: 1,
      row: row + Math.max(own.length - 1, 0) / 2,
    };
    boxes.push(store);
    if (queue) bind(store, queueOf(queue).vhost, "queue", queueOf(queue).name);
    for (const [at, it] of own.entries()) {
      const consumers = it.consumers === null ? "" : ` · ${count(it.consumers, "consumer")}`;
      const box = {
        name: `${kindText(it.kind)} ${it.reader}`,
        note: `${waitingText(it)} waiting${it.in_flight ? ` · ${known(it.in_flight)} held` : ""}${consumers}`,
        link: readerLink(it),
        column: 2,
        row: row + at,
        isStuck: it.consumers === 0 && it.waiting !== 0,
      };
      boxes.push(box);
      lines.push({ from: store, to: box });
    }
    row += Math.max(own.length, 1);
  }
  // The loop also visits the exchanges that it adds.
  for (const { box, vhost } of exchanges.values()) bind(box, vhost, "exchange", box.name);
  const targets = new Map(boxes.filter((it) => it.column === 1).map((it) => [it.topic ?? it.name, it]));
  for (const { box, vhost } of exchanges.values()) targets.set(`@${escapedHost(vhost)}/${box.name}`, box);
  const senders = publishers(connections, targets, exchanges.size > 0 ? -1 : 0);
  return {
    boxes: [...senders.boxes, ...[...exchanges.values()].map((it) => it.box), ...boxes],
    lines: [...senders.lines, ...lines],
  };
}

/** A virtual host as the rules spell it. */
const escapedHost = (vhost: string) =>
  [...new TextEncoder().encode(vhost === "/" ? "" : vhost)]
    .map((it) =>
      /[\dA-Za-z.]/.test(String.fromCharCode(it))
        ? String.fromCharCode(it)
        : `-${it.toString(16).toUpperCase().padStart(2, "0")}`,
    )
    .join("");

/** One box stands for the connections of one protocol and user that write to the same places. */
function publishers(connections: Connection[], targets: Map<string, Box>, column: number) {
  const alike = new Map<string, { all: Connection[]; to: Box[] }>();
  for (const it of connections) {
    const to = [...it.writes].sort().flatMap((name) => targets.get(name) ?? []);
    const id = JSON.stringify([it.protocol, it.user, to]);
    if (to.length > 0) alike.set(id, { all: [...(alike.get(id)?.all ?? []), it], to });
  }
  const top = (to: Box[]) => Math.min(...to.map((it) => it.row));
  const [boxes, lines]: [Box[], Line[]] = [[], []];
  for (const { all, to } of [...alike.values()].slice(0, PUBLISHERS_MAX).sort((a, b) => top(a.to) - top(b.to))) {
    const { protocol, user, client, address } = all[0] as Connection;
    const from = {
      name: all.length > 1 ? count(all.length, "publisher") : client || address,
      note: [protocolText(protocol), user ?? [], `${bytes(all.reduce((sum, it) => sum + it.bytes_in_per_second, 0))}/s`]
        .flat()
        .join(" · "),
      link: withQuery("#/connections", { protocol, user }),
      column,
      row: Math.max(top(to), ...boxes.map((it) => it.row + 1)),
    };
    boxes.push(from);
    lines.push(...to.map((it) => ({ from, to: it })));
  }
  return { boxes, lines };
}

/** The routing keys of each exchange. */
function groups(bindings: AmqpBinding[]): Map<string, string[]> {
  const keys = new Map<string, string[]>();
  for (const { source, routing_key } of bindings) keys.set(source, [...(keys.get(source) ?? []), routing_key ?? ""]);
  return keys;
}

const shorten = (text: string, length: number) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

export function Flow() {
  return (
    <Loaded of={useResource("backlogs?limit=200", { read: load })}>
      {({ boxes, lines }) =>
        boxes.length > 0 ? <Picture boxes={boxes} lines={lines} /> : <Empty>There are no topics yet.</Empty>
      }
    </Loaded>
  );
}

function Picture({ boxes, lines }: { boxes: Box[]; lines: Line[] }) {
  const first = Math.min(...boxes.map((it) => it.column));
  const left = (it: Box) => MARGIN + (it.column - first) * COLUMN;
  const top = (it: Box) => 1 + it.row * ROW;
  const curve = ({ from, to }: Line) => {
    const [start, end] = [top(from) + HEIGHT / 2, top(to) + HEIGHT / 2];
    const isLevel = from.column === to.column;
    const [x, bend] = isLevel
      ? [left(from), left(from) - MARGIN]
      : [left(from) + WIDTH, left(to) - (COLUMN - WIDTH) / 2];
    return `M${x} ${start}C${bend} ${start} ${bend} ${end} ${left(to)} ${end}m-6 -4l6 4l-6 4`;
  };
  const [width, height] = [Math.max(...boxes.map(left)) + WIDTH + MARGIN, Math.max(...boxes.map(top)) + HEIGHT + 1];
  return (
    <>
      <section class="card table flow" aria-label="Flow">
        <svg viewBox={`0 0 ${width} ${height}`} width={width}>
          <title>The flow of messages</title>
          {lines.map((line, at) => (
            <path key={at} d={curve(line)}>
              {line.title && <title>{line.title}</title>}
            </path>
          ))}
          {boxes.map((box) => (
            <g
              key={`${box.column} ${box.row}`}
              class={box.isStuck ? "stuck" : undefined}
              transform={`translate(${left(box)} ${top(box)})`}
            >
              <a href={box.link}>
                <title>{`${box.name}: ${box.note}`}</title>
                <rect width={WIDTH} height={HEIGHT} rx="7" />
                <svg width={WIDTH - 8} height={HEIGHT} aria-hidden="true">
                  <text x="12" y="19">
                    {shorten(box.name, 28)}
                  </text>
                  <text x="12" y="36" class="note">
                    {box.note}
                  </text>
                </svg>
              </a>
            </g>
          ))}
        </svg>
      </section>
      <p class="muted">
        The busiest publishers and topics, and the longest backlogs. A marked backlog has messages and no consumer.
        Point at a binding to see its keys.
      </p>
    </>
  );
}
