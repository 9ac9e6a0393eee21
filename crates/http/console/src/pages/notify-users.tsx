/** The users of an application, and everything that the broker stores about one. */

import { get, path } from "../api/client";
import { useResource } from "../api/hooks";
import type { NotifyUser, NotifyUserRow } from "../api/types";
import { NONE, number, time, words } from "../format";
import { notifyLink, notifyUserLink } from "../route";
import { Badge, Button, Facts, Heading, Loaded, Section, saveFile, toast } from "../ui/basics";
import { Action, DeleteForm } from "../ui/dialog";
import { Field, Form, useFields } from "../ui/form";
import { type Column, CursorList, Table } from "../ui/table";
import { messageTable } from "./notify-messages";

const switchOf = ({ enabled }: { enabled: boolean }) =>
  enabled ? <Badge tone="ok">on</Badge> : <Badge tone="warning">off</Badge>;

export function Users({ app }: { app: string }) {
  const [form, bind] = useFields({ user: "" });
  const columns: Column<NotifyUserRow>[] = [
    { name: "User", class: "wrap", cell: (it) => <a href={notifyUserLink(app, it.user)}>{it.user}</a> },
    { name: "Notifications", class: "minor", cell: switchOf },
    { name: "Consents", class: "num", cell: (it) => number(it.consents) },
    { name: "Waiting", class: "num", cell: (it) => number(it.waiting) },
    { name: "Unread", class: "num minor", cell: (it) => number(it.unread) },
  ];
  return (
    <>
      <Form inline verb="Open" onSubmit={() => location.assign(notifyUserLink(app, form.user))}>
        <Field label="Id of a user" type="search" required {...bind("user")} />
      </Form>
      <CursorList
        label="Users"
        route={path`notify/apps/${app}/users`}
        columns={columns}
        id={(it) => it.user}
        empty="No user has answered a prompt."
      />
    </>
  );
}

const CONSENT_COLUMNS: Column<NotifyUser["consents"][number]>[] = [
  { name: "Template", class: "wrap", cell: (it) => it.template },
  { name: "Item", class: "wrap", cell: (it) => it.item ?? NONE },
  { name: "Since", class: "minor muted", cell: (it) => time(it.since) },
  { name: "Credits", class: "num", cell: (it) => it.credits ?? "long term" },
];

const HISTORY_COLUMNS: Column<NotifyUser["history"][number]>[] = [
  { name: "Time", class: "muted", cell: (it) => time(it.time) },
  { name: "Change", cell: (it) => words(it.what) + (it.always ? ", always" : "") },
  { name: "Template", class: "wrap", cell: (it) => it.template ?? NONE },
  { name: "Item", class: "minor wrap", cell: (it) => it.item ?? NONE },
  { name: "Source", class: "minor wrap", cell: (it) => it.source + (it.by ? ` by ${it.by}` : "") },
];

export function User({ app, user }: { app: string; user: string }) {
  const route = path`notify/apps/${app}/users/${user}`;
  const users = `${notifyLink(app)}/users`;
  const save = () =>
    get(route).then(
      (all) => saveFile(`${app}-${user}.json`, [JSON.stringify(all, null, 2)]),
      (error: Error) => toast(error.message),
    );
  return (
    <>
      <Heading title={user} parent={[`Users of ${app}`, users]}>
        <Button onClick={save}>Export</Button>
        <Action text="Erase" title={`Erase ${user}`}>
          <DeleteForm name={user} route={route} next={users}>
            The user's addresses, consents, history and messages are erased. Waiting messages are never sent.
          </DeleteForm>
        </Action>
      </Heading>
      <Loaded of={useResource<NotifyUser>(route)}>
        {(it) => (
          <>
            <Facts
              of={{
                Notifications: switchOf(it),
                "E-mail": it.email ?? NONE,
                OpenID: it.openid ?? NONE,
                "Saved choices": it.choices.map(({ template, answer }) => `${answer} ${template}`).join(", ") || NONE,
              }}
            />
            <Section title="Consents">
              <Table
                label="Consents"
                columns={CONSENT_COLUMNS}
                rows={it.consents}
                id={({ template, item }) => `${template} ${item ?? ""}`}
                empty="The user has no consents."
              />
            </Section>
            <Section title="Messages">
              <Table
                {...messageTable(app, { showsUser: false })}
                rows={it.messages.toSorted((a, b) => b.created - a.created)}
                empty="The user has no messages."
              />
            </Section>
            <Section title="History">
              <Table
                label="History"
                columns={HISTORY_COLUMNS}
                rows={it.history.toReversed()}
                id={(change) => it.history.indexOf(change)}
                empty="The user has changed nothing."
              />
            </Section>
          </>
        )}
      </Loaded>
    </>
  );
}
