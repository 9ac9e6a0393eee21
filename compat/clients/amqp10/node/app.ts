// Scenarios for rhea with RabbitMQ's addresses. pika declares the queues.

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import rhea, { type Connection, type EventContext, type Message, type ReceiverOptions, type SenderOptions } from "rhea";
import { cleanup, errors, expect, only, play, port, scenario, until } from "./scenarios";

async function pika(...words: string[]): Promise<string> {
  try {
    return (await promisify(execFile)(process.env.PYTHON!, [process.env.PIKA_APP!, ...words], { timeout: 30_000 })).stdout;
  } catch (error) {
    throw new Error(`pika could not ${words[0]}: ${String(error).trim().split("\n").at(-1)}`);
  }
}

/** Returns the address of a new queue. */
async function declare(name: string): Promise<string> {
  await pika("declare", name);
  return `/queues/${name}`;
}

function connect(): Connection {
  const container = rhea.create_container();
  const connection = container.connect({ host: "127.0.0.1", port: port(), username: "guest", password: "guest", reconnect: false });
  container.on("error", (error) => errors.push(String(error)));
  connection.on("disconnected", ({ error }: EventContext) => error && errors.push(String(error)));
  cleanup.push(() => connection.close());
  return connection;
}

/** Sends texts or messages from a new connection, and expects one outcome for all. */
async function send(target: string | SenderOptions, messages: (string | Message)[], outcome = "accepted"): Promise<void> {
  const sender = connect().open_sender(target);
  const outcomes: string[] = [];
  for (const event of ["accepted", "released", "rejected", "modified"]) sender.on(event, () => outcomes.push(event));
  for (const message of messages) {
    if (!sender.sendable()) await until("credit", () => sender.sendable());
    sender.send(typeof message === "string" ? { body: message, durable: true } : message);
  }
  await until(`${messages.length} outcomes`, () => outcomes.length >= messages.length);
  expect("outcomes", new Set(outcomes), new Set([outcome]));
}

/** A receiver on a new connection. By default it has rhea's credit, and leaves outcomes to the scenario. */
async function receive(source: string, options: ReceiverOptions = {}) {
  const link = connect().open_receiver({ source, autoaccept: false, ...options });
  const arrived: EventContext[] = [];
  link.on("message", (context: EventContext) => arrived.push(context));
  await until("the attach", () => link.is_open());
  return {
    link,
    only: (...bodies: unknown[]) => only(arrived, ({ message }) => message!.body?.content?.toString() ?? message!.body, bodies),
    close: async () => {
      link.connection.close();
      await until("the close", () => !link.connection.is_remote_open());
    },
  };
}

scenario("stream", "3,000 messages arrive in order with rhea's default credit", async (name) => {
  const address = await declare(name);
  const bodies = Array.from({ length: 3000 }, (_, index) => `m${index}`);
  const receiver = await receive(address, { autoaccept: true });
  await send(address, bodies);
  await receiver.only(...bodies);
  await receiver.close();
  await (await receive(address)).only();
});

scenario("outcomes", "Released and modified messages return, and rejected ones become dead letters", async (name) => {
  const address = await declare(name);
  await send(address, ["accepted", "released", "modified", "rejected"]);
  const receiver = await receive(address);
  const [accepted, released, modified, rejected] = await receiver.only("accepted", "released", "modified", "rejected");
  // rhea merges the outcomes of neighbours that are given in one tick.
  accepted.delivery!.accept();
  await receiver.only();
  released.delivery!.release();
  await receiver.only("released");
  modified.delivery!.modified({ delivery_failed: true });
  await receiver.only("modified");
  rejected.delivery!.reject({ condition: "app:bad", description: "cannot be read" });
  await (await receive(`${address}-dead`)).only("rejected");
  await receiver.close();
  await (await receive(address)).only("released", "modified");
});

scenario("credit", "Credit limits deliveries, and a drain uses up the rest", async (name) => {
  const address = await declare(name);
  await send(address, ["a", "b", "c"]);
  const receiver = await receive(address, { credit_window: 0 });
  let isDrained = false;
  receiver.link.on("receiver_drained", () => (isDrained = true));
  receiver.link.add_credit(2);
  await receiver.only("a", "b");
  receiver.link.add_credit(5);
  receiver.link.drain_credit();
  await until("the end of the drain", () => isDrained);
  await send(address, ["d"]);
  await receiver.only("c");
});

scenario("presettled", "Pre-settled sends and deliveries", async (name) => {
  const address = await declare(name);
  const receiver = await receive(address, { snd_settle_mode: 1 });
  const sender = connect().open_sender({ target: address, snd_settle_mode: 1 });
  await until("credit", () => sender.sendable());
  sender.send({ body: "a" });
  expect("whether the delivery is settled", (await receiver.only("a"))[0].delivery!.remote_settled, true);
  await receiver.close();
  await (await receive(address)).only();
});

scenario("exchange", "An exchange routes by the key in the address; an unroutable message is released", async (name) => {
  const address = await declare(name);
  await send(`/exchanges/amq.direct/${name}`, ["routed"]);
  await send(`/exchanges/amq.direct/${name}-other`, ["unroutable"], "released");
  await (await receive(address)).only("routed");
});

scenario("missing_address", "A link to a missing queue or exchange is refused", async (name) => {
  const connection = connect();
  const conditions: unknown[] = [];
  connection.on("receiver_error", ({ receiver }) => conditions.push(receiver.error.condition));
  connection.on("sender_error", ({ sender }) => conditions.push(sender.error.condition));
  // RabbitMQ ends the session if credit arrives for a link that it has refused.
  connection.open_receiver({ source: `/queues/${name}`, credit_window: 0 });
  connection.open_sender(`/queues/${name}`);
  connection.open_sender(`/exchanges/${name}/key`);
  await until("three errors", () => conditions.length === 3);
  expect("the errors", conditions, Array(3).fill("amqp:not-found"));
});

scenario("anonymous_target", "Without a target, each message's `to` routes it", async (name) => {
  const address = await declare(name);
  await send({ target: {} } as SenderOptions, [{ to: address, body: "a" }, { to: `/exchanges/amq.direct/${name}`, body: "b" }]);
  await (await receive(address)).only("a", "b");
});

scenario("with_pika", "Messages go to pika and come from it", async (name) => {
  const address = await declare(name);
  await send(address, [{ body: rhea.message.data_section(Buffer.from("out")), application_properties: { from: "rhea" } }]);
  expect("the body and the header", await pika("get", name), "out rhea");
  await pika("publish", name, "in");
  const [{ message }] = await (await receive(address)).only("in");
  expect("the application properties", message!.application_properties, { from: "pika" });
});

void play();
