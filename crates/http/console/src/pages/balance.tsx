/** Each node's share, the moves with their progress, and what steers them: drain, remove, rebalance and pause. */

import { path, send } from "../api/client";
import { useResource } from "../api/hooks";
import type { Balance } from "../api/types";
import { bytes, count, number } from "../format";
import { topicLink } from "../route";
import { Badge, Loaded, Notice, Section } from "../ui/basics";
import { Action, ActionForm } from "../ui/dialog";
import { type Column, Table } from "../ui/table";

type Share = Balance["nodes"][number];
type Move = Balance["moves"][number];

const REASONS: Record<string, string> = {
  removal: "a node leaves",
  dead_node: "a node stays down",
  factor: "a new replication factor",
  full_disk: "a disk is nearly full",
  racks: "to spread over racks",
  bytes: "to even out bytes",
  replicas: "to even out replicas",
};

/** Sends a request, and returns what the page then says. */
const then = (method: "POST" | "PUT" | "DELETE", route: string, message: string) => async () => {
  await send(method, route);
  return message;
};

function shareColumns(all: Share[]): Column<Share>[] {
  const most = Math.max(1, ...all.map((it) => it.bytes ?? 0));
  return [
    {
      name: "Node",
      cell: (it) => (
        <>
          {it.id} {it.service !== "serving" && <Badge tone="warning">{it.service}</Badge>}
        </>
      ),
    },
    { name: "Leaders", cell: (it) => number(it.leaders) },
    {
      name: "Replicas",
      cell: (it) => number(it.replicas) + (it.replicas_after === it.replicas ? "" : ` → ${number(it.replicas_after)}`),
    },
    {
      name: "Records",
      cell: (it) => (
        <>
          {bytes(it.bytes)}
          <meter aria-label={`Load of node ${it.id}`} value={(it.bytes ?? 0) / most} />
        </>
      ),
    },
    { name: "Actions", cell: (it) => <NodeActions node={it} /> },
  ];
}

const MOVE_COLUMNS: Column<Move>[] = [
  {
    name: "Partition",
    class: "wrap",
    cell: (it) => (
      <a href={`${topicLink(it.topic)}/partitions`}>
        {it.topic}-{it.partition}
      </a>
    ),
  },
  { name: "Nodes", cell: (it) => `${it.from.join(", ")} → ${it.to.join(", ")}` },
  { name: "Size", cell: (it) => bytes(it.bytes) },
  {
    name: "Progress",
    cell: (it) =>
      it.reason ? (
        `planned: ${REASONS[it.reason] ?? it.reason}`
      ) : (
        <progress aria-label={`Move of ${it.topic}-${it.partition}`} value={it.copied} max={it.bytes || 1} />
      ),
  },
];

export function BalanceSections() {
  const balance = useResource<Balance>("balance");
  return (
    <Loaded of={balance}>
      {(it) => (
        <>
          <Section title="Balance" actions={<Steering paused={it.paused} />}>
            {it.obstacle && <Notice tone="warning">{it.obstacle}</Notice>}
            {!it.enabled && <Notice tone="info">balance.enable is false, so replicas move only on request.</Notice>}
            <Table
              label="Load"
              columns={shareColumns(it.nodes)}
              rows={it.nodes}
              id={(node) => String(node.id)}
              empty="No node answers."
            />
          </Section>
          <Section title="Moves">
            {it.running + it.planned > 0 && (
              <p class="muted">
                {count(it.running, "move")} under way, {number(it.planned)} to follow, {bytes(it.bytes_left)} to copy.
              </p>
            )}
            <Table
              label="Moves"
              columns={MOVE_COLUMNS}
              rows={it.moves}
              id={(move) => `${move.topic}-${move.partition}`}
              pageSize={10}
              empty="No partition is moving."
            />
          </Section>
        </>
      )}
    </Loaded>
  );
}

function Steering({ paused }: { paused: boolean }) {
  return (
    <>
      <Action text="Rebalance">
        <ActionForm verb="Begin" run={then("POST", "balance", "The rebalance has started.")}>
          <Preview />
        </ActionForm>
      </Action>
      {paused ? (
        <Action key="resume" text="Resume moves">
          <ActionForm verb="Resume" run={then("DELETE", "balance/pause", "Resumed the balancer.")}>
            <p>The planned moves begin.</p>
          </ActionForm>
        </Action>
      ) : (
        <Action key="pause" text="Pause moves">
          <ActionForm verb="Pause" run={then("PUT", "balance/pause", "Paused the balancer.")}>
            <p>Running moves finish. No new move starts, not even away from a dead or full node.</p>
          </ActionForm>
        </Action>
      )}
    </>
  );
}

function Preview() {
  return (
    <Loaded of={useResource<Balance>("balance?dry_run=true", { polls: false })}>
      {(it) => (
        <p>
          This moves {count(it.planned, "partition")} and copies {bytes(it.bytes_left)}. It also evens out the leaders.
        </p>
      )}
    </Loaded>
  );
}

function NodeActions({ node: { id, service, replicas } }: { node: Share }) {
  const drain = path`nodes/${id}/drain`;
  return (
    <>
      {service === "serving" ? (
        <Action key="drain" kind="link" text="Drain" title={`Drain node ${id}`}>
          <ActionForm verb="Drain" run={then("PUT", drain, `Node ${id} is drained.`)}>
            <p>Other nodes take over as leaders. The node keeps its replicas, also while it is down.</p>
          </ActionForm>
        </Action>
      ) : (
        <Action key="undrain" kind="link" text="Put back" title={`Put back node ${id}`}>
          <ActionForm verb="Put back" run={then("DELETE", drain, `Node ${id} serves again.`)}>
            <p>The node stays in the cluster and takes load again.</p>
          </ActionForm>
        </Action>
      )}{" "}
      {service !== "leaving" && (
        <Action kind="link" text="Remove" title={`Remove node ${id}`}>
          <ActionForm verb="Remove" danger run={then("DELETE", path`nodes/${id}`, `Node ${id} is leaving.`)}>
            <p>
              Its {count(replicas, "replica")} move to other nodes where possible. Then the node leaves the cluster
              permanently and stops.
            </p>
          </ActionForm>
        </Action>
      )}
    </>
  );
}
