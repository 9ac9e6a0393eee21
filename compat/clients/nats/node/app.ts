// The program for nats.js, over TCP or WebSocket. apps.py describes the scenarios.
// The build copies scenarios.ts from compat/harness.

import { jetstreamManager } from "@nats-io/jetstream";
import { headers, type Msg, type NatsConnection, RequestError, wsconnect } from "@nats-io/nats-core";
import { Svcm } from "@nats-io/services";
import { connect as tcpConnect } from "@nats-io/transport-node";
import { expect, only, until } from "./scenarios.js";

const [scenario, name, ...urls] = process.argv.slice(2);
const timeout = 40_000;
let turn = 0;

function connect(): Promise<NatsConnection> {
  const servers = urls[turn++ % urls.length];
  return (servers.startsWith("ws:") ? wsconnect : tcpConnect)({ servers, reconnect: false });
}

async function listen(on: NatsConnection, subject: string, queue?: string, handle?: (call: Msg) => unknown): Promise<Msg[]> {
  const arrived: Msg[] = [];
  on.subscribe(subject, {
    queue,
    callback: (error, message) => {
      if (error) throw error;
      arrived.push(message);
      handle?.(message);
    },
  });
  await on.flush();
  return arrived;
}

const text = (message: Msg) => message.string();
const echo = (call: Msg) => call.respond(call.data);
const numbers = (count: number, first = 0) => Array.from({ length: count }, (_, it) => String(first + it));
const [caller, host] = [await connect(), await connect()];
const ask = (subject: string, body = "") => caller.request(subject, body, { timeout });
const failure = (promise: Promise<unknown>) => promise.then(() => undefined, (error: Error) => error);

const scenarios: Record<string, () => Promise<void>> = {
  async publish() {
    const arrived = await listen(host, name);
    numbers(1000).forEach((it) => caller.publish(name, it));
    await only(arrived, text, numbers(1000));
  },

  async wildcards() {
    const [one, rest] = [await listen(host, `${name}.*.x`), await listen(host, `${name}.a.>`)];
    ["a", "b.x", "a.x.y", "b.y", "a.x"].forEach((it) => caller.publish(`${name}.${it}`, it));
    await only(one, text, ["b.x", "a.x"]);
    await only(rest, text, ["a.x.y", "a.x"]);
  },

  async queue() {
    const members = [await listen(host, name, "q"), await listen(host, name, "q")];
    numbers(200).forEach((it) => caller.publish(name, it));
    await until("200 messages", () => members.flat().length >= 200);
    expect("the messages of both members", members.flat().map(text).sort(), numbers(200).sort());
    expect("whether both members got some", members.every((it) => it.length > 0), true);
  },

  async headers() {
    const [arrived, sent] = [await listen(host, name), headers()];
    ["red", "a: b"].forEach((it) => sent.append("Color", it));
    caller.publish(name, "", { headers: sent });
    await only(arrived, (it) => it.headers?.values("Color"), [["red", "a: b"]]);
  },

  async request() {
    await listen(host, name, undefined, echo);
    for (const noMux of [false, true]) {
      expect("the reply", text(await caller.request(name, "hello", { timeout, noMux })), "hello");
    }
  },

  async parallel() {
    await listen(host, name, "q", echo);
    expect("the replies", (await Promise.all(numbers(10_000).map((it) => ask(name, it)))).map(text), numbers(10_000));
  },

  async unanswered() {
    const error = await failure(ask(name));
    expect("the error", (error instanceof RequestError && error.isNoResponders()) || error, true);
  },

  async drain() {
    const served = await listen(host, name, "q", echo);
    const lane = async () => {
      while (!host.isClosed()) expect("the reply", text(await ask(name, "hello")), "hello");
    };
    const leave = async () => {
      await until("requests", () => served.length >= 50);
      await listen(await connect(), name, "q", echo);
      await host.drain();
    };
    await Promise.all([leave(), ...numbers(8).map(lane)]);
  },

  async micro() {
    const service = await new Svcm(host).add({ name, version: "1.0.0" });
    service.addEndpoint("greet", {
      subject: name,
      handler: (_, call) => void (call.data.length ? call.respond(`hello ${call.string()}`) : call.respondError(400, "no name")),
    });
    await host.flush();
    expect("the reply", text(await ask(name, "ada")), "hello ada");
    expect("the code", (await ask(name)).headers?.get("Nats-Service-Error-Code"), "400");
    const about = async (verb: string) => JSON.parse(text(await ask(`$SRV.${verb}.${name}`)));
    expect("the name", (await about("PING")).name, name);
    expect("the subject", (await about("INFO")).endpoints[0].subject, name);
    expect("the requests", (await about("STATS")).endpoints[0].num_requests, 2);
  },

  async jetstream() {
    const manager = await jetstreamManager(caller, { timeout });
    expect("the limit of streams", (await manager.getAccountInfo()).limits.max_streams, -1);
  },

  async counter() {
    for (const first of [1, 21]) {
      const worker = await connect();
      await listen(worker, `${name}.*`, "q", (call) => {
        const sum = String(Number(atob(call.headers?.get("Walser-State") ?? "")) + Number(text(call)));
        const state = headers();
        state.set("Walser-Set-State", btoa(sum));
        call.respond(sum, { headers: state });
      });
      for (const key of "ab") {
        const sums = await Promise.all(numbers(20).map(() => ask(`${name}.${key}`, "1")));
        expect(`the sums of ${key}`, sums.map(text), numbers(20, first));
      }
      await worker.drain();
    }
  },
};

const error = await failure(scenarios[scenario]());
if (error) console.error(String(error));
process.exit(error ? 1 : 0);
