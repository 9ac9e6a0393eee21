/** Tables. None has more than a page of rows in the document, however long its list is. */

import { type ComponentChildren, Fragment } from "preact";
import { useState } from "preact/hooks";
import { get, type Query, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { Page } from "../api/types";
import { number } from "../format";
import { setParams, useRoute } from "../route";
import { Button, type Children, Empty, Loaded } from "./basics";
import { Field } from "./form";

const PAGE = 50;

export interface Column<T> {
  name: string;
  cell(row: T): ComponentChildren;
  /** `num` aligns right, `wrap` breaks lines, `clip` takes the remaining width, and a phone hides `minor`. */
  class?: string;
  /** The API's sort order at the first click. */
  sort?: string;
}

interface TableProps<T> {
  label: string;
  columns: Column<T>[];
  rows: T[];
  id(row: T): string | number;
  empty?: ComponentChildren;
  /** What a click on a row unfolds below it. */
  detail?(row: T): ComponentChildren;
  onUnfold?(): void;
  sort?: string;
  pageSize?: number;
}

export function Table<T>({ label, columns, rows, id, empty, detail, onUnfold, sort, pageSize = PAGE }: TableProps<T>) {
  const [wanted, setOffset] = useState(0);
  const [open, setOpen] = useState<string | number>();
  if (rows.length === 0) return typeof empty === "string" ? <Empty>{empty}</Empty> : empty;
  const offset = wanted < rows.length ? wanted : 0;
  const toggle = (event: Event, row: T) => {
    if ((event.target as Element).closest("a, label")) return;
    setOpen(open === id(row) ? undefined : id(row));
    onUnfold?.();
  };
  return (
    <>
      <section
        class="card table"
        aria-label={label}
        // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll a wide table
        tabIndex={0}
        onKeyDown={(event) => moveFocus(event, "tbody tr > :first-child :is(a, button)")}
      >
        <table>
          <thead>
            <tr>
              {detail && (
                <th>
                  <span class="unseen">Details</span>
                </th>
              )}
              {columns.map((column) => (
                <Head key={column.name} column={column} sort={sort} />
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.slice(offset, offset + pageSize).map((row) => (
              <Fragment key={id(row)}>
                <tr class={detail && "unfolds"} onClick={detail && ((event) => toggle(event, row))}>
                  {detail && (
                    <td class="fold">
                      <button type="button" aria-label={`Details of ${id(row)}`} aria-expanded={open === id(row)} />
                    </td>
                  )}
                  {columns.map((column) => (
                    <td key={column.name} class={column.class}>
                      {column.cell(row)}
                    </td>
                  ))}
                </tr>
                {open === id(row) && (
                  <tr>
                    <td class="detail" colSpan={columns.length + 1}>
                      {detail?.(row)}
                    </td>
                  </tr>
                )}
              </Fragment>
            ))}
          </tbody>
        </table>
      </section>
      <Pager offset={offset} size={pageSize} total={rows.length} onMove={setOffset} />
    </>
  );
}

/** Lets the arrow keys move among the elements that match `selector`. */
export function moveFocus(event: KeyboardEvent, selector: string): void {
  const [within, from] = [event.currentTarget as HTMLElement, event.target as HTMLElement];
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step || from.closest("dialog") !== within.closest("dialog")) return;
  const stops = [...within.querySelectorAll<HTMLElement>(selector)];
  const next = stops[stops.indexOf(from) + step];
  if (next && (from === within || stops.includes(from))) {
    event.preventDefault();
    next.focus();
  }
}

function Head<T>({ column, sort }: { column: Column<T>; sort?: string }) {
  if (!column.sort || !sort) return <th class={column.class}>{column.name}</th>;
  const field = column.sort.replace("-", "");
  const order = ({ [field]: "ascending", [`-${field}`]: "descending" } as const)[sort];
  const next = order ? { ascending: `-${field}`, descending: field }[order] : column.sort;
  return (
    <th class={column.class} aria-sort={order}>
      <Button kind="link" onClick={() => setParams({ sort: next, offset: null })}>
        {column.name}
      </Button>
    </th>
  );
}

function Pager({
  offset,
  size,
  total,
  onMove,
}: {
  offset: number;
  size: number;
  total: number;
  onMove(offset: number): void;
}) {
  if (total <= size && offset === 0) return null;
  return (
    <div class="row end">
      <span class="muted">
        {number(Math.min(offset + 1, total))}–{number(Math.min(offset + size, total))} of {number(total)}
      </span>
      <Button disabled={offset === 0} onClick={() => onMove(Math.max(offset - size, 0))}>
        Previous
      </Button>
      <Button disabled={offset + size >= total} onClick={() => onMove(offset + size)}>
        Next
      </Button>
    </div>
  );
}

interface ListProps<T> extends Omit<TableProps<T>, "rows">, Children {
  route: string;
  query?: Query;
  /** The label of the search field, if the list has one. The children stand next to it. */
  search?: string;
  /** Begins the sentence about a search without a match. */
  unmatched?: string;
  /** Turns what was typed into what the broker searches for. */
  spell?(text: string): string;
}

/** A table that the broker searches, sorts and pages. */
export function List<T>({
  route,
  query,
  search,
  unmatched = "No name contains",
  spell = String,
  children,
  ...table
}: ListProps<T>) {
  const { q = "", sort = table.sort, offset } = useRoute().params;
  const page = useResource<Page<T>>(withQuery(route, { ...query, q: spell(q.trim()), sort, offset, limit: PAGE }));
  return (
    <>
      {search && (
        <div class="fields">
          <Field label={search} type="search" value={q} onValue={(q) => setParams({ q, offset: null })} />
          {children}
        </div>
      )}
      <Loaded of={page}>
        {({ items, total }) => (
          <>
            <Table {...table} rows={items} sort={sort} empty={q ? `${unmatched} “${q}”.` : table.empty} />
            <Pager offset={Number(offset ?? 0)} size={PAGE} total={total} onMove={(offset) => setParams({ offset })} />
          </>
        )}
      </Loaded>
    </>
  );
}

interface CursorPage {
  items: unknown[];
  next: string | null;
}

/** Bounds the requests of one refresh. */
const STEPS_MAX = 32;

/** The broker may end a page early, even without a row, so this follows its cursors until the page is full. */
async function fill(route: string, signal?: AbortSignal): Promise<CursorPage> {
  const [base = "", search] = route.split("?");
  const query = Object.fromEntries(new URLSearchParams(search));
  const items: unknown[] = [];
  let next: string | null = query.cursor ?? null;
  for (let step = 0; step < STEPS_MAX; step++) {
    const page: CursorPage = await get(withQuery(base, { ...query, cursor: next, limit: PAGE - items.length }), signal);
    items.push(...page.items);
    next = page.next;
    if (next === null || items.length >= PAGE) break;
  }
  return { items, next };
}

/** A table that the broker pages with a cursor, without a total. */
export function CursorList<T>({ route, query, empty, ...table }: Omit<ListProps<T>, "search" | "children">) {
  const { cursor } = useRoute().params;
  return (
    <Loaded of={useResource<CursorPage>(withQuery(route, { ...query, cursor }), { read: fill })}>
      {({ items, next }) => (
        <>
          <Table {...table} rows={items as T[]} empty={cursor || next ? "This page is empty." : empty} />
          <div class="row">
            {cursor && <Button onClick={() => setParams({ cursor: null })}>First page</Button>}
            {next && <Button onClick={() => setParams({ cursor: next })}>Next page</Button>}
          </div>
        </>
      )}
    </Loaded>
  );
}
