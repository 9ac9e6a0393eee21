/** Topics, partitions and settings. */

import { times } from "./broker";
import { expect, test } from "./fixtures";

test("a topic is created, changed and deleted behind a path prefix", async ({ start, user }) => {
  const broker = await start("--set=http.path.prefix=/tools/walser");
  expect(broker.url).toContain("/tools/walser/");
  const described = () => JSON.parse(broker.run("topic describe orders -o json"))[0];
  await user.open(broker, "topics");
  await user.sees("There are no topics yet.");
  await user.press("Create topic");
  await user.fill({ Name: "no spaces" }, "Create");
  await user.isRefused(/name/);
  await user.fill({ Name: "orders", Partitions: "2", Settings: "relaxed" }, "Create");
  await user.isRefused("NAME=VALUE");
  await user.audit();
  await user.fill({ Settings: "durability = relaxed\n" }, "Create");
  await user.sees("This topic has no records.");
  await user.sees("relaxed");

  await user.follow("Partitions");
  await user.press("Add partitions", "Add");
  await expect(user.rows("Partitions")).toHaveCount(3);
  await user.audit();

  await user.follow("Settings");
  await user.fill({ "Find a setting": "retention" }, "Edit retention.ms");
  await user.fill({ Value: "soon" }, "Preview");
  await user.isRefused("soon");
  await user.fill({ Value: "1000" }, "Preview");
  await user.sees(/Before.*7 days.*After.*1 second/);
  expect(described().settings["retention.ms"]).toBeUndefined();
  await user.fill({ Value: "3600000" }, "Preview", "Apply");
  await expect(user.rows("Settings").first()).toContainText(/1 hour.*this topic.*604800000/);
  expect(described().settings["retention.ms"]).toBe("3600000");
  await user.audit();
  await user.press("Edit retention.ms");
  await user.field("Go back to the default").check();
  await user.press("Preview", "Apply");
  await expect.poll(() => described().settings["retention.ms"]).toBeUndefined();

  await user.press("Delete topic");
  await expect(user.button("Delete")).toBeDisabled();
  await user.fill({ "Type the name to confirm": "orders" }, "Delete");
  await user.sees("There are no topics yet.");
  await user.open(broker, "topics/orders");
  await user.isRefused("orders");
  await user.open(broker, "100%");
  await user.sees("There is no such page");
});

test("10,000 topics are paged, sorted and found, also by keyboard @slow", async ({ broker, user, page }) => {
  const names = times(10_000, (at) => `t${String(at).padStart(4, "0")}`).values();
  const create = async () => {
    for (const name of names) {
      const body = JSON.stringify({ name, partitions: name === "t7777" ? 11 : 10 });
      const answer = await fetch(`${broker.url}api/v1/topics`, {
        method: "POST",
        headers: { "Content-Type": "application/json" },
        body,
      });
      const text = await answer.text();
      if (!answer.ok) throw new Error(text);
    }
  };
  await Promise.all(times(16, create));
  await user.open(broker, "topics");
  await user.sees("1–50 of 10,000");
  const loaded = await page.evaluate(() =>
    performance.getEntries().map((it) => (it as PerformanceResourceTiming).decodedBodySize ?? 0),
  );
  expect(loaded.reduce((a, b) => a + b)).toBeLessThan(250_000);
  const first = user.rows("Topics").first();
  for (const [button, name] of Object.entries({
    Next: "t0050",
    Previous: "t0000",
    Topic: "t9999",
    Partitions: "t7777",
  })) {
    await user.press(button);
    await expect(first).toContainText(name);
  }

  await page.keyboard.press("/");
  await page.keyboard.type("t123");
  await expect(user.rows("Topics")).toHaveCount(10);
  await user.audit();
  const second = await user.rows("Topics").nth(1).getByRole("link").innerText();
  for (const key of ["Tab", "Tab", "ArrowDown", "ArrowDown", "Enter"]) await page.keyboard.press(key);
  await expect(page).toHaveTitle(`${second} · Walser`);
  await page.goBack();
  await expect(user.field("Find a topic")).toHaveValue("t123");

  await page.keyboard.press("Control+k");
  await page.keyboard.type("4242");
  await user.sees("t4242");
  await user.audit();
  await page.keyboard.press("Enter");
  await expect(page).toHaveTitle("t4242 · Walser");
  await user.button("Produce").press("Enter");
  await expect(user.field("Key")).toBeFocused();
  await page.keyboard.press("Escape");
  await expect(user.button("Produce")).toBeFocused();
});
