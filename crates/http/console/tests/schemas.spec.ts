/** The pages of the schema registry, and records that have a schema. */

import { readFileSync } from "node:fs";
import { difference, linesOf } from "../src/schemas/diff";
import { type Broker, times } from "./broker";
import { expect, test } from "./fixtures";

const MARKUP = "<img src=x onerror=alert(1)>";
/** The first integer that a double cannot hold. */
const LARGE = "9007199254740993";

const order = (...more: object[]) =>
  JSON.stringify({ type: "record", name: "Order", doc: MARKUP, fields: [{ name: "n", type: "long" }, ...more] });
const NOTE = { name: "note", type: "string", default: "" };

async function register(broker: Broker, subject: string, schema: string, more: object = {}) {
  const answer = await fetch(`${broker.url}registry/subjects/${encodeURIComponent(subject)}/versions`, {
    method: "POST",
    headers: { Connection: "close" },
    body: JSON.stringify({ schema, ...more }),
  });
  expect(answer.status, await answer.text()).toBe(200);
}

test("subjects are found, read and compared, and markup stays text", async ({ broker, user, page }) => {
  const name = `a/b%2F?#${MARKUP}`;
  await register(broker, name, order());
  await register(broker, name, order(NOTE));
  const references = [{ name: "Order", subject: name, version: 1 }];
  await register(broker, "list", '{"type":"array","items":"Order"}', { references });
  await user.open(broker, "");
  await user.follow("Schemas");
  await expect(user.rows("Subjects")).toHaveText([name, "list"]);
  await user.audit();
  await user.fill({ "Find a subject": "IMG" });
  await expect(user.rows("Subjects")).toHaveText([name]);
  await user.follow(name);
  await expect(page.locator(".facts")).toHaveText([
    "Versions2CompatibilityBACKWARDModeREADWRITE",
    /^Id2FormatAVROGUID[\da-f-]{36}Registered\d/,
  ]);
  const schema = page.getByRole("region", { name: "Schema" }).locator("pre");
  expect(await schema.textContent()).toBe(JSON.stringify(JSON.parse(order(NOTE)), null, 2));
  await user.fill({ "Compare with": "1" });
  await user.sees("From version 1 to version 2: 5 lines added, 0 removed.");
  await expect(page.locator(".schema .ok")).toContainText(['"name": "note"']);
  await expect(page.locator("main img")).toHaveCount(0);
  await user.audit();
  await user.press(/^Go to/);
  await user.fill({ "Page, topic, group or subject": "list" });
  await user.follow("list subject");
  await expect(user.rows("References")).toHaveCount(1);
  await page.setViewportSize({ width: 360, height: 700 });
  await user.audit();
  await user.follow(name);
  await expect(user.field("Version")).toHaveValue("1");
  await expect(schema).toContainText(MARKUP);
  await expect(page.locator("main img")).toHaveCount(0);
  await user.open(broker, "schemas/absent");
  await user.isRefused("Subject 'absent' not found.");
});

test.describe("with a login", () => {
  // The broker signs its certificate with an authority of its own.
  test.use({ ignoreHTTPSErrors: true });

  test("versions are registered, refused and deleted", async ({ start, user }) => {
    const Password = "a-test-password";
    const broker = await start(
      "--secure",
      "--set=http.listeners=https://127.0.0.1:0",
      `--set=admin.password=${Password}`,
    );
    await user.open(broker, "schemas");
    await user.fill({ User: "admin", Password }, "Sign in", "Register schema");
    // A browser would drop this name from a path.
    await user.fill({ Subject: "..", Schema: order(), References: "nonsense" }, "Register");
    await user.isRefused("is not a reference");
    await user.fill({ References: "" }, "Register");
    await user.isRefused("no reserved name");
    await user.fill({ Subject: "a/b" }, "Register");
    await user.sees("The schema is version 1 of a/b, with id 1.");
    await user.press("New version");
    await expect(user.field("Schema")).toHaveValue(/"name": "Order"/);
    await user.fill({ Schema: order({ name: "total", type: "int" }) }, "Register");
    await user.isRefused(/READER_FIELD_MISSING_DEFAULT_VALUE at Order.total/);
    await user.press("Cancel", "Change compatibility");
    await user.fill({ Compatibility: "NONE" }, "Change");
    await user.sees(/^NONE$/);
    await user.press("New version");
    await user.fill({ Schema: order({ name: "total", type: "int" }) }, "Register");
    await user.sees(/^Version 2$/);
    await user.press("Delete version");
    await user.fill({ "Type the name to confirm": "version 2" }, "Delete");
    await user.sees(/^Version 1$/);
    await expect(user.field("Version").locator("option")).toHaveText(["2 (deleted)", "1"]);
    await user.press("Delete subject");
    await user.fill({ "Type the name to confirm": "a/b" }, "Delete");
    await user.sees("There are no subjects yet.");
    await user.field("Show deleted subjects").click();
    await expect(user.rows("Subjects")).toHaveText(["a/b deleted"]);
    await user.follow("a/b");
    await user.press("Delete subject permanently");
    await user.fill({ "Type the name to confirm": "a/b" }, "Delete");
    await user.field("Show deleted subjects").click();
    await expect(user.field("Show deleted subjects")).toBeChecked();
    await user.sees("There are no subjects yet.");
  });
});

