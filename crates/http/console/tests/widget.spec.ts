/** The web components on a page of another origin, under a strict policy, behind a proxy with a path prefix. */

import { request } from "node:http";
import type { Page } from "@playwright/test";
import { type Broker, times } from "./broker";
import { test as base, expect } from "./fixtures";

const MARKUP = "<img src=x><b>bold</b>";
const FIELDS = [{ name: "note", label: "<u>Note", type: "text" }];

interface Site {
  /** Opens a page with the elements, and gives them Ada's token. */
  open(elements: string): Promise<void>;
  /** The details of the events with this name so far. */
  events(name: string): Promise<unknown[]>;
  /** The proxy ends the open streams, and answers new ones with 503 until `repair`. Resolves at the first such answer. */
  breakStreams(): Promise<void>;
  repair(): void;
  /** The proxy passes on the next consent, and loses its answer. */
  loseAnswer(): void;
}

const setToken = (page: Page, token: string) =>
  page.locator("walser-subscribe, walser-inbox").evaluateAll((all, token) => {
    for (const element of all) element.setAttribute("token", token);
  }, token);

const tokenOf = async (broker: Broker, user: string) => (await broker.school("POST", "tokens", { user })).token;

const test = base.extend<{ site: Site }>({
  site: async ({ broker, serve, page }, use) => {
    const streams = new Set<() => void>();
    let onRefused: (() => void) | undefined;
    let losesAnswer = false;
    const proxy = await serve((incoming, outgoing) => {
      const { method, headers, url = "" } = incoming;
      const fail = (status: number) => outgoing.writeHead(status, { "Access-Control-Allow-Origin": "*" }).end();
      if (!url.startsWith("/prefix/")) return fail(404);
      if (url.includes("me/stream")) {
        if (onRefused) return fail(503).once("close", onRefused);
        streams.add(() => outgoing.destroy());
      }
      const onward = request(broker.url + url.slice("/prefix/".length), { method, headers, agent: false }, (answer) => {
        if (losesAnswer && method === "POST") {
          losesAnswer = false;
          fail(502);
        } else answer.pipe(outgoing.writeHead(answer.statusCode ?? 502, answer.headers));
      });
      incoming.pipe(onward).on("error", () => outgoing.destroy());
      outgoing.on("close", () => onward.destroy());
    });
    await page.addInitScript(() => {
      const seen: unknown[] = [];
      Object.assign(window, { seen });
      for (const name of ["consent", "cancel", "notice", "expired"]) {
        addEventListener(`walser-${name}`, (event) => seen.push([name, (event as CustomEvent).detail]));
      }
    });
    await use({
      async open(elements) {
        const policy = `default-src 'none'; script-src ${proxy}; connect-src ${proxy}; require-trusted-types-for 'script'`;
        const url = await serve((_, outgoing) =>
          outgoing
            .writeHead(200, { "Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": policy })
            .end(`<!doctype html><html lang="en"><title>School</title><meta name="color-scheme" content="light dark">
              <script src="${proxy}prefix/api/v1/notify/widget.js" label-inbox="Post"></script>
              <main><h1>School</h1>${elements}</main>`),
        );
        await page.goto(url);
        await setToken(page, await tokenOf(broker, "ada"));
      },
      async events(name) {
        const seen: [string, unknown][] = await page.evaluate(() => Reflect.get(window, "seen"));
        return seen.filter(([it]) => it === name).map(([, detail]) => detail);
      },
      breakStreams: () =>
        new Promise((resolve) => {
          onRefused = resolve;
          for (const end of streams) end();
        }),
      repair() {
        onRefused = undefined;
      },
      loseAnswer() {
        losesAnswer = true;
      },
    });
  },
});

