/** The first page: the state of the cluster, and where the traffic and the backlogs are. */

import { ApiError } from "../api/client";
import { useResource } from "../api/hooks";
import type { BacklogRow, Cluster, Page, TopicRow } from "../api/types";
import { bytes, number } from "../format";
import { Facts, Heading, Loaded, Section } from "../ui/basics";
import { Chart } from "../ui/chart";
import { Table } from "../ui/table";
import { BACKLOG_COLUMNS } from "./backlog";
import { ConnectionCounts } from "./connections";
import { NoGroups } from "./groups";
import { HealthLink } from "./health";
import { readerId } from "./readers";
import { NoTopics, TOPIC_COLUMNS } from "./topics";

const isMajor = (column: { class?: string }) => !column.class?.includes("minor");

export function Overview() {
  const cluster = useResource<Cluster>("cluster");
  const topics = useResource<Page<TopicRow>>("topics?sort=-records_per_second&limit=6").data;
  const backlogs = useResource<Page<BacklogRow>>("backlogs?limit=6").data;
  const isDenied = cluster.error instanceof ApiError && cluster.error.status === 403;
  return (
    <>
      <Heading title="Overview">{cluster.data && !cluster.error && <HealthLink />}</Heading>
      {isDenied ? (
        <p class="muted">You see the topics, backlogs and connections that you have permissions for.</p>
      ) : (
        <Loaded of={cluster}>{(data) => <Figures cluster={data} />}</Loaded>
      )}
      <ConnectionCounts />
      <div class="grid wide">
        {topics && (
          <Section title="Busiest topics" actions={<a href="#/topics">All topics</a>}>
            <Table
              label="Topics"
              columns={TOPIC_COLUMNS.filter(isMajor)}
              rows={topics.items}
              id={(it) => it.name}
              empty={<NoTopics />}
            />
          </Section>
        )}
        {backlogs && (
          <Section title="Longest backlogs" actions={<a href="#/backlog">All backlogs</a>}>
            <Table
              label="Backlogs"
              columns={BACKLOG_COLUMNS.filter((it) => isMajor(it) || it.name === "Topic")}
              rows={backlogs.items}
              id={readerId}
              empty={<NoGroups />}
            />
          </Section>
        )}
      </div>
    </>
  );
}

function Figures({ cluster }: { cluster: Cluster }) {
  const { history } = cluster;
  return (
    <>
      <Facts
        of={{
          "Nodes up": `${cluster.nodes_alive} of ${cluster.nodes}`,
          Topics: number(cluster.topics),
          Partitions: number(cluster.partitions),
          Groups: number(cluster.groups),
          "Open dead letters": <a href="#/dead-letters">{number(cluster.open_letters)}</a>,
          "Kafka clients connect to": cluster.bootstrap,
          Version: cluster.version,
        }}
      />
      <div class="grid">
        <Chart
          title="Records per second"
          now={cluster.records_per_second}
          history={history.records_per_second}
          format={number}
        />
        <Chart title="Lag of all groups" now={cluster.lag} history={history.lag} format={number} />
        <Chart title="Stored" now={cluster.bytes} history={history.bytes} format={bytes} />
      </div>
    </>
  );
}
