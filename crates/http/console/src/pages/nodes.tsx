/** Nodes with their disks, and the recent changes of leaders. */

import { path, send } from "../api/client";
import { useResource } from "../api/hooks";
import type { Elections, NodeRow } from "../api/types";
import { bytes, count, number, time } from "../format";
import { topicLink } from "../route";
import { Badge, Facts, Heading, Loaded, Notice, Section } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { type Column, Table } from "../ui/table";
import { BalanceSections } from "./balance";
import { Settings } from "./settings";

const leader = (id: number | null) => (id === null ? "no leader" : `node ${id}`);

const ELECTION_COLUMNS: Column<Elections["items"][number]>[] = [
  {
    name: "Leader of",
    class: "wrap",
    cell: (it) =>
      it.topic === null ? (
        "the cluster (controller)"
      ) : (
        <a href={`${topicLink(it.topic)}/partitions`}>
          {it.topic}-{it.partition}
        </a>
      ),
  },
  { name: "From", cell: (it) => leader(it.from) },
  { name: "To", cell: (it) => leader(it.to) },
  { name: "Time", cell: (it) => time(it.time) },
];

export function Nodes() {
  const nodes = useResource<{ items: NodeRow[] }>("nodes");
  return (
    <>
      <Heading title="Nodes" />
      <Loaded of={nodes}>
        {({ items }) => (
          <>
            <div class="grid">
              {items.map((node) => (
                <NodeCard key={node.id} node={node} />
              ))}
            </div>
            {items.length > 1 && <BalanceSections />}
            <ElectionList />
          </>
        )}
      </Loaded>
    </>
  );
}

export function NodeSettings({ id }: { id: string }) {
  return (
    <>
      <Heading title={`Node ${id}`} parent={["Nodes", "#/nodes"]} />
      <Settings of={path`nodes/${id}`} source="node" />
    </>
  );
}

function NodeCard({ node }: { node: NodeRow }) {
  return (
    <article class="card padded stack">
      <div class="heading">
        <h2>
          Node {node.id} {node.alive ? <Badge tone="ok">up</Badge> : <Badge tone="critical">down</Badge>}
          <Badge>{node.role === "leader" ? "controller" : node.role}</Badge>
        </h2>
        <a href={`#/nodes/${node.id}`} aria-label={`Settings of node ${node.id}`}>
          Settings
        </a>
      </div>
      <p class="muted">
        {node.address}
        {node.rack && `, rack ${node.rack}`}
      </p>
      <Facts of={{ Leads: count(node.leaders, "partition"), Replicas: number(node.replicas) }} />
      {node.disks.map(({ path, total_bytes: total, free_bytes: free, used_bytes: used, error }) => (
        <div key={path}>
          <code>{path}</code>
          {total && free !== null ? (
            <meter aria-label={`Use of ${path}`} value={1 - free / total} low={0.8} high={0.9} optimum={0} />
          ) : null}
          {error ? (
            <Notice tone="critical">{error}</Notice>
          ) : (
            <small>
              {bytes(used)} of records, {bytes(free)} of {bytes(total)} free
            </small>
          )}
        </div>
      ))}
    </article>
  );
}

function ElectionList() {
  const elections = useResource<Elections>("elections");
  const run = async () => {
    const { elected } = await send<{ elected: number }>("POST", "elections");
    return `Moved the leader of ${count(elected, "partition")}.`;
  };
  const misplaced = elections.data?.not_preferred ?? 0;
  const action = (
    <Action text="Restore preferred leaders" disabled={misplaced === 0}>
      <ActionForm verb="Restore" run={run}>
        <p>
          This returns up to {count(misplaced, "partition")} to the preferred leader, if that replica is in sync. The
          cluster also does this automatically.
        </p>
      </ActionForm>
    </Action>
  );
  return (
    <Section title="Elections" actions={action}>
      <Loaded of={elections}>
        {({ items }) => (
          <Table
            label="Elections"
            columns={ELECTION_COLUMNS}
            rows={items}
            id={JSON.stringify}
            pageSize={10}
            empty="No leader has changed since this node started."
          />
        )}
      </Loaded>
    </Section>
  );
}
