/** The views over all protocols: backlogs, connections, traces, routes, drops, a queue's page and the flow. */

import { connect } from "node:net";
import { expect, test } from "./fixtures";

/** A client that sends these bytes, and then only listens. The end of its broker ends it. */
function client(address: string, bytes: string) {
  const [host, port] = address.split(":");
  const socket = connect(Number(port), host).on("error", () => {});
  socket.write(bytes, "latin1");
  return socket.resume();
}

test("an operator finds a client, and closes its connection", async ({ start, user, page }) => {
  const broker = await start("--set=mqtt.listeners=127.0.0.1:0");
  const device = client(broker.mqtt, "\x10\x14\0\x04MQTT\x04\x02\0\0\0\x08<b>x</b>\x82\x0c\0\x01\0\x07rooms/#\0");
  await user.open(broker, "");
  await page
    .locator(".facts div", { hasText: /^MQTT1$/ })
    .getByRole("link")
    .click();
  await expect(user.rows("Connections")).toHaveText([/^<b>x<\/b>127\.0\.0\.1:\d+MQTT.*rooms\/#/]);
  await user.fill({ User: "nobody" });
  await user.sees("There is no such connection.");
  await user.fill({ User: "", Protocol: "all", "Client id or address": "<B>" });
  await expect(user.rows("Connections")).toHaveText([/^<b>x<\/b>/]);
  await user.audit();
  await user.press(/^Close connection/);
  await user.sees("This ends the connection of <b>x</b>");
  expect(device.closed).toBe(false);
  await user.press("Close");
  await expect.poll(() => device.closed).toBe(true);
  await user.sees("No such connection has “<B>”.");
});

test("an operator follows messages from an exchange to their readers", async ({ start, user, page }) => {
  const broker = await start("--set=stomp.listeners=127.0.0.1:0");
  broker.run("topic produce orders -k :", "order-7:paid\norder-8:paid\norder-9:new\n");
  broker.run("group seek <i>billing orders --to start");
  broker.run("amqp vhost add eu/west");
  broker.run("amqp queue declare a/b --vhost eu/west");
  broker.run("amqp queue declare jobs");
  broker.run("amqp bind amq.topic jobs --key eu.*");
  const sent = ["eu.paid", "eu.new", "us.paid"].map((key) => `SEND\ndestination:/topic/${key}\n\nhello\0`);
  const subscribe = "SUBSCRIBE\nid:<u>worker\ndestination:/amq/queue/jobs\nack:client\nprefetch-count:1\n\n\0";
  client(broker.stomp, `CONNECT\naccept-version:1.2\nhost:/\n\n\0${sent.join("")}${subscribe}`);

  await user.open(broker, "");
  await expect(user.rows("Backlogs")).toHaveText([
    "<i>billinggrouporders3",
    "jobsAMQP queuejobs1",
    /^eu\/west\/a\/bAMQP queue.*0$/,
  ]);
  await user.follow("eu/west/a/b");
  await user.sees("Virtual hosteu/west");
  await user.follow("Backlog");
  await expect(user.rows("Backlogs").first()).toHaveText(/^<i>billinggrouporders3\?0/);
  await user.fill({ Kind: "AMQP queue", "Find a backlog": "JOB" });
  await expect(user.rows("Backlogs")).toHaveText([/^jobsAMQP queuejobs110/]);
  await user.rows("Backlogs").getByRole("link").first().click();
  await user.sees("Unacknowledged 1");
  await expect(user.rows("Consumers")).toHaveText([/<u>worker.*1-\d+ from 127\.0\.0\.111$/]);
  await user.press("Show the oldest, without taking them");
  await expect(user.rows("Messages")).toHaveText([/heldeu\.paidhello$/, /waitingeu\.newhello$/]);
  await expect(user.rows("Bindings")).toHaveText([/^amq\.topiceu\.\*/]);
  await user.press("Produce", "Send");
  await user.sees("Ready 2");
  await expect(page.getByRole("img", { name: "Ready over time" })).toBeVisible();

  await user.open(broker, "backlog/flow");
  for (const name of [
    /^127\.0\.0\.1:\d+: STOMP/,
    "amq.topic: exchange",
    "AMQP queue jobs: 2 waiting · 1 held · 1 consumer",
    "group <i>billing: 3 waiting",
  ]) {
    await expect(page.getByRole("link", { name })).toBeVisible();
  }
  await user.audit();

  await user.follow("Find a message");
  await user.fill({ "Key, message id or correlation id": "order-7" }, "Trace");
  await expect(user.rows("Trace")).toHaveText([/^orders \d+:\d+stored/, /waitinggroup <i>billing/]);
  await user.follow("Route");
  await user.fill({ Protocol: "AMQP", Exchange: "amq.topic", "Routing key": "us.paid" }, "Show the route");
  await expect(user.rows("Route")).toHaveText([/^jobsAMQP queueno.*'eu\.\*'.*does not match/]);
  await user.follow("Drops");
  await expect(user.rows("Drops")).toHaveText([/unroutable1.*STOMP.*us\.paid/]);
});

test("links between nodes stand apart from the connections of clients", async ({ start, user, page }, info) => {
  const broker = await start();
  await start(`--join=${broker.address}`);
  broker.run("topic create orders -p 2 -r 2");
  broker.keepRunning("topic consume orders --follow");
  const links = user.rows("Connections").filter({ hasText: /^walser-(node|replica|broker|rocketmq)/ });
  await user.open(broker, "connections?protocol=kafka");
  await expect(user.rows("Connections").filter({ hasText: "orders" })).toHaveCount(2);
  await expect(links).toHaveCount(0);
  await page.screenshot({ path: info.outputPath("clients.png") });

  await user.follow("Overview");
  await user.sees(/^Kafka[1-4]$/);
  await user.open(broker, "connections/nodes");
  await user.sees("walser-replica-2");
  await expect(user.rows("Connections").filter({ hasText: "orders" })).toHaveCount(0);
  await user.audit();
  await page.screenshot({ path: info.outputPath("links.png") });
});
