/** The page for notices: the applications, and the tabs of one. */

import { path } from "../api/client";
import { useResource } from "../api/hooks";
import type { NotifyApp } from "../api/types";
import { bytes, number } from "../format";
import { notifyLink, useRoute } from "../route";
import { Badge, Empty, Facts, Heading, Loaded, Tabs } from "../ui/basics";
import { Action, DeleteForm } from "../ui/dialog";
import { type Column, Table } from "../ui/table";
import { Waiting } from "../ui/waiting";
import { TemplateEditor } from "./notify-editor";
import { AllMessages, Messages } from "./notify-messages";
import { Templates } from "./notify-templates";
import { User, Users } from "./notify-users";

const failed = ({ failed_deliveries: count }: NotifyApp) =>
  count > 0 ? <Badge tone="critical">{number(count)}</Badge> : "0";

const COLUMNS: Column<NotifyApp>[] = [
  { name: "Application", class: "wrap", cell: (it) => <a href={notifyLink(it.name)}>{it.name}</a> },
  { name: "Templates", class: "num minor", cell: (it) => number(it.templates) },
  { name: "Users", class: "num", cell: (it) => number(it.users) },
  { name: "Waiting", class: "num", cell: (it) => number(it.waiting) },
  { name: "Ended", class: "num minor", cell: (it) => number(it.ended) },
  { name: "Open deliveries", class: "num minor", cell: (it) => number(it.open_deliveries) },
  { name: "Failed", class: "num", cell: failed },
  { name: "Memory", class: "num minor", cell: (it) => bytes(it.bytes) },
];

const useApps = () => useResource<{ items: NotifyApp[] }>("notify/apps");

function NewTemplate({ app }: { app?: string }) {
  return (
    <Action text="Create a template" kind="primary">
      <TemplateEditor app={app} />
    </Action>
  );
}

export function NotifyApps() {
  const empty = (
    <Empty command="walser notify template put school reminder reminder.json">
      There is no application. The first template creates one.
    </Empty>
  );
  return (
    <>
      <Heading title="Notify">
        <NewTemplate />
      </Heading>
      <Loaded of={useApps()}>
        {({ items }) => (
          <Table label="Applications" columns={COLUMNS} rows={items} id={(it) => it.name} empty={empty} />
        )}
      </Loaded>
    </>
  );
}

export function Notify({ app, tab }: { app: string; tab?: string }) {
  const { user } = useRoute().params;
  return user ? <User key={user} app={app} user={user} /> : <Application app={app} tab={tab} />;
}

function Application({ app, tab }: { app: string; tab?: string }) {
  const figures = useApps().data?.items.find(({ name }) => name === app);
  return (
    <>
      <Heading title={app} parent={["Notify", "#/notify"]}>
        <Action text="Delete the application" title={`Delete the application ${app}`}>
          <DeleteForm
            name={app}
            affects={<Waiting kind="notices" reader={app} />}
            route={path`notify/apps/${app}`}
            next="#/notify"
          >
            All its templates, users, consents and messages are deleted.
          </DeleteForm>
        </Action>
        <NewTemplate app={app} />
      </Heading>
      {figures && <Facts of={Object.fromEntries(COLUMNS.slice(2).map(({ name, cell }) => [name, cell(figures)]))} />}
      <Tabs
        base={notifyLink(app)}
        current={tab}
        of={{
          Templates: <Templates app={app} />,
          Users: <Users app={app} />,
          Waiting: <Messages key="waiting" app={app} state="waiting" empty="No message is waiting." />,
          Failed: <Messages key="failed" app={app} state="failed" empty="No delivery has failed." />,
          Messages: <AllMessages app={app} />,
        }}
      />
    </>
  );
}
