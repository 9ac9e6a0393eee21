/** The lines of a schema, and the difference between two lists of lines. The work has a limit, whatever the input. */

/** Deeper levels get no further indentation, so the text cannot grow by the square of its depth. */
const DEPTH_MAX = 40;
/** The search for the shortest difference gives up after so many changed lines, or so many comparisons. */
const CHANGES_MAX = 2000;
const STEPS_MAX = 5_000_000;
/** So many unchanged lines stay around a change. */
const CONTEXT = 3;

/** Indents JSON without parsing it, so numbers keep their digits. */
function indent(json: string): string {
  let [text, depth, isInString, last] = ["", 0, false, ""];
  const newLine = () => `\n${"  ".repeat(Math.max(Math.min(depth, DEPTH_MAX), 0))}`;
  for (let at = 0; at < json.length; at++) {
    const char = json.charAt(at);
    if (isInString) {
      text += char === "\\" ? char + json.charAt(++at) : char;
    } else if (char.trim()) {
      const [wasOpening, isClosing] = [last === "{" || last === "[", char === "}" || char === "]"];
      depth += +wasOpening - +isClosing;
      if (wasOpening !== isClosing || last === ",") text += newLine();
      text += char === ":" ? ": " : char;
      last = char;
    }
    if (char === '"') isInString = !isInString;
  }
  return text;
}

export function linesOf({ schemaType, schema }: { schemaType: string; schema: string }): string[] {
  return (schemaType === "PROTOBUF" ? schema.trimEnd() : indent(schema)).split(/\r?\n/);
}

/** A line that stays, goes or comes. The sign `…` stands for unchanged lines that are left out. */
export type Line = [sign: " " | "-" | "+" | "…", text: string];

const signed = (sign: Line[0], lines: string[]) => lines.map((text): Line => [sign, text]);

/** The last change of a way through both lists. The way has then read `start` old lines, and `end` after equal ones. */
interface Way {
  before?: Way;
  change?: Line;
  start: number;
  end: number;
}

/** Myers' algorithm: each round allows one more change, and keeps the longest way for each balance of old and new lines. */
function shortest(old: string[], next: string[]): Line[] | undefined {
  let ways: (Way | undefined)[] = [];
  let steps = 0;
  for (let changes = 0; changes <= CHANGES_MAX; changes++) {
    const longer: (Way | undefined)[] = [];
    for (let removed = 0; removed <= changes; removed++) {
      const shift = changes - 2 * removed;
      const [removing, adding] = [ways[removed - 1], ways[removed]];
      const adds = adding && (!removing || adding.end > removing.end);
      const before = adds ? adding : removing;
      const start = before ? before.end + (adds ? 0 : 1) : 0;
      if ((changes > 0 && !before) || start > old.length || start + shift > next.length) continue;
      let end = start;
      while (end < old.length && old[end] === next[end + shift]) end++;
      const change: Line = adds ? ["+", next[start + shift - 1] ?? ""] : ["-", old[start - 1] ?? ""];
      const way = { before, change: before && change, start, end };
      if (end === old.length && end + shift === next.length) return walk(way, old);
      longer[removed] = way;
      steps += end - start + 1;
      if (steps > STEPS_MAX) return undefined;
    }
    ways = longer;
  }
  return undefined;
}

function walk(last: Way, old: string[]): Line[] {
  const parts: Line[][] = [];
  for (let way: Way | undefined = last; way; way = way.before) {
    parts.push(signed(" ", old.slice(way.start, way.end)), way.change ? [way.change] : []);
  }
  return parts.reverse().flat();
}

/** Replaces everything between the common start and the common end. */
function coarse(old: string[], next: string[]): Line[] {
  const most = Math.min(old.length, next.length);
  let [head, tail] = [0, 0];
  while (head < most && old[head] === next[head]) head++;
  while (head + tail < most && old.at(-1 - tail) === next.at(-1 - tail)) tail++;
  return [
    signed(" ", old.slice(0, head)),
    signed("-", old.slice(head, old.length - tail)),
    signed("+", next.slice(head, next.length - tail)),
    signed(" ", old.slice(old.length - tail)),
  ].flat();
}

/** The changed lines with their neighbours. A difference that is not the shortest also marks some equal lines. */
export function difference(old: string[], next: string[]): { lines: Line[]; isShortest: boolean } {
  const found = shortest(old, next);
  const all = found ?? coarse(old, next);
  const lines: Line[] = [];
  all.forEach((line, at) => {
    if (all.slice(Math.max(at - CONTEXT, 0), at + CONTEXT + 1).some(([sign]) => sign !== " ")) lines.push(line);
    else if (lines.at(-1)?.[0] !== "…") lines.push(["…", ""]);
  });
  return { lines, isShortest: Boolean(found) };
}
