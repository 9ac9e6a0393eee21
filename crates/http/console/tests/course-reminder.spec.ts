/** The example, from the button to the notice and on to the course's page. */

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import type { Page } from "@playwright/test";
import { test as base, expect } from "./fixtures";

const test = base.extend<{ school: string }>({
  school: async ({ broker, sites }, use) => {
    const env = {
      ...process.env,
      BROKER_URL: broker.url,
      BROKER_LOGIN: "",
      PORT: "0",
      SOON_SECONDS: "0.5",
      no_proxy: "*",
    };
    const server = spawn("python3", ["../../../examples/course-reminder/server.py"], { env });
    let log = "";
    server.stderr.on("data", (data) => {
      log += data;
    });
    for await (const line of createInterface(server.stdout)) {
      const url = line.replace("Open ", "");
      sites.push(url);
      await use(url);
      server.kill();
      return;
    }
    throw new Error(`the example ended before it was ready: ${log}`);
  },
});

const course = (page: Page, name: string) => page.getByRole("article").filter({ hasText: name });

test("a visitor gets the reminder of one course, and cancels another", async ({ school, broker, page, user }) => {
  await page.goto(school);
  await user.sees("You have no notifications.");
  await course(page, "Botany").getByRole("button", { name: "Remind me" }).click();
  await user.press("Allow");
  await user.sees("We will remind you of Botany.");
  await page.reload();
  await expect(course(page, "Botany")).toContainText("Subscribed");
  await course(page, "Botany").getByRole("button", { name: "Cancel" }).click();
  await user.sees("The reminder is cancelled.");

  await course(page, "Algebra").getByRole("button", { name: "Remind me" }).click();
  await user.press("Allow");
  await user.sees(/Algebra begins at \d/);
  await user.sees("1 unread");
  await expect(page.getByRole("button", { name: "Remind me" })).toHaveCount(3);
  await user.follow("Your course begins soon");
  await expect(page).toHaveURL(`${school}courses/algebra`);
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("Algebra");

  const states = async () => {
    const { items } = await broker.school("GET", "messages");
    return items.map((it: Record<string, string>) => `${it.item} ${it.state} ${it.read}`).sort();
  };
  await expect.poll(states).toEqual(["algebra sent true", "botany cancelled false"]);
});
