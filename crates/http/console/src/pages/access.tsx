/** The page for users, permissions and quotas, and its tab for users. */

import { path, send } from "../api/client";
import { useResource } from "../api/hooks";
import type { Acl, User, UserRemains } from "../api/types";
import { Heading, Loaded, Notice, Section, Tabs } from "../ui/basics";
import { Action, ActionForm, DeleteForm } from "../ui/dialog";
import { Field, useFields } from "../ui/form";
import { type Column, Table } from "../ui/table";
import { backlogLine, Lines } from "../ui/waiting";
import { Permissions } from "./permissions";
import { Quotas } from "./quotas";

export function Access({ tab, isOpen }: { tab?: string; isOpen: boolean }) {
  return (
    <>
      <Heading title="Access" />
      {isOpen && (
        <Notice tone="info">
          Authentication is off, so every client has all permissions. <code>walser start --secure</code> enforces users
          and ACLs.
        </Notice>
      )}
      <Tabs base="#/access" current={tab} of={{ Users: <Users />, Permissions: <Permissions />, Quotas: <Quotas /> }} />
    </>
  );
}

const COLUMNS: Column<User>[] = [
  { name: "User", class: "wrap", cell: (it) => it.name },
  { name: "Mechanisms", class: "minor muted", cell: (it) => it.mechanisms.join(", ") },
  {
    name: "Change",
    class: "num",
    cell: ({ name }) => (
      <div class="row end">
        <Action text="Set password" title={`Set password of ${name}`} kind="link">
          <Password user={name} />
        </Action>
        <Action text="Delete" title={`Delete ${name}`} kind="link">
          <DeleteForm name={name} affects={<Remains user={name} />} route={path`users/${name}`}>
            Clients can no longer authenticate as this user.
          </DeleteForm>
        </Action>
      </div>
    ),
  },
];

function Users() {
  const users = useResource<{ items: User[] }>("users", { polls: false });
  return (
    <Loaded of={users}>
      {({ items }) => (
        <Section
          title="Credentials"
          actions={
            <Action text="Add user" kind="primary">
              <Password taken={items} />
            </Action>
          }
        >
          <Table label="Users" columns={COLUMNS} rows={items} id={(it) => it.name} empty="There are no users." />
        </Section>
      )}
    </Loaded>
  );
}

function Remains({ user }: { user: string }) {
  const { data } = useResource<UserRemains>(path`users/${user}/remains`, { polls: false });
  if (!data) return null;
  return (
    <>
      {data.refusal && <Notice tone="critical">{data.refusal}</Notice>}
      <Lines title="These sessions and their messages are deleted:" lines={data.sessions.map(backlogLine)} />
      <Lines title="These delegation tokens are revoked:" lines={data.tokens} />
      <Lines title="These ACLs and quotas are removed:" lines={data.rights} />
      <Lines title="These logins end:" lines={data.logins} />
      <Lines title="These stay:" lines={data.effects} />
    </>
  );
}

function Inherited({ user }: { user: string }) {
  const all = useResource<{ items: Acl[] }>("acls", { polls: false }).data?.items ?? [];
  const own = all.filter((acl) => acl.principal === `User:${user}`);
  return (
    <Lines
      title="The new user inherits these ACLs:"
      lines={own.map((acl) => `${acl.permission} ${acl.action} on ${acl.name}${acl.pattern === "literal" ? "" : "*"}`)}
    />
  );
}

/** Sets the password of `user`, or adds a user who is not among `taken`. */
function Password({ user, taken = [] }: { user?: string; taken?: User[] }) {
  const [form, bind] = useFields({ name: "", password: "", again: "" });
  const name = user ?? form.name.trim();
  const run = async () => {
    if (taken.some((other) => other.name === name)) throw new Error(`The user ${name} already exists.`);
    if (form.password !== form.again) throw new Error("The two passwords differ.");
    await send("PUT", path`users/${name}`, { password: form.password });
    return `Saved ${name}.`;
  };
  return (
    <ActionForm verb="Save" run={run}>
      {user === undefined && <Field label="Name" required {...bind("name")} />}
      {user === undefined ? <Inherited user={name} /> : <p>A new password ends the user's connections and tokens.</p>}
      <Field label="Password" type="password" required autocomplete="new-password" {...bind("password")} />
      <Field label="Repeat password" type="password" required autocomplete="new-password" {...bind("again")} />
    </ActionForm>
  );
}
