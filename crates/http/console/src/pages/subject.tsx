/** One subject of the schema registry: its settings, its versions, and how they differ. */

import { useResource } from "../api/hooks";
import { type SchemaVersion, subjectRoute } from "../api/registry";
import { NONE, number, time } from "../format";
import { visible } from "../records/bytes";
import { setParams, subjectLink, useRoute } from "../route";
import { ChangeLevel, Register } from "../schemas/forms";
import { Difference, SchemaText } from "../schemas/text";
import { Badge, Button, Copy, Facts, Heading, Loaded, Section, saveFile } from "../ui/basics";
import { Action, DeleteForm } from "../ui/dialog";
import { Select } from "../ui/form";
import { type Column, Table } from "../ui/table";

type Reference = NonNullable<SchemaVersion["references"]>[number];

const REFERENCE_COLUMNS: Column<Reference>[] = [
  { name: "Reference", class: "wrap", cell: (it) => visible(it.name) },
  {
    name: "Subject",
    class: "wrap",
    cell: (it) => <a href={subjectLink(it.subject, it.version)}>{visible(it.subject)}</a>,
  },
  { name: "Version", class: "num", cell: (it) => it.version },
];

const SOFT = "Its records stay readable, because the schema keeps its id.";
const FOR_GOOD = "Unless another subject has the same schema, nobody can decode its records. You cannot undo it.";

const versionRoute = (subject: string, version: string) =>
  `${subjectRoute("subjects", subject)}/versions/${encodeURIComponent(version)}`;

const useVersion = (subject: string, version?: string) =>
  useResource<SchemaVersion>(version ? `${versionRoute(subject, version)}?deleted=true` : null, { polls: false });

export function Subject({ name }: { name: string }) {
  const route = subjectRoute("subjects", name);
  const { params } = useRoute();
  const all = useResource<number[]>(`${route}/versions?deleted=true`);
  const gone = useResource<number[]>(`${route}/versions?deletedOnly=true`);
  const config = useResource<{ compatibilityLevel?: string }>(`${subjectRoute("config", name)}?defaultToGlobal=true`);
  const mode = useResource<{ mode: string }>(`${subjectRoute("mode", name)}?defaultToGlobal=true`).data?.mode;
  const level = config.data?.compatibilityLevel;
  const deleted = new Set(gone.data);
  const live = all.data?.filter((it) => !deleted.has(it)) ?? [];
  const isDeleted = live.length === 0;
  const version = params.version ?? (live.at(-1) ?? all.data?.at(-1))?.toString();
  const [shown, other] = [useVersion(name, version), useVersion(name, params.compare)];
  const options = all.data?.map((it) => [`${it}`, deleted.has(it) ? `${it} (deleted)` : `${it}`] as const).reverse();
  return (
    <>
      <Heading title={visible(name)} parent={["Schemas", "#/schemas"]}>
        {all.data && (
          <>
            {isDeleted && <Badge tone="warning">deleted</Badge>}
            <Action text={isDeleted ? "Delete subject permanently" : "Delete subject"}>
              <DeleteForm name={name} route={`${route}?permanent=${isDeleted}`} next="#/schemas">
                This deletes every version of the subject. {isDeleted ? FOR_GOOD : SOFT}
              </DeleteForm>
            </Action>
            <Action text="Change compatibility" disabled={!level}>
              <ChangeLevel subject={name} level={level ?? ""} />
            </Action>
            <Action text="New version" kind="primary" disabled={!shown.data}>
              <Register like={shown.data} />
            </Action>
          </>
        )}
      </Heading>
      <Loaded of={all}>
        {() => (
          <>
            <Facts of={{ Versions: number(live.length), Compatibility: level ?? NONE, Mode: mode ?? NONE }} />
            <div class="fields">
              <Select
                label="Version"
                options={options ?? []}
                value={version ?? ""}
                onValue={(version) => setParams({ version })}
              />
              <Select
                label="Compare with"
                options={[["", "nothing"], ...(options ?? [])]}
                value={params.compare ?? ""}
                onValue={(compare) => setParams({ compare })}
              />
            </div>
            <Loaded of={shown}>
              {(it) => (
                <Section title={`Version ${it.version}`} actions={<Actions of={it} isLast={options?.length === 1} />}>
                  <Facts
                    of={{ Id: it.id, Format: it.schemaType, GUID: it.guid, Registered: it.ts ? time(it.ts) : NONE }}
                  />
                  <Table
                    label="References"
                    columns={REFERENCE_COLUMNS}
                    rows={it.references ?? []}
                    id={(row) => row.name}
                  />
                  {params.compare ? (
                    <Loaded of={other}>
                      {(second) =>
                        second.version < it.version ? (
                          <Difference old={second} next={it} />
                        ) : (
                          <Difference old={it} next={second} />
                        )
                      }
                    </Loaded>
                  ) : (
                    <SchemaText of={it} />
                  )}
                </Section>
              )}
            </Loaded>
          </>
        )}
      </Loaded>
    </>
  );
}

function Actions({ of, isLast }: { of: SchemaVersion; isLast: boolean }) {
  const { subject, version, schema, deleted = false } = of;
  const ending = { AVRO: "avsc", PROTOBUF: "proto" }[of.schemaType] ?? "json";
  return (
    <>
      {deleted && <Badge tone="warning">deleted</Badge>}
      <Copy text={schema}>Copy</Copy>
      <Button kind="link" onClick={() => saveFile(`${subject}-${version}.${ending}`, [schema])}>
        Download
      </Button>
      {/* The key closes the dialog if the page moves on to a newer version. */}
      <Action
        key={`${version}:${deleted}`}
        kind="link"
        text={deleted ? "Delete version permanently" : "Delete version"}
      >
        <DeleteForm
          name={`version ${version}`}
          route={`${versionRoute(subject, `${version}`)}?permanent=${deleted}`}
          next={deleted && isLast ? "#/schemas" : subjectLink(subject)}
        >
          This deletes version {version}. {deleted ? FOR_GOOD : SOFT}
        </DeleteForm>
      </Action>
    </>
  );
}
