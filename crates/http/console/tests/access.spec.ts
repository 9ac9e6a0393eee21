/** The login, users, permissions and quotas. */

import { expect, test } from "./fixtures";

const ADMIN = { User: "admin", Password: "a-test-password" };
const ADA = { User: "ada", Password: "another-password" };
const SECURE = ["--secure", "--set=http.listeners=https://127.0.0.1:0", `--set=admin.password=${ADMIN.Password}`];

// The broker signs its certificate with an authority of its own.
test.use({ ignoreHTTPSErrors: true });

test("a user sees and does only what the rules allow", async ({ start, user, context }) => {
  const broker = await start(...SECURE);
  await user.open(broker, "topics");
  await user.fill({ ...ADMIN, Password: "mistyped" }, "Sign in");
  await user.isRefused(/password/i);
  await user.audit();
  await user.fill(ADMIN, "Sign in");
  for (const Name of ["shop.orders", "salaries"]) {
    await user.press("Create topic");
    await user.fill({ Name }, "Create");
    await user.sees(`Created ${Name}.`);
    await user.follow("Topics");
  }
  await user.follow("Access");
  await user.press("Add user");
  await user.fill({ Name: "admin", Password: "first-password", "Repeat password": "other" }, "Save");
  await user.isRefused("already exists");
  await user.fill({ Name: "ada" }, "Save");
  await user.isRefused("differ");
  await user.fill({ "Repeat password": "first-password" }, "Save", "Set password of ada");
  await user.fill({ Password: ADA.Password, "Repeat password": ADA.Password }, "Save");
  await user.sees("Credentials");
  await user.audit();

  await user.follow("Permissions");
  await user.fill({ User: "ada", Name: "shop.orders" }, "Check");
  await user.sees("No:");
  await user.press("Add ACL");
  await user.fill({ User: "ada", Name: "shop.*" }, "Add");
  await user.sees("topics that begin with shop.");
  await user.press("Check");
  await user.sees(/Yes:.*shop\./);
  await user.audit();

  await user.press("Sign out admin");
  await user.sees("Use the same user");
  await user.fill(ADA, "Sign in");
  await user.isRefused("ada");
  await user.follow("Overview");
  await user.sees("that you have permissions for");
  await expect(user.rows("Topics")).toHaveText([/shop.orders/]);
  await user.follow("shop.orders");
  await user.press("Produce", "Send");
  await user.isRefused("ada");

  await context.clearCookies();
  await user.open(broker, "access/permissions");
  await user.sees("Use the same user");
  await user.fill(ADMIN, "Sign in");
  await user.fill({ "Find an ACL": "ada" });
  await user.press(/^Remove: allow User:ada/, "Remove");
  await user.sees("No ACL matches.");
  await user.follow("Users");
  await user.press("Delete ada");
  await user.fill({ "Type the name to confirm": "ada" }, "Delete");
  await expect(user.rows("Users")).toHaveText([/admin/]);
});

test("quotas are set and removed", async ({ broker, user }) => {
  await user.open(broker, "access/quotas");
  await user.sees("Authentication is off");
  await user.press("Set quota");
  await user.fill({ Limit: "1000000", User: "<default>", "Client id": "batch" }, "Save", "Set quota");
  await user.fill({ What: "New connections per second", Limit: "500", Address: "127.0.0.1" }, "Save");
  await expect(user.rows("Quotas")).toHaveCount(2);
  await user.audit();
  await user.press("Remove quota of address 127.0.0.1", "Remove");
  await expect(user.rows("Quotas")).toHaveText([/each user, client batch.*written.*1,000,000/]);
});
