/** Mirrors: the lag, a topic that is not copied, and a pause. */

import { writeFileSync } from "node:fs";
import { expect, test } from "./fixtures";

test("an operator sees what a mirror leaves out, and pauses it", async ({ start, user, page }, info) => {
  const source = await start();
  writeFileSync(`${source.home}/old.properties`, `bootstrap.servers=${source.address}\n`);
  const broker = await start(`--set=mirror.sources.dir=${source.home}`);
  await user.open(broker, "mirrors");
  await user.sees("There is no mirror.");

  for (const side of [source, broker]) side.run("topic create taken");
  source.run("topic create orders -p 2");
  broker.run("mirror create old --topics *");
  await page.reload();
  await user.sees("the topic taken is not copied");
  await expect(user.rows("Partitions of old")).toHaveCount(2);
  await expect(user.rows("Partitions of old").first()).toContainText("copying");
  await expect(user.rows("Partitions of old")).toHaveText([/^orders0copying0/, /^orders1copying0/]);
  await user.audit();
  await page.screenshot({ path: info.outputPath("mirrors.png") });

  await user.press("Pause old", "Pause");
  await expect(user.rows("Partitions of old").first()).toContainText("paused");
  await user.press("Resume old", "Resume");
  await expect(user.rows("Partitions of old").first()).toContainText("copying");
});
