/** What is wrong with the cluster, and how to fix it. */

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
        {({ status, findings, checks }) => (
          <>
            <Notice tone={status}>
              <strong>{VERDICTS[status]}</strong>
            </Notice>
            {findings.map((finding) => (
              <article key={finding.summary} class="card padded stack">
                <h2>
                  <Badge tone={finding.severity}>{finding.severity}</Badge> {finding.summary}
                </h2>
                <p>
                  <strong>Fix:</strong> {finding.fix}
                </p>
                {finding.command && <Command text={finding.command} />}
              </article>
            ))}
            <Section title="What was checked">
              <ul class="muted">
                {checks.map((check) => (
                  <li key={check}>{check}</li>
                ))}
              </ul>
            </Section>
          </>
        )}
      </Loaded>
    </>
  );
}
