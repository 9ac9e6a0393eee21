/** Searching, following, producing and resending records. */

import { readFileSync } from "node:fs";
import { times } from "./broker";
import { expect, test } from "./fixtures";

const NOON = Date.parse("2025-03-01T12:00:00+05:30");
const numbered = (length: number) =>
  times(length, (n) => ({ key: `k${n}`, value: { n }, partition: n % 2, timestamp: NOON + n * 1000 }));

test("records are found by text, key, filter, offset and time", async ({ broker, user, page }) => {
  broker.run("topic create t -p 2 -c retention.ms=-1");
  broker.produce("t", numbered(300));
  const rows = user.rows("Records");
  await user.open(broker, "topics/t");
  await expect(rows.first()).toContainText("k299");
  await user.press("Search further");
  await expect(rows).toHaveCount(100);
  await user.fill({ Contains: "K123", Show: "10" }, "Search");
  await user.sees(/1 record found. Scanned 300 .* reached the end/);
  await user.fill({ Contains: "" }, "More filters");
  await user.fill({ "RocketMQ key": "k2" }, "Search");
  await expect(rows).toHaveText([/"n":2}/]);
  await user.fill({ "Exact key": "k1", "RocketMQ key": "" }, "Search");
  await expect(rows).toHaveText([/"n":1}/]);
  await user.fill({ Filter: "value.n >" }, "Search");
  await user.isRefused(/filter/i);
  await user.press("Follow");
  await user.sees("Stopped");
  await user.isRefused(/filter/i);
  await user.fill({ Filter: "value.n > 297" }, "Search");
  await user.sees("No record matches.");
  await user.fill({ "Exact key": "", "Start from": "Oldest" }, "Search");
  await expect(rows).toHaveText([/k298/, /k299/]);
  await user.fill({ Filter: "", "Start from": "A time", "Local time": "2025-03-01T12:01:40" }, "Search");
  await expect(rows.first()).toContainText(/12:01:40.*k100/);
  await user.fill({ "Start from": "An offset", Offset: "149", Partition: "0" }, "Search");
  await page.reload();
  await expect(rows).toHaveText([/k298/]);

  const saved = async (click: Promise<void>) =>
    readFileSync(await (await Promise.all([page.waitForEvent("download"), click]))[0].path(), "utf8");
  const copied = () => page.evaluate(() => navigator.clipboard.readText());
  expect(JSON.parse(await saved(user.press("Export"))).key).toBe("k298");
  await user.press("Details of 0:149", "Copy command");
  expect(broker.run((await copied()).replace("walser ", ""))).toBe('{"n":298}\n');
  expect(await saved(user.follow("Download value"))).toBe('{"n":298}');
  await user.press("Copy link");
  expect(await copied()).toBe(`${broker.url}#/topics/t?partition=0&from=149`);

  broker.run("topic create narrow -p 1");
  await user.open(broker, "topics/t?partition=1&from=149");
  await user.press("Details of 1:149", "Resend");
  await user.fill({ Topic: "narrow" }, "Send");
  await user.sees("Sent to narrow, partition 0, offset 0.");
  await user.press("Details of 1:149", "Resend", "Send");
  await user.sees("Sent to t, partition 1, offset 150.");
});

test("a resend keeps every byte, and neither it nor a link guesses", async ({ broker, user }) => {
  broker.run("topic create t -p 1");
  const values = ["gone", "a\r\nb\r", "\u0000\u0001"];
  broker.produce(
    "t",
    values.map((value) => ({ value })),
  );
  for (const offset of [1, 2]) {
    await user.open(broker, `topics/t?partition=0&from=${offset}`);
    await user.press(`Details of 0:${offset}`, "Resend", "Send");
    await user.sees(`Sent to t, partition 0, offset ${offset + 2}.`);
  }
  expect(broker.run("topic consume t --from 3")).toBe(`${values[1]}\n${values[2]}\n`);

  broker.run("topic trim t --before 1 --partition 0 --yes");
  await user.open(broker, "topics/t?partition=0&from=0");
  await user.sees("There is no record at offset 0.");
  await user.press("Details of 0:1", "Resend");
  await user.fill({ Topic: "mistyped" }, "Send");
  await user.isRefused("mistyped");
  expect(broker.run("topic list")).not.toContain("mistyped");
});

test("a long search shows its progress, stops and continues", async ({ broker, user, page }) => {
  broker.produce("t", [{ value: "needle", partition: 0 }]);
  broker.produce(
    "t",
    times(3000, () => ({ value: "hay ".repeat(400), partition: 0 })),
  );
  // The first step gets a small budget, and the second one hangs.
  await page.route(/records\?/, async (route, request) => {
    if (!request.url().includes("cursor=")) await route.continue({ url: `${request.url()}&budget_bytes=1024` });
  });
  await Promise.all([page.waitForRequest(/cursor=/), user.open(broker, "topics/t?contains=needle")]);
  await user.sees(/0 records found.*\d to go/);
  await Promise.all([page.waitForEvent("requestfailed"), user.press("Stop")]);
  await page.unrouteAll();
  await user.press("Search further");
  await user.sees("1 record found. Scanned 3,001");
});

