/** Every test fails if the page throws, breaks its content security policy, or asks for anything outside its broker's URL. */

import { rmSync } from "node:fs";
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
  start(...flags: string[]): Promise<Broker>;
  broker: Broker;
  user: Visitor;
}

export const test = base.extend<Fixtures>({
  start: async ({ page }, use, info) => {
    const brokers: Broker[] = [];
    const faults: string[] = [];
    page.on("pageerror", (error) => faults.push(String(error.stack)));
    page.on("console", (message) => message.text().includes("Content Security Policy") && faults.push(message.text()));
    page.on(
      "request",
      (request) => brokers.some(({ url }) => request.url().startsWith(url)) || faults.push(request.url()),
    );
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