test("records are sent and shown by their schemas, with all their digits", async ({ broker, user, page }) => {
  broker.run("topic create t -p 1");
  await register(broker, "t-value", order(NOTE));
  await register(broker, "t-key", 'syntax = "proto3"; message A {} message B { string id = 1; }', {
    schemaType: "PROTOBUF",
  });
  const json = `{"n":${LARGE},"note":${JSON.stringify(`${MARKUP}\\","value_decoded":}`)}}`;
  const rows = user.rows("Records");
  await user.open(broker, "topics/t");
  await user.press("Produce");
  await user.fill({ "Key as": "JSON by schema", Key: '{"id":"k1"}', "Key message (Protobuf)": "B" });
  await user.fill({ "Value as": "JSON by schema", Value: '{"m":1}' }, "Send");
  await user.isRefused("does not fit schema 1");
  await user.audit();
  await user.fill({ Value: json }, "Send");
  await expect(rows).toContainText([`schema 2 {"id":"k1"}schema 1 ${json}`]);
  const [download] = await Promise.all([page.waitForEvent("download"), user.press("Export")]);
  const exported = readFileSync(await download.path(), "utf8");
  expect(exported).toContain(`"value_decoded":${json}`);
  expect(JSON.parse(exported).key_decoded).toEqual({ id: "k1" });
  await user.press("Column n", "Details of 0:0");
  await expect(rows.first().getByRole("cell", { name: LARGE, exact: true })).toBeVisible();
  const value = page.getByRole("region", { name: "Value" });
  await expect(value).toContainText(`"n": ${LARGE},`);
  await expect(page.locator("main img")).toHaveCount(0);
  await user.audit();
  await value.getByRole("button", { name: "Hex" }).click();
  await expect(value).toContainText("0000 00 00 00 00 01 82 80");
  await user.press("Resend");
  await user.fill({ "Value as": "JSON by schema" });
  await expect(user.field("Value")).toHaveValue(json);
  await user.press("Cancel", "Follow");
  await user.sees(/^Live$/);
  broker.run("topic produce t --json", exported);
  await expect(rows).toContainText([json]);
  broker.produce("t", [{ value_base64: "AAAAAAH/" }]);
  await expect(rows.first()).toContainText("does not fit");
  await user.press("Details of 0:2");
  await user.sees("The schema cannot read this value: n: the payload ends too early");
  await user.follow("schema 1");
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("t-value");
  await register(broker, "other", order(NOTE));
  await user.open(broker, "schemas?id=1");
  await expect(user.rows("Subjects")).toHaveText(["other1", "t-value1"]);
});

test("a difference is the shortest one, unless that takes too much work", () => {
  const count = (lines: [string, string][], sign: string) => lines.filter((it) => it[0] === sign).length;
  // All lists of up to five lines of two kinds.
  const lists = times(63, (at) => [...(at + 1).toString(2).slice(1)]);
  const common = ([a, ...old]: string[], next: string[]): number => {
    if (a === undefined) return 0;
    const at = next.indexOf(a);
    return Math.max(common(old, next), at < 0 ? 0 : 1 + common(old, next.slice(at + 1)));
  };
  const wrong = lists.flatMap((old) =>
    lists.filter((next) => {
      const [{ lines }, kept] = [difference(old, next), common(old, next)];
      const side = (not: string) => lines.flatMap(([sign, text]) => (sign === not ? [] : [text])).join();
      const isWhole = count(lines, "…") > 0 || (side("+") === old.join() && side("-") === next.join());
      return !isWhole || count(lines, "-") !== old.length - kept || count(lines, "+") !== next.length - kept;
    }),
  );
  expect(wrong).toEqual([]);
  const long = times(200_000, String);
  const near = difference(long, long.with(5, "x").with(199_000, "y"));
  expect([near.isShortest, near.lines.length]).toEqual([true, 19]);
  const far = difference(long, long.toReversed());
  expect([far.isShortest, count(far.lines, "-"), count(far.lines, "+")]).toEqual([false, 200_000, 200_000]);
  const schema = `{"a" :[ ],"b\\"{":[{},${LARGE}]}`;
  expect(linesOf({ schemaType: "JSON", schema }).join("\n")).toBe(
    `{\n  "a": [],\n  "b\\"{": [\n    {},\n    ${LARGE}\n  ]\n}`,
  );
});
