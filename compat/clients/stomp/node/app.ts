// Scenarios for stomp.js over WebSocket. The build copies scenarios.ts from compat/harness.

import { setTimeout as sleep } from "node:timers/promises";
import { Client, type IMessage, type IPublishParams, type StompConfig, type StompHeaders, Versions } from "@stomp/stompjs";
import { WebSocket } from "ws";
import { cleanup, errors, expect, only, play, port, scenario, until } from "./scenarios.js";

let receipts = 0;

async function connect(config: StompConfig = {}): Promise<Client> {
  const client: Client = new Client({
    webSocketFactory: () => new WebSocket(`ws://127.0.0.1:${port()}/ws`, client.stompVersions.protocolVersions()),
    connectHeaders: { login: "guest", passcode: "guest" },
    reconnectDelay: 0,
    onStompError: (frame) => errors.push(`${frame.headers.message}: ${frame.body}`),
    onWebSocketError: (event) => errors.push(event.message),
    ...config,
  });
  cleanup.push(() => client.deactivate());
  client.activate();
  await until("CONNECTED", () => client.connected);
  return client;
}

/** Sends a frame with the header that it gets, and waits for the receipt. */
async function ask(client: Client, what: string, action: (headers: StompHeaders) => void): Promise<void> {
  const receipt = String(receipts++);
  let hasCome = false;
  client.watchForReceipt(receipt, () => (hasCome = true));
  action({ receipt });
  await until(`the receipt for ${what}`, () => hasCome);
}

function publish(client: Client, message: IPublishParams): Promise<void> {
  return ask(client, "SEND", (headers) => client.publish({ ...message, headers: { ...message.headers, ...headers } }));
}

function inbox() {
  const arrived: IMessage[] = [];
  return {
    add: (message: IMessage) => arrived.push(message),
    only: (...bodies: string[]) => only(arrived, (it) => it.body, bodies),
  };
}

async function subscribe(client: Client, destination: string, options: StompHeaders = {}) {
  const messages = inbox();
  await ask(client, "SUBSCRIBE", (headers) => client.subscribe(destination, messages.add, { ...options, ...headers }));
  return messages;
}

for (const version of ["1.0", "1.1", "1.2"]) {
  scenario(`work_queue-${version}`, "A worker acknowledges one job, and another one gets the rest", async (name) => {
    const destination = `/queue/${name}`;
    const [producer, worker] = [await connect(), await connect({ stompVersions: new Versions([version]) })];
    expect("the version", worker.connectedVersion, version);
    expect("the subprotocol", (worker.webSocket as unknown as WebSocket).protocol, `v${version.replace(".", "")}.stomp`);
    for (const body of ["a", "ü"]) await publish(producer, { destination, body, headers: { job: "7" } });
    const [first] = await (await subscribe(worker, destination, { ack: "client" })).only("a", "ü");
    expect("the header", first.headers.job, "7");
    await ask(worker, "ACK", (headers) => first.ack(headers));
    await worker.deactivate();
    await (await subscribe(producer, destination)).only("ü");
  });
}

scenario("nack", "NACK returns a message, or drops it with `requeue:false`", async (name) => {
  const destination = `/queue/${name}`;
  const messages = await subscribe(await connect(), destination, { ack: "client-individual" });
  await publish(await connect(), { destination, body: "a" });
  (await messages.only("a"))[0].nack();
  (await messages.only("a"))[0].nack({ requeue: "false" });
  await messages.only();
});

scenario("transactions", "A subscriber of a topic gets only what is committed", async (name) => {
  const [writer, messages] = [await connect(), await subscribe(await connect(), `/topic/${name}.*`)];
  for (const end of ["abort", "commit"] as const) {
    const transaction = writer.begin();
    writer.publish({ destination: `/topic/${name}.a`, body: end, headers: { transaction: transaction.id } });
    transaction[end]();
  }
  await messages.only("commit");
});

scenario("request_reply", "Request and reply over /temp-queue", async (name) => {
  const [destination, replies] = [`/queue/${name}`, inbox()];
  const [client, server] = [await connect({ onUnhandledMessage: replies.add }), await connect()];
  const requests = await subscribe(server, destination);
  await publish(client, { destination, body: "request", headers: { "reply-to": "/temp-queue/r" } });
  await publish(server, { destination: (await requests.only("request"))[0].headers["reply-to"], body: "reply" });
  await replies.only("reply");
});

scenario("binary", "Binary WebSocket messages are accepted, and a body with NUL arrives", async (name) => {
  const destination = `/queue/${name}`;
  const messages = await subscribe(await connect(), destination);
  await publish(await connect({ forceBinaryWSFrames: true }), { destination, binaryBody: new Uint8Array([0, 1, 0, 127]) });
  await messages.only("\0\x01\0\x7f");
});

scenario("split_frames", "A frame of 200 KB may be split over WebSocket messages", async (name) => {
  const [destination, body] = [`/queue/${name}`, "0123456789".repeat(20_000)];
  const messages = await subscribe(await connect(), destination);
  await publish(await connect({ splitLargeFrames: true }), { destination, body });
  await messages.only(body);
});

scenario("heartbeats", "Heartbeats keep an idle connection", async (name) => {
  const client = await connect({ heartbeatIncoming: 1000, heartbeatOutgoing: 1000, heartbeatToleranceMultiplier: 3 });
  await sleep(6000);
  expect("whether it is connected", client.connected, true);
  await publish(client, { destination: `/queue/${name}`, body: "m" });
});

scenario("reconnect", "The client connects again by itself, and its durable subscription has kept a message", async (name) => {
  const [destination, durable] = [`/topic/${name}`, { id: "s", durable: "true", "auto-delete": "false", ack: "client" }];
  const client = await connect({ reconnectDelay: 500 });
  await subscribe(client, destination, durable);
  (client.webSocket as unknown as WebSocket).terminate();
  await until("the end of the connection", () => !client.connected);
  await publish(await connect(), { destination, body: "kept" });
  await until("the new connection", () => client.connected);
  await (await subscribe(client, destination, durable)).only("kept");
});

void play();
