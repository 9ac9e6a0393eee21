/** Every test fails if the page throws, breaks its content security policy, or asks for anything outside the test's own servers. */

import { once } from "node:events";
import { rmSync } from "node:fs";
import { createServer, type RequestListener, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { AxeBuilder } from "@axe-core/playwright";
import { test as base, expect, type Page } from "@playwright/test";
import { Broker } from "./broker";

/** Uses the console as a person does, by labels and roles. An open dialog takes all input. */
export class Visitor {
  constructor(private readonly page: Page) {}

  private get front() {
    return this.page.locator("body, dialog[open]").last();
  }

  async open(broker: Broker, route: string) {
    await this.page.goto(`${broker.url}#/${route}`);
  }

  button(name: string | RegExp) {
    return this.front.getByRole("button", { name, exact: true });
  }

  async press(...names: (string | RegExp)[]) {
    for (const name of names) await this.button(name).click();
  }

  async follow(name: string) {
    await this.front.getByRole("link", { name, exact: true }).last().click();
  }

  field(label: string) {
    return this.front.getByLabel(label, { exact: true }).and(this.page.locator("input, select, textarea"));
  }

  /** Fills fields in order, then presses buttons. */
  async fill(values: Record<string, string>, ...buttons: string[]) {
    for (const [label, value] of Object.entries(values)) {
      const field = this.field(label);
      await ((await field.evaluate((it) => it.matches("select"))) ? field.selectOption(value) : field.fill(value));
    }
    await this.press(...buttons);
  }

  async sees(text: string | RegExp) {
    await expect(this.front.getByText(text).first()).toBeVisible();
  }

  async isRefused(text: string | RegExp) {
    await expect(this.front.getByRole("alert")).toContainText(text);
  }

  rows(table: string) {
    return this.front.locator(`[aria-label="${table}"] tbody tr`);
  }

  /** Checks the page with axe, and that it does not scroll sideways. */
  async audit() {
    await expect(this.page.locator(".loading")).toHaveCount(0);
    const { violations } = await new AxeBuilder({ page: this.page })
      .setLegacyMode()
      .options({ resultTypes: ["violations"] })
      .analyze();
    expect.soft(violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`))).toEqual([]);
    expect.soft(await this.page.evaluate(() => document.documentElement.scrollWidth - innerWidth)).toBeLessThan(1);
  }
}

interface Fixtures {
  /** The URLs, apart from those of brokers, below which the page may ask. */
  sites: string[];
  /** Starts a web server on the loopback address, and returns its URL. */
  serve(listener: RequestListener): Promise<string>;
  start(...flags: string[]): Promise<Broker>;
  broker: Broker;
  user: Visitor;
}

export const test = base.extend<Fixtures>({
  // biome-ignore lint/correctness/noEmptyPattern: Playwright reads a fixture's needs from this pattern
  sites: ({}, use) => use([]),
  serve: async ({ sites }, use) => {
    const servers: Server[] = [];
    await use(async (listener) => {
      const server = createServer(listener).listen(0, "127.0.0.1");
      servers.push(server);
      await once(server, "listening");
      const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
      sites.push(url);
      return url;
    });
    for (const server of servers) server.close().closeAllConnections();
  },
  start: async ({ page, sites }, use, info) => {
    const brokers: Broker[] = [];
    const faults: string[] = [];
    page.on("pageerror", (error) => faults.push(String(error.stack)));
    page.on("console", (message) => message.text().includes("Content Security Policy") && faults.push(message.text()));
    page.on("request", (request) => {
      const allowed = [...brokers.map(({ url }) => url), ...sites];
      if (!allowed.some((url) => request.url().startsWith(url))) faults.push(request.url());
    });
    await use((...flags) => {
      const broker = new Broker(info.outputPath(`node-${brokers.length + 1}`), flags);
      brokers.push(broker);
      return broker.start();
    });
    await Promise.all(brokers.map((broker) => broker.kill()));
    for (const { home } of brokers) rmSync(home, { recursive: true });
    expect(faults).toEqual([]);
  },
  broker: async ({ start }, use) => use(await start()),
  user: ({ page }, use) => use(new Visitor(page)),
});

export { expect };
