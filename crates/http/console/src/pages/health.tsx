/** What is wrong with the cluster, and how to fix it. */

import { withReadableNames } from "../amqp/names";
import { useResource } from "../api/hooks";
import type { HealthReport } from "../api/types";
import { Badge, Command, Heading, Loaded, Notice, Section } from "../ui/basics";

const VERDICTS = { ok: "Healthy", warning: "Needs attention", critical: "Needs action now" };

export function HealthLink() {
  const { data } = useResource<HealthReport>("health");
  return (
    data && (
      <a href="#/health" class={`badge ${data.status}`}>
        {VERDICTS[data.status]}
      </a>
    )
  );
}

export function Health() {
  const health = useResource<HealthReport>("health");
  return (
    <>
      <Heading title="Health" />
      <Loaded of={health}>
        {({ status, findings, passed }) => (
          <>
            <Notice tone={status}>
              <strong>{VERDICTS[status]}</strong>
            </Notice>
            {findings.map((finding) => (
              <article key={finding.summary} class="card padded stack">
                <h2>
                  <Badge tone={finding.severity}>{finding.severity}</Badge> {withReadableNames(finding.summary)}
                </h2>
                <p>
                  <strong>Fix:</strong> {finding.fix}
                </p>
                {finding.command && <Command text={finding.command} />}
              </article>
            ))}
            {passed.length > 0 && (
              <Section title="Checks that passed">
                <ul class="muted">
                  {passed.map((check) => (
                    <li key={check}>{check}</li>
                  ))}
                </ul>
              </Section>
            )}
          </>
        )}
      </Loaded>
    </>
  );
}
