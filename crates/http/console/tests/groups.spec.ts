/** Groups and their dead letters. */

import { times } from "./broker";
import { expect, test } from "./fixtures";

test("offsets move only after a preview, and not under a running consumer", async ({ broker, user }) => {
  const name = "<i>a/b?c#d 100%</i>";
  const noon = Date.parse("2025-03-01T12:00:00+05:30");
  broker.run("topic create t -p 1 -c retention.ms=-1");
  broker.produce(
    "t",
    times(20, (at) => ({ value: `v${at}`, timestamp: noon + at * 1000 })),
  );
  broker.run(["group", "seek", name, "t", "--to", "8"]);
  const committed = () => JSON.parse(broker.run(["group", "describe", name, "-o", "json"]))[0].offsets[0].committed;
  broker.keepRunning("topic consume t --group busy --follow");
  await user.open(broker, "topics/t/groups");
  await user.sees(name);
  await user.audit();
  await user.follow(name);
  await user.press("Reset offsets");
  const previews: [Record<string, string>, string][] = [
    [{ "Move to": "The start" }, "8 records again and skip 0"],
    [{ "Move to": "The end" }, "0 records again and skip 12"],
    [{ "Move to": "A time", "Local time": "2025-03-01T12:00:10" }, "skip 2"],
    [{ "Move to": "An offset", Offset: "7" }, "1 record again"],
    [{ "Move to": "A relative offset", By: "-3", Topic: "t", Partition: "0" }, "3 records again"],
  ];
  for (const [fields, outcome] of previews) {
    await user.fill(fields, "Preview");
    await user.sees(outcome);
  }
  await expect(user.rows("Changes").getByRole("cell")).toHaveText(["t-0", "8", "5", "12", "15"]);
  expect(committed()).toBe(8);
  await user.press("Apply");
  await user.follow("5");
  await expect(user.rows("Records").first()).toContainText("v5");
  expect(committed()).toBe(5);

  await user.open(broker, "groups");
  await user.follow(name);
  await user.press("Delete group");
  await user.sees(`group ${name} on topic t: `);
  await user.fill({ "Type the name to confirm": name }, "Delete");
  await expect(user.rows("Groups")).toHaveText([/busy/]);
  await user.follow("busy");
  await user.follow("Members");
  await expect(user.rows("Members")).toHaveText([/walser-cli.*t-0/]);
  await user.press("Reset offsets", "Preview");
  await user.isRefused("Stop its consumers first");
  await expect(user.button("Apply")).toBeDisabled();
  await user.press("Cancel");
  await user.follow("Settings");
  await user.press("Edit consumer.session.timeout.ms");
  await user.fill({ Value: "50000" }, "Preview", "Apply");
  await expect(user.rows("Settings").first()).toContainText(/50 seconds.*this group/);
  await user.open(broker, "topics");
  await user.field("Show internal topics").click();
  await user.sees("__consumer_offsets");
});

test("selected, filtered and all dead letters are redriven or discarded", async ({ broker, user }) => {
  broker.run("topic produce jobs -p 0", "a\nb\nc\nd\ne\nf\n");
  broker.run("topic create retry -p 1");
  broker.giveUp("jobs", ["timeout", "<b>rejected</b>", "timeout", "timeout", "other", "other"]);
  const redriven = () => broker.run("topic consume jobs --from 6");
  await user.open(broker, "");
  await user.sees("Open dead letters6");
  await user.open(broker, "dead-letters");
  await user.follow("dlq.jobs");
  await expect(user.rows("Errors")).toHaveText([/timeout.*3$/, /other.*2$/, /<b>rejected<\/b>.*1$/]);
  await user.press("Details of 0:2");
  await user.sees("Group workers failed: timeout");
  await user.field("Select 0:2").check();
  await user.press("Redrive 1 selected", "Preview");
  await user.sees("This will redrive 1 dead letter.");
  expect(redriven()).toBe("");
  await user.press("Redrive");
  await expect(user.rows("Dead letters")).toHaveCount(5);

  await user.press("timeout", "Redrive all that match", "Preview", "Redrive");
  await user.sees("No open dead letter matches.");
  await user.fill({ "Error contains": "rejected" }, "Filter", "Discard all that match", "Preview", "Discard");
  await user.sees("Discarded 1 dead letter.");
  await user.press("Clear", "Redrive all");
  await user.fill({ "Send to another topic": "retry" }, "Preview", "Redrive");
  await user.sees("There are no open dead letters.");
  expect([redriven(), broker.run("topic consume retry")]).toEqual(["c\na\nd\n", "e\nf\n"]);
});

test("30,000 dead letters are each redriven once @slow", async ({ broker, user }) => {
  const jobs = times(30_000, (at) => `${at}\n`).join("");
  broker.run("topic produce jobs -p 0", jobs);
  broker.giveUp(
    "jobs",
    times(30_000, () => "timeout"),
  );
  await user.open(broker, "dead-letters/dlq.jobs");
  await user.press("Load more");
  await expect(user.rows("Dead letters").nth(99)).toContainText("jobs-0 at 99");
  await user.press("Redrive all", "Preview", "Redrive");
  await user.sees("Redrove 30,000 dead letters.");
  expect(broker.run("topic consume jobs --from 30000")).toBe(jobs);
});
