/** The forms that change a subject: a new version, its level, and deletions. */

import { useState } from "preact/hooks";
import { send } from "../api/client";
import { type SchemaVersion, subjectRoute } from "../api/registry";
import { subjectLink } from "../route";
import { ActionForm } from "../ui/dialog";
import { Field, Select, useFields } from "../ui/form";
import { linesOf } from "./diff";

const FORMATS = [
  ["AVRO", "Avro"],
  ["PROTOBUF", "Protobuf"],
  ["JSON", "JSON Schema"],
] as const;

const LEVELS = ["BACKWARD", "FORWARD", "FULL"].flatMap((it) => [it, `${it}_TRANSITIVE`]).concat("NONE");

function parseReferences(text: string) {
  const lines = text.split("\n").filter((line) => line.trim());
  return lines.map((line) => {
    const [, name, subject, version] = line.trim().match(/^([^=]+)=(.+):\s*(\d+)$/) ?? [];
    if (!name || !subject) throw new Error(`“${line}” is not a reference. Write NAME=SUBJECT:VERSION.`);
    return { name: name.trim(), subject: subject.trim(), version: Number(version) };
  });
}

/** Starts from the version `like`, or else asks for a subject. */
export function Register({ like }: { like?: SchemaVersion }) {
  // A version that somebody else registers meanwhile must not replace what was typed.
  const [initial] = useState(() => ({
    subject: "",
    schemaType: like?.schemaType ?? "AVRO",
    schema: like ? linesOf(like).join("\n") : "",
    references: like?.references?.map((it) => `${it.name}=${it.subject}:${it.version}`).join("\n") ?? "",
  }));
  const [form, bind] = useFields(initial);
  const run = async () => {
    const route = `${subjectRoute("subjects", like?.subject ?? form.subject.trim())}/versions`;
    const body = { schemaType: form.schemaType, schema: form.schema, references: parseReferences(form.references) };
    const { subject, version, id } = await send<SchemaVersion>("POST", route, body);
    location.hash = subjectLink(subject, version);
    return `The schema is version ${version} of ${subject}, with id ${id}.`;
  };
  return (
    <ActionForm verb="Register" run={run}>
      <div class="fields">
        {!like && <Field label="Subject" required placeholder="TOPIC-value" {...bind("subject")} />}
        <Select label="Format" options={FORMATS} {...bind("schemaType")} />
      </div>
      <Field label="Schema" rows={12} required {...bind("schema")} />
      <Field label="References" rows={2} hint="Optional. One NAME=SUBJECT:VERSION per line" {...bind("references")} />
    </ActionForm>
  );
}

export function ChangeLevel({ subject, level }: { subject: string; level: string }) {
  const [compatibility, setCompatibility] = useState(level);
  const run = async () => {
    await send("PUT", subjectRoute("config", subject), { compatibility });
    return `The compatibility of ${subject} is now ${compatibility}.`;
  };
  return (
    <ActionForm verb="Change" run={run}>
      <p>
        With BACKWARD, a new version must read the data of the last one. FORWARD is the reverse, and FULL is both. A
        transitive level checks all earlier versions.
      </p>
      <Select
        label="Compatibility"
        options={LEVELS.map((it) => [it, it])}
        value={compatibility}
        onValue={setCompatibility}
      />
    </ActionForm>
  );
}
