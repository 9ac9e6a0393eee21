/** The subjects of the schema registry, and the way from a schema's id to its subjects. */

import { useLayoutEffect } from "preact/hooks";
import { path } from "../api/client";
import { useResource } from "../api/hooks";
import type { Use } from "../api/registry";
import { visible } from "../records/bytes";
import { setParams, subjectLink, useRoute } from "../route";
import { Register } from "../schemas/forms";
import { Badge, Heading, Loaded } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Check, Field } from "../ui/form";
import { Table } from "../ui/table";

export function Schemas() {
  const { id } = useRoute().params;
  return id ? <Uses key={id} id={id} /> : <Subjects />;
}

function Subjects() {
  const { q = "", deleted } = useRoute().params;
  const live = useResource<string[]>("registry/subjects");
  const all = useResource<string[]>(deleted ? "registry/subjects?deleted=true" : null);
  const liveNames = new Set(live.data);
  const wanted = q.trim().toLowerCase();
  const cell = (name: string) => (
    <>
      <a href={subjectLink(name)}>{visible(name)}</a>{" "}
      {live.data && !liveNames.has(name) && <Badge tone="warning">deleted</Badge>}
    </>
  );
  return (
    <>
      <Heading title="Schemas">
        <Action text="Register schema" kind="primary">
          <Register />
        </Action>
      </Heading>
      <div class="fields">
        <Field label="Find a subject" type="search" value={q} onValue={(q) => setParams({ q })} />
        <Check checked={Boolean(deleted)} onCheck={(on) => setParams({ deleted: on || null })}>
          Show deleted subjects
        </Check>
      </div>
      <Loaded of={deleted ? all : live}>
        {(names) => (
          <Table
            key={wanted}
            label="Subjects"
            columns={[{ name: "Subject", class: "wrap", cell }]}
            rows={names.filter((name) => name.toLowerCase().includes(wanted))}
            id={(name) => name}
            empty={wanted ? `No name contains “${q}”.` : "There are no subjects yet."}
          />
        )}
      </Loaded>
    </>
  );
}

/** A record names only the id of its schema. If just one version has that id, the page goes on to it. */
function Uses({ id }: { id: string }) {
  const uses = useResource<Use[]>(path`registry/schemas/ids/${id}/versions?deleted=true`, { polls: false });
  const only = uses.data?.length === 1 ? uses.data[0] : undefined;
  useLayoutEffect(() => {
    if (only) location.replace(subjectLink(only.subject, only.version));
  }, [only]);
  const link = (it: Use) => <a href={subjectLink(it.subject, it.version)}>{visible(it.subject)}</a>;
  return (
    <>
      <Heading title={`Schema ${id}`} parent={["Schemas", "#/schemas"]} />
      <Loaded of={uses}>
        {(rows) => (
          <Table
            label="Subjects"
            columns={[
              { name: "Subject", class: "wrap", cell: link },
              { name: "Version", class: "num", cell: (it) => it.version },
            ]}
            rows={rows}
            id={(it) => `${it.version}:${it.subject}`}
            empty="No subject has this schema."
          />
        )}
      </Loaded>
    </>
  );
}
