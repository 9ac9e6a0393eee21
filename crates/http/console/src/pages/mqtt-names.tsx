/** The tree of names with retained messages, one level at a time, and the form that publishes. */

import { useState } from "preact/hooks";
import { send, withQuery } from "../api/client";
import { useResource } from "../api/hooks";
import type { MqttMessage, MqttNames } from "../api/types";
import { bytes, time } from "../format";
import { useRoute } from "../route";
import { Loaded, Notice } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Check, Field, Select, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";

/** A longer prefix, or a message on this level. */
interface Row {
  name: string;
  message?: MqttMessage;
}

const link = (prefix: string) => withQuery("#/mqtt/retained", { prefix });

const COLUMNS: Column<Row>[] = [
  { name: "MQTT topic", class: "wrap", cell: (it) => (it.message ? it.name : <a href={link(it.name)}>{it.name}…</a>) },
  {
    name: "Payload",
    class: "clip",
    cell: ({ message }) => message && (message.payload ?? <span class="muted">binary</span>),
  },
  { name: "Size", class: "num minor", cell: ({ message }) => message && bytes(message.bytes) },
  { name: "Time", class: "minor muted", cell: ({ message }) => message && time(message.timestamp) },
  {
    name: "Change",
    class: "num",
    cell: ({ name, message }) =>
      message && (
        <Action text="Delete" title={`Delete ${name}`} kind="link">
          <ActionForm
            verb="Delete"
            danger
            run={() =>
              send("POST", "mqtt/messages", { name, payload: "", retain: true }).then(() => "Deleted the message.")
            }
          >
            <p>Current subscribers get an empty message, and later ones get none.</p>
          </ActionForm>
        </Action>
      ),
  },
];

export function Names() {
  const { prefix = "" } = useRoute().params;
  const names = useResource<MqttNames>(withQuery("mqtt/names", { prefix }));
  const above = prefix.replace(/[^/]*\/$/, "");
  return (
    <Loaded of={names}>
      {(it) => (
        <>
          {prefix && <a href={link(above)}>Up to {above || "the top"}</a>}
          {it.has_more && (
            <Notice tone="info">
              This level has more MQTT topics. <code>walser mqtt retained</code> lists them all.
            </Notice>
          )}
          <Table<Row>
            label="Retained messages"
            columns={COLUMNS}
            rows={[
              ...it.prefixes.map((name) => ({ name })),
              ...it.messages.map((message) => ({ name: message.name, message })),
            ]}
            id={(row) => row.name}
            empty="No message is retained here."
          />
        </>
      )}
    </Loaded>
  );
}

export function Publish() {
  const [form, bind] = useFields({ name: "", payload: "", qos: "1" });
  const [retain, setRetain] = useState(false);
  const run = () =>
    send("POST", "mqtt/messages", { ...form, qos: Number(form.qos), retain }).then(() => "Published the message.");
  return (
    <ActionForm verb="Publish" run={run}>
      <div class="fields">
        <Field label="MQTT topic" required placeholder="plant/7/temp" {...bind("name")} />
        <Select label="QoS" options={["0", "1", "2"]} {...bind("qos")} />
      </div>
      <Field label="Payload" rows={4} {...bind("payload")} />
      <Check checked={retain} onCheck={setRetain}>
        Retain it for later subscribers
      </Check>
    </ActionForm>
  );
}
