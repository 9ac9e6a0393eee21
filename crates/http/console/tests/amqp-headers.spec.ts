/** The headers of AMQP messages: how they are shown, and what consumers get after a resend. */

import type { Broker } from "./broker";
import { expect, test } from "./fixtures";
import { STOMP, Stomp } from "./stomp";

/** The record of a message from pika, with a header table that has a nested table of all usual types. */
const FROM_PIKA = [
  {
    name: "amqp.properties",
    value_base64:
      "NKgAAACgBnRlbmFudFMAAAAFd3JvbmcFdHJpZXNJAAAAAwRnb25lUwAAAAF4Cl9fVHlwZUlkX19TAAAACXNob3AuTWFpbAVyb3V0ZUYAAABVBnJlZ2lvblMAAAACZXUEaG9wc0EAAAAPSQAAAAFTAAAAA3R3b3QBAmlkbAAgAAAAAAABAmF0VAAAAABpVbkABXByaWNlRAIAAACWA3Jhd3gAAAAB/wICYzEFZmlyc3QEbWFpbARzaG9w",
  },
  { name: "correlation-id", value: "c1" },
  { name: "message-id", value: "first" },
  { name: "tenant", value: "wrong" },
  { name: "tries", value: "3" },
  { name: "gone", value: "x" },
];
const ROUTE =
  '{"region": "eu", "hops": [1, "two", true], "id": 9007199254740993, "at": 1767225600, "price": 1.5, "raw": "/w=="}';

/** The record of a message from rhea, a client of AMQP 1.0. */
const FROM_RHEA = [
  {
    name: "amqp.sections",
    value_base64:
      "dABTctEAAAAPAAAAAqMHeC1vcHQtYVIBAFNz0AAAABMAAAAEoQVmaXJzdEBAoQRtYWlsAFN00QAAACwAAAAIoQZ0ZW5hbnShBXdyb25noQV0cmllc1IDoQRnb25loQF4oQRrZWVwQQ==",
  },
  {
    name: "amqp.properties",
    value_base64: "MKAAAAAuBnRlbmFudFMAAAAFd3JvbmcFdHJpZXNpAAAAAwRnb25lUwAAAAF4BGtlZXB0AQEFZmlyc3QEbWFpbA==",
  },
  { name: "message-id", value: "first" },
  { name: "tenant", value: "wrong" },
  { name: "tries", value: "3" },
  { name: "gone", value: "x" },
  { name: "keep", value: "true" },
];

function fillQueue(broker: Broker, headers: object[]): void {
  broker.run("amqp queue declare mails");
  broker.produce("mails", [{ key: "mails", value: "welcome", headers }]);
}

/** The headers of a stored record, with one character per byte. */
async function storedHeaders(broker: Broker, offset: number): Promise<Record<string, string>> {
  const answer = await fetch(`${broker.url}api/v1/topics/mails/partitions/0/records/${offset}`);
  const headers: { name: string; value: string; value_base64?: string }[] = (await answer.json()).headers;
  return Object.fromEntries(headers.map((it) => [it.name, it.value_base64 ? atob(it.value_base64) : it.value]));
}

test("tables and properties of AMQP read as text", async ({ broker, user, page }, info) => {
  fillQueue(broker, FROM_PIKA);
  broker.produce("mails", [{ value: "broken", headers: [{ name: "amqp.properties", value_base64: "IAAAAAAJ/w==" }] }]);
  await user.open(broker, "topics/mails");
  await page.getByText("welcome").click();
  await user.sees(`route: ${ROUTE}`);
  await user.sees("__TypeId__: shop.Mail");
  await user.sees("app-id: shop");
  await expect(page.locator(".contents")).not.toContainText("binary");
  await user.audit();
  await page.screenshot({ path: info.outputPath("headers.png"), fullPage: true });

  await page.getByText("broken").click();
  await user.sees("amqp.properties: binary 20 00 00 00 00 09 ff");
});

test("a consumer gets the headers that were edited in a resend", async ({ start, user, page }, info) => {
  const broker = await start(STOMP);
  fillQueue(broker, FROM_PIKA);
  const consumer = new Stomp(broker);
  consumer.subscribe("mails");
  await user.open(broker, "topics/mails");
  await page.getByText("welcome").click();
  await user.press("Resend");
  await page.screenshot({ path: info.outputPath("resend.png") });
  await user.fill({ "Value 4 (integer)": "4294967296" }, "Send");
  await user.isRefused("The value of tries does not fit its type, integer.");
  const route = ROUTE.replace("eu", "us").replace("[1,", "[-2,");
  await user.fill({ "Value 2": "second", "Value 3": "rïght", "Value 4 (integer)": "4", "Value 7 (table)": route });
  await user.press("Remove header 5", "Add header");
  await user.fill({ "Header 7": "added", "Value 7": "new" }, "Send");
  await user.sees("offset 1.");

  const got = await consumer.headersOf(1);
  expect(got).toMatchObject({ "amqp-message-id": "second", tenant: "rïght", tries: "4", added: "new" });
  expect(got).toMatchObject({ "correlation-id": "c1", type: "mail", "app-id": "shop", __TypeId__: "shop.Mail" });
  expect(got).not.toHaveProperty("gone");

  const { "amqp.properties": properties, ...copies } = await storedHeaders(broker, 1);
  expect(copies).toEqual({
    "correlation-id": "c1",
    "message-id": "second",
    __TypeId__: "shop.Mail",
    tenant: "rïght",
    tries: "4",
    added: "new",
  });
  expect(properties).toContain("triesI\0\0\0\x04");
  const oldRoute = atob(FROM_PIKA[0]?.value_base64 ?? "").match(/routeF.*\xff/s)?.[0] ?? "missing";
  expect(properties).toContain(oldRoute.replace("eu", "us").replace("I\0\0\0\x01", "I\xff\xff\xff\xfe"));
});

test("a resend edits the sections of AMQP 1.0, and keeps all bytes without an edit", async ({ broker, user, page }) => {
  fillQueue(broker, FROM_RHEA);
  await user.open(broker, "topics/mails");
  await page.getByText("welcome").click();
  await user.press("Resend");
  await user.fill({ "Value 1": "second", "Value 2": "right" }, "Remove header 4", "Send");
  await user.sees("offset 1.");
  const { "amqp.sections": sections } = await storedHeaders(broker, 1);
  expect(sections).toMatch(/^t.*x-opt-a.*second.*mail.*tries.*keep.*tenant.*right$/s);
  expect(sections).not.toMatch(/first|wrong|gone/);

  await expect(user.rows("Records").filter({ hasText: /^\d{4}-/ })).toHaveCount(2);
  await user.open(broker, "topics/mails?partition=0&from=0");
  await page.reload();
  await user.press("Details of 0:0", "Resend", "Send");
  await user.sees("offset 2.");
  expect(await storedHeaders(broker, 2)).toEqual(await storedHeaders(broker, 0));
});
