/** A STOMP client that is just enough to publish to AMQP queues, and to see what their consumers get. */

import { connect } from "node:net";
import { expect } from "@playwright/test";
import type { Broker } from "./broker";

export const STOMP = "--set=stomp.listeners=127.0.0.1:0";

/** The end of its broker ends it. */
export class Stomp {
  private readonly socket;
  private received = "";

  constructor(broker: Broker) {
    const [host, port] = broker.stomp.split(":");
    this.socket = connect(Number(port), host).on("error", () => {});
    this.socket.on("data", (bytes) => {
      this.received += bytes.toString();
    });
    this.write("CONNECT", { "accept-version": "1.2", host: "/" });
  }

  write(command: string, headers: Record<string, string>, body = ""): void {
    const lines = Object.entries(headers).map(([name, value]) => `${name}:${value}\n`);
    this.socket.write(`${command}\n${lines.join("")}\n${body}\0`);
  }

  subscribe(queue: string, ack = "auto"): void {
    this.write("SUBSCRIBE", { id: queue, destination: `/amq/queue/${queue}`, ack });
  }

  /** Waits for the message with this index, and returns its headers. */
  async headersOf(index: number): Promise<Record<string, string>> {
    const heads = () => [...this.received.matchAll(/MESSAGE\n(.*?)\n\n/gs)];
    await expect.poll(() => heads().length).toBeGreaterThan(index);
    const lines = heads()[index]?.[1]?.split("\n") ?? [];
    return Object.fromEntries(lines.map((line) => line.split(":", 2)));
  }
}
