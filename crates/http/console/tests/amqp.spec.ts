/** AMQP and STOMP: declaring, binding, purging and deleting. */

import { expect, test } from "./fixtures";

test("an operator declares, binds, purges and deletes", async ({ start, user }) => {
  const broker = await start();
  await user.open(broker, "amqp");
  await user.sees("There is no such queue.");
  await user.press("Declare a queue");
  await user.fill({ Name: "jobs", Arguments: "x-max-length = -1" }, "Declare");
  await user.isRefused("invalid arg 'x-max-length'");
  await user.fill({ Arguments: "x-max-length = 2\r\n" }, "Declare");
  await user.sees("Declared the queue.");
  broker.run("topic produce jobs", "a\nb\nc\n");
  await expect(user.rows("Queues").first()).toContainText("jobs2");

  await user.follow("Exchanges");
  await user.press("Declare an exchange");
  await user.fill({ Name: "<b>/x" }, "Declare");
  await user.sees("Declared the exchange.");
  await user.follow("Bindings");
  await user.press("Add a binding");
  await user.fill({ "From exchange": "<b>/x", Key: "k", Name: "jobs" }, "Bind");
  await expect(user.rows("Bindings").first()).toContainText("<b>/xkqueue jobs");
  await user.audit();
  await user.press("Unbind jobs", "Unbind");
  await user.sees("Nothing is bound.");

  await user.follow("Queues");
  await user.follow("jobs");
  await user.sees("x-max-length=2");
  await user.audit();
  await user.press("Purge jobs", "Purge");
  await user.sees("Ready 0");
  await user.follow("AMQP queues");
  await expect(user.rows("Queues").first()).toContainText("jobs0");
  broker.run("amqp queue delete jobs");
  await user.sees("There is no such queue.");
});