test("text stays text, and a resent record keeps its bytes", async ({ broker, user, page }) => {
  const markup = "<b id=bold>Grüße & 你好</b>";
  const headers = [
    { name: markup, value: markup },
    { name: "h", value_hex: "ff" },
    { name: "h", value: null },
  ];
  const records = [
    { key: markup, value: `{"id":12345678901234567890,\r\n"id":1.0,"text":"${markup}"}`, headers },
    { key: "two\nlines", value_hex: "00ff41" },
    { key: "", value: null },
  ];
  broker.run("topic create t -p 1");
  broker.run("topic create copy -p 1");
  broker.produce("t", records);
  await user.open(broker, "topics/t");
  for (const [offset, text] of [
    `"id": 12345678901234567890, "id": 1.0, "text": "${markup}"`,
    "00 ff 41 ..A",
    "Value null",
  ].entries()) {
    await user.press(`Details of 0:${offset}`);
    await user.sees(text);
    await expect(page.locator("#bold")).toHaveCount(0);
    await user.press("Resend");
    await user.fill({ Topic: "copy" }, "Send");
    await user.sees(`Sent to copy, partition 0, offset ${offset}.`);
  }
  const stored = (topic: string) => broker.run(`topic consume ${topic} -o json`).replace(/"timestamp":\d+/g, "");
  expect(stored("copy")).toBe(stored("t"));

  await user.press("Produce", "Add header", "Add header", "Remove header 2");
  await user.fill({ Key: "k", Value: "007!", "Value as": "Base64", "Header 1": "a", "Value 1": "b" }, "Send");
  await user.isRefused(/base64/i);
  await user.audit();
  await user.fill({ "Value as": "Text" }, "Send");
  await user.press("Details of 0:3");
  await user.button("Hex").first().click();
  await user.sees("30 30 37 21");
  expect(broker.run("topic consume t --from 3 -o json")).toContain('"key":"k","value":"007!","headers":{"a":"b"}');
});

test("JSON folds and gives columns, and binary data is readable", async ({ broker, user, page }) => {
  broker.run("topic create t -p 1");
  broker.produce("t", [
    { key_hex: "0000000000000005", value_hex: "00000000070a416c696365" },
    { key_hex: "ffffff85", value: '{"id":12345678901234567890,"user":{"name":"\\u5f20\\u4f1f"},"tags":[]}' },
    { value: `${"[".repeat(900)}1${"]".repeat(900)}` },
  ]);
  const rows = user.rows("Records");
  await user.open(broker, "topics/t");
  await expect(rows).toHaveText([/\[\[\[/, /int32 -123.*"name":"张伟"/, /int64 5binary ·Alice$/]);
  await user.press("Column id", "Column user.name");
  await page.reload();
  await expect(rows.nth(1)).toContainText("-12312345678901234567890张伟{");
  await user.press("Details of 0:1", 'Parts of "user"');
  await user.sees('"user": { 1 hidden }, "tags": []');
  await user.audit();
  await user.press("Details of 0:2");
  await user.sees("[[[1]]]");
});

test("old records are trimmed, and delayed ones are not denied", async ({ broker, user }) => {
  broker.run("topic create t -p 2 -c retention.ms=-1");
  broker.produce("t", numbered(10));
  await user.open(broker, "topics/t");
  await user.press("Trim old records");
  await user.fill({ "Local time": "2025-03-01T12:00:07" }, "Preview");
  await user.sees("This deletes up to 7 records.");
  await user.audit();
  await user.press("Delete");
  await expect(user.rows("Records")).toHaveText([/k9/, /k8/, /k7/]);
  await user.press("Trim old records");
  await user.fill({ Delete: "All records" }, "Preview", "Delete");
  await user.sees("This topic has no records.");

  broker.run("topic create later -p 1 -c delivery.delay=true");
  broker.run("topic produce later -H walser-deliver-after=3000000", "tea");
  await user.open(broker, "topics/later");
  await user.sees("This topic has only delayed");
  await user.press("Trim old records");
  await user.fill({ Delete: "All records" }, "Preview", "Delete");
  await user.isRefused("still waits for its delivery");
});

test("following filters, pauses, skips a flood and outlasts a restart", async ({ broker, user }) => {
  const send = (...values: string[]) => broker.run("topic produce t -p 0", values.join("\n"));
  const rows = user.rows("Records");
  send("yes 0");
  await user.open(broker, "topics/t");
  await user.fill({ Contains: "yes" }, "Follow");
  await user.sees(/^Live$/);
  send("no", "yes 1");
  await expect(rows).toHaveText([/yes 1/]);
  await user.press("Pause");
  send("yes 2");
  await user.sees("2 records received");
  await expect(rows).toHaveCount(1);
  await user.press("Resume");

  await broker.kill();
  await user.sees("may be out of date");
  await user.audit();
  await broker.start();
  send("yes 3");
  await expect(rows).toHaveText([/yes 3/, /yes 2/, /yes 1/]);
  send(...times(5000, (at) => `yes ${at}`));
  await user.sees("skipped above 50 per second");
  await user.press("Stop following");
  await expect(rows.first()).toContainText("yes 4999");
});
