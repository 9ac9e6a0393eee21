/** A tour of a small shop on three nodes, in both themes and on a phone. It takes the pictures of the guide. */

import { type Broker, times } from "./broker";
import { expect, test } from "./fixtures";

/** The folder that gets the pictures. With it, the tour also waits for longer curves. */
const { PICTURES } = process.env;
const CUSTOMERS = ["ada", "grace", "edsger", "barbara", "alan", "frances", "donald"];

function openShop(broker: Broker): void {
  for (const topic of ["orders", "payments", "page-views", "shipments"]) broker.run(`topic create ${topic} -p 3 -r 3`);
  const orders = times(2400, (at) => ({
    key: `order-${48_000 + at}`,
    value: {
      customer: CUSTOMERS[at % 7],
      status: at % 601 === 77 ? "card declined" : "paid",
      total: ((at * 7919) % 30_000) / 100,
      currency: "EUR",
    },
    headers: { source: at % 3 ? "web" : "app", trace: (at * 2_654_435_761).toString(16) },
    timestamp: Date.now() - (2400 - at) * 1700,
  }));
  broker.produce("orders", orders);
  broker.produce("payments", orders.slice(0, 900));
  broker.giveUp(
    "payments",
    times(7, (at) => (at % 3 ? "Offset delivery count exceeded the threshold." : "Offset rejected by client.")),
  );
  broker.run("group seek billing orders --to 640");
  broker.run("group seek analytics page-views --to start");
  broker.keepRunning("topic consume orders --group shipping --follow");
}

test("any of three nodes shows the whole cluster, and the loss of another @slow", async ({
  start,
  user,
  page,
}, info) => {
  const first = await start();
  const broker = await start(`--join=${first.address}`);
  const third = await start(`--join=${first.address}`);
  openShop(first);
  for (let step = 0; step < (PICTURES ? 90 : 1); step++) {
    first.run("topic produce page-views", "/cart\n".repeat(900 + 500 * Math.sin(step / 8) + 7 * step));
    if (step % 35 === 34) first.run("group seek analytics --to end");
    if (PICTURES) await page.waitForTimeout(1800);
  }
  const picture = async (name: string) => {
    await page.mouse.move(0, 0);
    await user.audit();
    await page.screenshot({ path: `${PICTURES ?? info.outputDir}/${name}.png`, caret: "initial" });
  };

  await user.open(broker, "");
  await user.sees("3 of 3");
  await user.sees("shipping");
  await page.getByRole("img", { name: "Stored over time" }).hover();
  await user.sees(/Stored at \d\d:/);
  await picture("overview");
  await user.follow("orders");
  await user.fill({ Contains: "declined" }, "Search");
  await user.sees("4 records found. Scanned 2,400");
  await user.rows("Records").nth(1).click();
  await picture("records");

  await user.press("Switch theme");
  await user.open(broker, "groups/billing");
  await page.reload();
  await expect(page.locator("html")).toHaveCSS("color-scheme", "dark");
  await user.sees("Reads next");
  await user.audit();
  await user.press("Reset offsets");
  await user.fill({ "Move to": "A relative offset", By: "-100" }, "Preview");
  await user.sees("300 records again");
  await picture("reset");
  await user.open(broker, "dead-letters/dlq.payments");
  await expect(user.rows("Dead letters")).toHaveCount(7);
  await picture("dead-letters");
  await user.press("Switch theme");

  await user.follow("Nodes");
  await user.press("Drain node 2", "Drain");
  await expect(user.rows("Load").nth(1)).toContainText(/drained\s*0/);
  await user.press("Pause moves", "Pause", "Remove node 2", "Remove");
  await expect(user.rows("Load").nth(1)).toContainText("leaving");
  await user.audit();
  await page.screenshot({ path: info.outputPath("balance.png"), caret: "initial", fullPage: true });
  await user.press("Put back node 2", "Put back", "Resume moves", "Resume", "Rebalance");
  await user.sees(/This moves \d+ partition/);
  await user.press("Begin");
  await expect(user.rows("Load").nth(1)).not.toContainText(/drained|leaving/);
  await user.follow("Settings of node 1");
  await user.fill({ "Find a setting": "log.retention.ms" }, "Edit log.retention.ms");
  await user.fill({ Value: "1209600000" }, "Preview", "Apply");
  await expect(user.rows("Settings").first()).toContainText(/14 days.*this node/);
  await third.kill();
  await page.reload();
  await user.follow("Health");
  await expect(
    page
      .getByRole("article")
      .filter({ hasText: /node.* 3/i })
      .first(),
  ).toContainText(/Fix: \w+/);
  await picture("health");
  await user.follow("Nodes");
  await user.sees(/^down$/);
  await expect(user.rows("Elections").first()).toContainText("node 3");
  await user.audit();
  // The node stays down, because the cluster would return its partitions before the test can.
  await user.press("Restore preferred leaders", "Restore");
  await user.sees(/Moved the leader of \d/);

  await page.setViewportSize({ width: 375, height: 800 });
  for (const [route, text] of Object.entries({
    overview: "billing",
    "topics/orders?limit=10": "order-50399",
    nodes: "Leader of",
  })) {
    await user.open(broker, route);
    await user.sees(text);
    await user.audit();
    await page.screenshot({ path: info.outputPath(`phone-${text}.png`), caret: "initial" });
  }
});
