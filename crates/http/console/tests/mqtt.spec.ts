/** MQTT: the tree of names, publishing, and a client over a WebSocket of the browser. */

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { expect, test } from "./fixtures";

test("an operator publishes, walks the names, and disconnects a client", async ({ start, user, page }) => {
  const broker = await start("--set=mqtt.listeners=127.0.0.1:0");
  await user.open(broker, "mqtt");
  await user.sees("There is no such client.");
  await user.press("Publish");
  await user.fill({ "MQTT topic": "plant/#", Payload: "<b>21.5</b>" }, "Publish");
  await user.isRefused("A name is not empty");
  await page.getByLabel("Retain it").check();
  await user.fill({ "MQTT topic": "plant/temp" }, "Publish");
  await user.follow("Retained");
  await user.follow("plant/…");
  await user.sees("<b>21.5</b>");
  await user.audit();

  // The console's own policy allows no other port, so the client has a page of its own.
  const site = createServer((_, response) => response.end()).listen(0, "127.0.0.1");
  await once(site, "listening");
  const device = await page.context().newPage();
  await device.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}/`);
  site.close();
  const closed = device.evaluate(
    (address) =>
      new Promise((resolve) => {
        const socket = new WebSocket(`ws://${address}/mqtt`, "mqtt");
        socket.onopen = () => socket.send(new TextEncoder().encode("\x10\x0f\0\x04MQTT\x04\x02\0\0\0\x03<i>"));
        socket.onclose = () => resolve(true);
      }),
    broker.mqtt,
  );
  await expect.poll(() => broker.run("mqtt clients")).toContain("<i>");
  await page.bringToFront();
  await user.follow("Clients");
  await user.rows("Clients").first().click();
  await user.sees("3.1.1");
  await user.audit();
  await user.press("Disconnect <i>", "Disconnect");
  expect(await closed).toBe(true);
});