test("a user answers the prompt, keeps the choice, and changes the settings", async ({ broker, site, page, user }) => {
  for (const [name, title] of Object.entries({ begins: MARKUP, offers: "Offers", twin: "Offers", old: "Old" })) {
    await broker.school("PUT", `templates/${name}`, { title, fields: FIELDS, banned: name === "old" });
  }
  const credits = async () => {
    const { consents } = await broker.school("GET", "users/ada");
    return consents.map((it: Record<string, string>) => `${it.template} ${it.item} ${it.credits}`);
  };
  await site.open(`<walser-subscribe templates="begins, offers,old" item="a&b"></walser-subscribe>
    <walser-subscribe templates="offers,twin" label-subscribe="Offers, please"></walser-subscribe>
    <walser-inbox></walser-inbox>`);
  await expect(user.button("Notify me")).toBeEnabled();
  await user.button("Notify me").press("Enter");
  await expect(page.getByRole("dialog").getByRole("listitem")).toHaveText([/^<img.*<u>Note$/, /^Offers/]);
  await page.keyboard.press("Escape");
  await expect(user.button("Notify me")).toBeFocused();

  await user.press("Notify me");
  await page.getByRole("checkbox", { name: "Offers" }).uncheck();
  await page.getByRole("checkbox", { name: "Always keep my choice" }).check();
  await user.audit();
  site.loseAnswer();
  await user.press("Allow");
  await user.sees("Subscribed");
  const answer = { item: "a&b", results: { begins: "accept", offers: "reject", old: "ban" } };
  expect(await site.events("consent")).toEqual([answer]);
  expect(await credits()).toEqual(["begins a&b 1"]);
  await user.press("Cancel", "Notify me");
  await expect.poll(() => site.events("consent")).toEqual([answer, answer]);
  expect(await site.events("cancel")).toMatchObject([{ templates: ["begins"], item: "a&b" }]);

  await user.press("Offers, please");
  await user.sees("You blocked these notifications.");
  await user.press("Ask me again");
  await expect(page.getByRole("dialog").getByRole("listitem")).toHaveCount(1);
  await user.press("Reject");
  await expect(page.getByRole("dialog")).toHaveCount(0);

  const message = { user: "ada", template: "begins", item: "a&b", data: { note: "x" }, delay_ms: 3_600_000 };
  await broker.school("POST", "messages", message);
  await user.press("Settings", /^Cancel: <img/, /^Withdraw: <img/, /^Forget: <img/);
  await expect(page.getByText("None", { exact: true })).toHaveCount(3);
  await expect(user.button("Settings")).toBeFocused();
  await expect(user.button("Settings")).toBeEnabled();
  await page.getByRole("checkbox", { name: "Receive notifications" }).click();
  await user.sees("Notifications are off.");
  await user.press("Notify me", "Switch on");
  await user.sees("Allow these notifications?");
  await expect(page.locator("img, b, u")).toHaveCount(0);
});

/** Subscribes Ada to a long-term template, and returns a function that sends her a notice. */
async function subscribeToNews(broker: Broker) {
  const definition = { title: MARKUP, fields: FIELDS, kind: "long_term", category: "education" };
  await broker.school("PUT", "templates/news", definition);
  await broker.school("POST", "users/ada/consents", { accept: ["news"] });
  return (note: string) =>
    broker.school("POST", "messages", { user: "ada", template: "news", data: { note }, page: "/news" });
}

test("a button without an item withdraws the consents to all items", async ({ broker, site, user }) => {
  await subscribeToNews(broker);
  await broker.school("POST", "users/ada/consents", { accept: ["news"], item: "algebra" });
  await site.open('<walser-subscribe templates="news"></walser-subscribe>');
  await user.press("Cancel");
  await expect.poll(async () => (await broker.school("GET", "users/ada")).consents).toEqual([]);
});

test("the inbox shows markup as text, has older pages, and marks as read", async ({ broker, site, page, user }) => {
  const send = await subscribeToNews(broker);
  await Promise.all(times(22, (at) => send(`old ${at}`)));
  await page.emulateMedia({ colorScheme: "dark" });
  await site.open("<walser-inbox></walser-inbox>");
  const notices = page.getByRole("region", { name: "Post" }).getByRole("listitem");
  await expect(notices).toHaveCount(20);
  await user.press("Show older");
  await expect(notices).toHaveCount(22);
  await send("<script>alert(1)</script>");
  await expect(notices.first()).toContainText(`${MARKUP}<u>Note: <script>alert(1)</script>`);
  await expect(page.locator("img, b, u, main script")).toHaveCount(0);
  await user.sees("23 unread");
  await user.audit();
  await notices.first().getByRole("button", { name: "Mark as read" }).click();
  await user.sees("22 unread");
  await user.press("Mark all as read");
  await expect(user.button("Mark as read")).toHaveCount(0);
});

test("the inbox recovers from a failed stream, and follows its token @slow", async ({ broker, site, page, user }) => {
  const send = await subscribeToNews(broker);
  await site.open("<walser-inbox></walser-inbox>");
  const notices = page.getByRole("listitem");
  await user.sees("You have no notifications.");
  await site.breakStreams();
  await user.sees("No connection.");
  await send("missed");
  site.repair();
  await expect(page.getByRole("alert")).toHaveCount(0);
  await send("live again");
  await expect(notices).toHaveCount(2);
  expect(await site.events("notice")).toHaveLength(2);

  await setToken(page, "wrong");
  await user.sees("Your session has ended.");
  await expect(notices).toHaveCount(0);
  await setToken(page, await tokenOf(broker, "grace"));
  await user.sees("You have no notifications.");
  await setToken(page, (await broker.school("POST", "tokens", { user: "ada", lifetime_ms: 1000 })).token);
  await expect.poll(() => site.events("expired")).toHaveLength(2);
});
