/** The dialog behind Ctrl-K, which jumps to a page, a topic, a group or a subject by name. */

import { useState } from "preact/hooks";
import { readable, topicSearch } from "./amqp/names";
import { withQuery } from "./api/client";
import { useResource } from "./api/hooks";
import type { Page } from "./api/types";
import { groupLink, subjectLink, topicLink } from "./route";
import { Button } from "./ui/basics";
import { Dialog } from "./ui/dialog";
import { Field } from "./ui/form";
import { moveFocus } from "./ui/table";

export const PAGES = [
  ["overview", "Overview"],
  ["topics", "Topics"],
  ["groups", "Groups"],
  ["backlog", "Backlog"],
  ["connections", "Connections"],
  ["find", "Find a message"],
  ["schemas", "Schemas"],
  ["dead-letters", "Dead letters"],
  ["amqp", "AMQP"],
  ["services", "Services"],
  ["mqtt", "MQTT"],
  ["notify", "Notify"],
  ["mirrors", "Mirrors"],
  ["nodes", "Nodes"],
  ["access", "Access"],
  ["health", "Health"],
] as const;

/** The palette offers so many names of each kind. */
const NAMES = 6;

function useNames(route: string, q: string): string[] {
  const { data } = useResource<Page<{ name: string }>>(withQuery(route, { q, limit: NAMES }), { polls: false });
  return data?.items.map(({ name }) => name) ?? [];
}

export function Palette({ onClose }: { onClose(): void }) {
  const [typed, setTyped] = useState("");
  const q = typed.trim();
  const matches = (name: string) => name.toLowerCase().includes(q.toLowerCase());
  const subjects = useResource<string[]>("registry/subjects", { polls: false }).data ?? [];
  const found = [
    ...PAGES.map(([id, name]) => ({ kind: "page", name, link: `#/${id}` })),
    ...useNames("topics", topicSearch(q)).map((name) => ({
      kind: "topic",
      name: matches(name) && !matches(readable(name)) ? name : readable(name),
      link: topicLink(name),
    })),
    ...useNames("groups", q).map((name) => ({ kind: "group", name, link: groupLink(name) })),
    ...subjects
      .filter(matches)
      .slice(0, NAMES)
      .map((name) => ({ kind: "subject", name, link: subjectLink(name) })),
  ].filter(({ name }) => matches(name));
  return (
    <Dialog title="Go to" onClose={onClose}>
      <form
        class="stack"
        onKeyDown={(event) => moveFocus(event, "input, a")}
        onSubmit={(event) => {
          event.preventDefault();
          event.currentTarget.querySelector("a")?.click();
        }}
      >
        <Field label="Page, topic, group or subject" value={typed} onValue={setTyped} />
        <div class="choices">
          {found.map(({ kind, name, link }) => (
            <a key={link} href={link} onClick={onClose}>
              {name} <small>{kind}</small>
            </a>
          ))}
          {found.length === 0 && <p class="muted">Nothing has that name.</p>}
        </div>
        <div class="row end">
          <Button onClick={onClose}>Cancel</Button>
        </div>
      </form>
    </Dialog>
  );
}
