/** What an operator of AMQP sees: names, rates, policies, counts of dead letters, and health. */

import type { Broker } from "./broker";
import { expect, test } from "./fixtures";
import { STOMP, Stomp } from "./stomp";

/** Declares queues that share the dead-letter queue `parked`, and rejects so many messages in each. */
async function park(broker: Broker, counts: Record<string, number>): Promise<void> {
  broker.run("amqp queue declare parked");
  for (const queue of Object.keys(counts)) broker.run(`amqp queue declare ${queue}`);
  broker.run([
    "amqp",
    "policy",
    "set",
    "letters",
    "^work",
    'dead-letter-exchange=""',
    "dead-letter-routing-key=parked",
  ]);
  for (const [queue, count] of Object.entries(counts)) {
    const client = new Stomp(broker);
    client.subscribe(queue, "client-individual");
    for (let at = 0; at < count; at++) {
      client.write("SEND", { destination: `/amq/queue/${queue}` }, "poison");
      client.write("NACK", { id: (await client.headersOf(at)).ack ?? "", requeue: "false" });
    }
  }
}

test("the topic of a queue appears under the name of the queue", async ({ broker, user, page }, info) => {
  broker.run("amqp queue declare audit:log");
  broker.run("amqp vhost add eu/west");
  broker.run("amqp queue declare jobs --vhost eu/west");
  broker.run(`amqp queue declare ${"ü".repeat(120)}`);
  await user.open(broker, "");
  await expect(user.rows("Backlogs")).toHaveCount(3);
  await expect(user.rows("Topics")).toHaveCount(3);
  await expect(page.getByRole("main")).not.toContainText("_amqp");
  for (const name of [/^audit:log topic of a queue/, /^eu\/west\/jobs /, /^ü{32}… /]) {
    await expect(user.rows("Topics").filter({ hasText: name })).toHaveCount(1);
  }
  await user.audit();
  await page.screenshot({ path: info.outputPath("overview.png"), fullPage: true });

  await user.follow("All topics");
  await user.fill({ "Find a topic": "audit:l" });
  await expect(user.rows("Topics")).toHaveCount(1);
  await user.follow("audit:log");
  await user.sees("Name in Kafka_amqp---audit-3Alog");
});

test("the list of queues has the rates of each", async ({ start, user, page }, info) => {
  const broker = await start(STOMP);
  broker.run("amqp queue declare busy");
  broker.run("amqp queue declare calm");
  await user.open(broker, "amqp");
  await user.press("Declare a queue");
  await user.fill({ Name: "safe", Arguments: "x-queue-type=quorum" }, "Declare");
  const client = new Stomp(broker);
  client.subscribe("busy");
  const sending = setInterval(() => client.write("SEND", { destination: "/amq/queue/busy" }, "job"), 50);
  const rates = (row: number) => user.rows("Queues").nth(row).locator("td:nth-child(n+5):nth-child(-n+7)");
  try {
    await expect(rates(0)).toHaveText([/^[1-9]/, /^[1-9]/, /^[1-9]/]);
    await expect(rates(1)).toHaveText(["0", "0", "0"]);
    await user.sees("safe quorum");
    await page.screenshot({ path: info.outputPath("queues.png") });
  } finally {
    clearInterval(sending);
  }
  await user.audit();
});

test("an operator adds, edits and deletes a policy", async ({ broker, user, page }, info) => {
  broker.run("amqp queue declare jobs");
  await user.open(broker, "amqp");
  await user.follow("Policies");
  await user.sees("There is no policy.");
  await user.press("Add a policy");
  await user.fill({ Name: "<b>/limit", Pattern: "(", Definition: 'max-length=2\ndead-letter-exchange=""' }, "Save");
  await user.isRefused(/pattern|regular/i);
  await user.fill({ Pattern: "^jo", "Applies to": "queues" }, "Save");
  await expect(user.rows("Policies")).toHaveText([/^<b>\/limit\^joqueues0dead-letter-exchange="", max-length=2/]);
  await user.press("Add a policy");
  await user.fill({ Name: "<b>/limit" }, "Save");
  await user.isRefused("exists");
  await user.press("Cancel", "Edit <b>/limit");
  await user.audit();
  await page.screenshot({ path: info.outputPath("policy.png") });
  await user.fill({ Priority: "5" }, "Save");
  await expect(user.rows("Policies")).toHaveText([/queues5dead-letter-exchange="", max-length=2/]);
  await user.audit();
  await page.screenshot({ path: info.outputPath("policies.png") });

  broker.run("topic produce jobs", "a\nb\nc\n");
  await user.follow("Queues");
  await expect(user.rows("Queues").first()).toContainText("jobs2");
  await user.follow("<b>/limit");
  await user.press("Delete <b>/limit");
  await user.fill({ "Type the name to confirm": "<b>/limit" }, "Delete");
  await user.sees("There is no policy.");
});

test("queues that share a dead-letter queue count only their own letters", async ({ start, user, page }, info) => {
  const broker = await start(STOMP);
  await park(broker, { "work-a": 5, "work-b": 2, "work-c": 0 });
  await user.open(broker, "backlog?q=work");
  const letters = user.rows("Backlogs").locator("td:last-child");
  await expect(letters).toHaveText(["5", "2", "0"]);
  await page.screenshot({ path: info.outputPath("backlog.png") });
});

test("health lists only the checks that passed", async ({ start, user, page }, info) => {
  const broker = await start(STOMP);
  await user.open(broker, "health");
  await user.sees("No dead letter is open");
  await park(broker, { "work:eu": 7 });
  await user.sees("Open dead letters in 'parked': 7.");
  await expect(page.getByRole("main")).not.toContainText("No dead letter is open");
  await user.sees("Every partition has a leader");
  await page.screenshot({ path: info.outputPath("health.png") });
});

test("health names a queue whose messages have no consumer", async ({ start, user, page }) => {
  const broker = await start(STOMP);
  await park(broker, { work: 1 });
  for (const queue of ["mails", "empty"]) broker.run(`amqp queue declare ${queue}`);
  broker.run("amqp publish mails welcome");
  await user.open(broker, "health");
  await user.sees("Open dead letters in 'parked': 1.");
  const findings = page.getByRole("article").filter({ hasText: "no consumers" });
  await expect(findings).toHaveText([/The queue 'mails' has a backlog of 1 and no consumers/]);
  await expect(page.getByRole("main")).not.toContainText("Every queue with waiting messages has a consumer");

  new Stomp(broker).subscribe("mails");
  await user.sees("Every queue with waiting messages has a consumer");
  await expect(findings).toHaveCount(0);
});
