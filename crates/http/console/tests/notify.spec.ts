/** The page for notices: a template's life, a user, a waiting message, and a delivery that fails. */

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { expect, test } from "./fixtures";

test("an operator writes a template, resends a delivery, and erases a user", async ({
  start,
  serve,
  user,
  page,
}, info) => {
  let status = 500;
  const delivered: unknown[] = [];
  const hook = await serve((request, answer) => {
    if (status === 200) delivered.push(request.headers["webhook-id"]);
    request.resume().on("end", () => answer.writeHead(status).end());
  });
  const channels = info.outputPath("channels.toml");
  const secret = `whsec_${Buffer.alloc(32, 7).toString("base64")}`;
  mkdirSync(info.outputDir, { recursive: true });
  writeFileSync(
    channels,
    `[hook]\nkind = "webhook"\napps = ["school"]\nurl = "${hook}"\nsecrets = ["${secret}"]\nretries = ["10ms"]\n`,
  );
  const broker = await start(`--set=notify.channels.file=${channels}`);

  await user.open(broker, "notify");
  await user.sees("There is no application.");
  await user.press("Create a template");
  await user.fill({ Application: "school", Name: "reminder", Title: "<i>Soon", "Field 1": "thing1" }, "Save");
  await user.press("Details of reminder", "Edit reminder", "Add a field");
  await user.fill({ "Field 2": "time2", Text: "{{thing1}} at {{time2}}" });
  await user.field("Send to hook").check();
  await user.audit();
  await user.press("Save");
  await user.sees("Example at 15:00");
  await user.fill({ time2: "soon" });
  await user.isRefused("The field 'time2' is refused.");
  await user.fill({ thing1: "<b>Algebra", time2: "16:00" });
  await user.sees("<b>Algebra at 16:00");
  await user.fill({ Version: "1" });
  await expect(user.rows("Fields")).toHaveCount(1);
  await user.press("Ban reminder", "Ban", "Unban reminder", "Unban");
  await expect(user.rows("Templates").first()).toContainText(/2\s*active/);

  const name = "<u>ada/1";
  const message = { user: name, template: "reminder", data: { thing1: "Algebra", time2: "15:00" } };
  const send = async (more: object) => {
    await broker.school("POST", `users/${encodeURIComponent(name)}/consents`, { accept: ["reminder"] });
    return (await broker.school("POST", "messages", { ...message, ...more })).id;
  };
  const [failed, waiting] = [await send({}), await send({ delay_ms: 3_600_000 })];
  await user.follow("Waiting");
  await user.press(`Details of ${waiting}`, "Cancel the message", "Do not send");
  await user.sees("No message is waiting.");
  await user.follow("Failed");
  await user.press(`Details of ${failed}`);
  await expect(user.rows("Attempts of hook")).toHaveText([/500/, /500/]);
  await user.audit();
  status = 200;
  await user.press("Resend to hook", "Resend");
  await user.sees("No delivery has failed.");
  await expect.poll(() => delivered).toEqual([`msg_${failed}`]);

  await user.follow("Users");
  await user.follow(name);
  await expect(user.rows("Consents")).toHaveText([/reminder.*1$/]);
  await expect(user.rows("Messages")).toHaveText([/cancelled/, /sent/]);
  await expect(user.rows("History")).toHaveText([/accept.*import/, /accept.*import/]);
  const [download] = await Promise.all([page.waitForEvent("download"), user.press("Export")]);
  expect(JSON.parse(readFileSync(await download.path(), "utf8"))).toMatchObject({ user: name, messages: [{}, {}] });
  await user.press(`Erase ${name}`);
  await user.fill({ "Type the name to confirm": name }, "Delete");
  await user.sees("No user has answered a prompt.");

  await user.follow("Templates");
  await user.press("Details of reminder", "Delete reminder");
  await user.fill({ "Type the name to confirm": "reminder" }, "Delete");
  await user.sees("The application has no templates.");
});
