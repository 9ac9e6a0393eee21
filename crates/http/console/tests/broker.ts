/** Real brokers on free ports of the loopback address. Tests check results with the command line, a Kafka client. */

import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync } from "node:fs";
import { resolve } from "node:path";
import { createInterface } from "node:readline";

const BINARY = resolve(process.env.XTASK_BINARY ?? "../../../target/release/walser");
/** Serves the console from this folder instead of the embedded files. */
const ASSETS = process.env.ASSETS ? [`http.console.dir=${resolve(process.env.ASSETS)}`] : [];

export class Broker {
  url = "http://127.0.0.1:0/";
  address = "127.0.0.1:0";
  mqtt = "";
  nats = "";
  stomp = "";
  private children: ChildProcess[] = [];

  constructor(
    readonly home: string,
    private readonly flags: string[],
  ) {
    mkdirSync(home, { recursive: true });
  }

  /** A second start uses the ports of the first. */
  async start(): Promise<this> {
    const settings = [`http.listeners=${new URL(this.url).host}`, "group.initial.rebalance.delay.ms=0", ...ASSETS];
    const flags = [`--port=${this.address.split(":")[1]}`, ...settings.map((it) => `--set=${it}`), ...this.flags];
    const child = spawn(BINARY, ["start", "--log-level=error", ...flags], {
      cwd: this.home,
      env: {},
      stdio: ["ignore", "pipe", "inherit"],
    });
    this.children.push(child);
    for await (const line of createInterface(child.stdout)) {
      this.url = line.match(/https?:\/\/\S+\//)?.[0] ?? this.url;
      this.address = line.match(/^listening.*?(127[\d.]+:\d+)/)?.[1] ?? this.address;
      this.mqtt = line.match(/^mqtt +(\S+)/)?.[1] ?? this.mqtt;
      this.nats = line.match(/^nats +(\S+)/)?.[1] ?? this.nats;
      this.stomp = line.match(/^stomp +(\S+)/)?.[1] ?? this.stomp;
      if (line.startsWith("next")) return this;
    }
    throw new Error("the broker ended before it was ready");
  }

  /** Kills the broker and its clients. */
  async kill(): Promise<void> {
    await Promise.all(this.children.splice(0).map((child) => child.kill("SIGKILL") && once(child, "exit")));
  }

  /** Runs a command that must succeed, and returns its output. */
  run(command: string | string[], input = ""): string {
    const words = typeof command === "string" ? command.split(" ") : command;
    return execFileSync(BINARY, [...words, "-b", this.address], { input, env: {}, encoding: "utf8", stdio: "pipe" });
  }

  /** Starts a command that runs until the broker is killed. */
  keepRunning(command: string): void {
    this.children.push(spawn(BINARY, [...command.split(" "), "-b", this.address], { env: {}, stdio: "ignore" }));
  }

  /** Calls a route of the application `school`. The call must succeed. */
  async school(method: string, route: string, body?: object) {
    const headers = { "Content-Type": "application/json", Connection: "close" };
    const answer = await fetch(`${this.url}api/v1/notify/apps/school/${route}`, {
      method,
      headers,
      body: JSON.stringify(body),
    });
    const text = await answer.text();
    if (!answer.ok) throw new Error(`${method} ${route}: ${answer.status} ${text}`);
    return text && JSON.parse(text);
  }

  produce(topic: string, records: object[]): void {
    this.run(`topic produce ${topic} --json`, records.map((record) => JSON.stringify(record)).join("\n"));
  }

  /** Writes a letter about each of the first records of `source`, in the form in which a share group does. */
  giveUp(source: string, reasons: string[]): void {
    this.run(`topic create dlq.${source} -p 1 -c errors.deadletterqueue.group.enable=true`);
    const letters = reasons.map((message, offset) => {
      const fields = Object.entries({
        topic: source,
        partition: 0,
        offset,
        group: "workers",
        "delivery.count": 5,
        message,
      });
      return {
        value: null,
        headers: Object.fromEntries(fields.map(([name, value]) => [`__dlq.errors.${name}`, `${value}`])),
      };
    });
    this.produce(`dlq.${source}`, letters);
  }
}

export const times = <T>(length: number, make: (at: number) => T) => Array.from({ length }, (_, at) => make(at));
