/** Numbers, sizes and times as people read them. A dash stands for an unknown value. */

export const NONE = "–";

const exact = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

export const number = (value: number | null) => (value === null ? NONE : exact.format(value));
export const count = (value: number, noun: string) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const sum = <T>(items: T[], of: (item: T) => number) => items.reduce((all, item) => all + of(item), 0);
export const words = (name: string) => name.replaceAll("_", " ");

export function bytes(value: number | null): string {
  if (value === null) return NONE;
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  const power = Math.min(Math.floor(Math.log10(Math.max(value, 1)) / 3), units.length - 1);
  return `${number(value / 1000 ** power)} ${units[power]}`;
}

/** Local time as `2026-01-31 12:00:00`. A producer can send timestamps that are no date. */
export function time(ms: number): string {
  const local = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return Number.isNaN(local.getTime()) ? String(ms) : local.toISOString().slice(0, -5).replace("T", " ");
}

const DURATIONS = [
  ["day", 86_400_000],
  ["hour", 3_600_000],
  ["minute", 60_000],
  ["second", 1000],
] as const;

/** The time since then, such as `3 minutes`. */
export function age(since: number): string {
  const passed = Math.max(Date.now() - since, 0);
  const [unit, ms] = DURATIONS.find(([, ms]) => passed >= ms) ?? DURATIONS[3];
  return count(Math.floor(passed / ms), unit);
}

/** What the number of a setting means, such as `7 days`. Empty if there is nothing to add. */
export function meaning(name: string, value: string | null): string {
  const amount = Number(value);
  if (amount >= 2 ** 63 || (amount === -1 && name.includes("retention"))) return "no limit";
  if (name.endsWith(".bytes") && amount >= 1000) return bytes(amount);
  const unit = name.endsWith(".ms") && DURATIONS.find(([, ms]) => amount >= ms);
  return unit ? count(amount / unit[1], unit[0]) : "";
}

/** Quotes a word for a POSIX shell. */
export const shellWord = (word: string) => (/^[\w.:@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
