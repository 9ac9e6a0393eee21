/** Messages with their deliveries. A waiting message can be cancelled, and a failed delivery resent. */

import { path, send } from "../api/client";
import type { NotifyDelivery, NotifyMessage } from "../api/types";
import { count, NONE, time } from "../format";
import { notifyUserLink, setParams, useRoute } from "../route";
import { Badge, Facts, type Tone } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { Select } from "../ui/form";
import { type Column, CursorList, Table } from "../ui/table";

const TONES: Record<string, Tone> = {
  sent: "ok",
  delivered: "ok",
  expired: "warning",
  dropped: "warning",
  unknown: "warning",
  failed: "critical",
};
const RESENDABLE = ["failed", "unknown", "expired"];

const routeOf = (app: string, { user, id }: NotifyMessage) => path`notify/apps/${app}/users/${user}/messages/${id}`;

/** What a table of messages needs, apart from its rows. */
export function messageTable(app: string, { showsUser = true } = {}) {
  const user: Column<NotifyMessage> = {
    name: "User",
    class: "wrap",
    cell: (it) => <a href={notifyUserLink(app, it.user)}>{it.user}</a>,
  };
  const columns: Column<NotifyMessage>[] = [
    ...(showsUser ? [user] : []),
    { name: "Template", class: "wrap", cell: (it) => it.template },
    { name: "Item", class: "minor short", cell: (it) => it.item ?? NONE },
    { name: "Due", class: "minor muted", cell: (it) => time(it.due) },
    { name: "State", cell: (it) => <Badge tone={TONES[it.state]}>{it.state}</Badge> },
    {
      name: "Channels",
      class: "minor wrap",
      cell: (it) =>
        it.deliveries.map(({ channel, state }) => (
          <Badge key={channel} tone={TONES[state]}>
            {channel}: {state}
          </Badge>
        )),
    },
  ];
  return {
    label: "Messages",
    columns,
    id: (it: NotifyMessage) => it.id,
    detail: (it: NotifyMessage) => <Details app={app} message={it} />,
  };
}

export function Messages({ app, state, empty }: { app: string; state?: string; empty: string }) {
  return (
    <CursorList {...messageTable(app)} route={path`notify/apps/${app}/messages`} query={{ state }} empty={empty} />
  );
}

export function AllMessages({ app }: { app: string }) {
  const { state = "" } = useRoute().params;
  const options = [["", "any"] as const, "waiting", "sent", "cancelled", "expired", "dropped", "retrying", "failed"];
  return (
    <>
      <div class="fields">
        <Select label="State" options={options} value={state} onValue={(state) => setParams({ state, cursor: null })} />
      </div>
      <Messages app={app} state={state} empty="There is no such message." />
    </>
  );
}

const DATA_COLUMNS: Column<[string, string]>[] = [
  { name: "Field", cell: ([name]) => name },
  { name: "Value", class: "wrap", cell: ([, value]) => value },
];

function Details({ app, message }: { app: string; message: NotifyMessage }) {
  const route = routeOf(app, message);
  return (
    <div class="stack">
      <Facts
        of={{
          Id: message.id,
          Version: message.version,
          Created: time(message.created),
          Expires: time(message.expires),
          Page: message.page ?? NONE,
          ...(message.state === "sent" && { Read: message.read ? "yes" : "no" }),
          ...(message.reason && { Reason: message.reason }),
        }}
      />
      <Table label="Data" columns={DATA_COLUMNS} rows={Object.entries(message.data)} id={([name]) => name} />
      {message.deliveries.map((it) => (
        <Delivery key={it.channel} route={route} delivery={it} isSent={message.state === "sent"} />
      ))}
      {message.state === "waiting" && (
        <div class="row">
          <Action text="Cancel the message">
            <ActionForm
              verb="Do not send"
              danger
              run={() => send("DELETE", route).then(() => "Cancelled the message.")}
            >
              <p>The message is never sent, and its credit returns to the user.</p>
            </ActionForm>
          </Action>
        </div>
      )}
    </div>
  );
}

const ATTEMPT_COLUMNS: Column<NotifyDelivery["log"][number]>[] = [
  { name: "Attempt", class: "muted", cell: (it) => time(it.time) },
  { name: "Result", class: "wrap", cell: (it) => it.result },
];

function Delivery({ route, delivery, isSent }: { route: string; delivery: NotifyDelivery; isSent: boolean }) {
  const { channel, state, attempts, next, log } = delivery;
  const resend = () => send("POST", `${route}/resend`, { channel }).then(() => `Resending to ${channel}.`);
  return (
    <>
      <div class="row">
        <strong>{channel}</strong>
        <Badge tone={TONES[state]}>{state}</Badge>
        <span class="muted grow">
          {count(attempts, "attempt")}
          {state === "waiting" && next && `, the next at ${time(next)}`}
        </span>
        {isSent && RESENDABLE.includes(state) && (
          <Action text="Resend" title={`Resend to ${channel}`} kind="primary">
            <ActionForm verb="Resend" run={resend}>
              <p>The channel tries again. If an earlier attempt arrived unnoticed, the user gets the message twice.</p>
            </ActionForm>
          </Action>
        )}
      </div>
      <Table label={`Attempts of ${channel}`} columns={ATTEMPT_COLUMNS} rows={log} id={(it) => log.indexOf(it)} />
    </>
  );
}
