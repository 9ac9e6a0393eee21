/** Services: a declaration, its actors, an instance, and a call. */

import { connect } from "node:net";
import { expect, test } from "./fixtures";

/** Answers every call with markup, and the services API with one instance. */
function work(address: string) {
  const [host, port] = address.split(":");
  const socket = connect(Number(port), host);
  const stats = JSON.stringify({ name: "<i>carts", id: "1", version: "1.0.0", endpoints: null });
  socket.write('CONNECT {"verbose":false}\r\nSUB cart.* workers 1\r\nSUB $SRV.STATS 2\r\n');
  socket.on("data", (data) => {
    for (const [, sid, reply] of String(data).matchAll(/^MSG \S+ (\d) (\S+) \d+/gm)) {
      const payload = sid === "1" ? "<b>1 item</b>" : stats;
      socket.write(`PUB ${reply} ${payload.length}\r\n${payload}\r\n`);
    }
  });
  return socket;
}

test("an operator calls a service, and sees its actors and instances", async ({ start, user }) => {
  const broker = await start("--set=nats.listeners=127.0.0.1:0");
  await user.open(broker, "services");
  await user.sees("No service is declared.");
  broker.run("service declare cart.* --keyed");
  await user.follow("Call");
  await user.fill({ Subject: "cart.ada" });
  await user.press("Send the request");
  await user.sees("The service has no worker.");
  const worker = work(broker.nats);
  await user.follow("Instances");
  await user.sees("<i>carts 1.0.0");
  await user.follow("Call");
  await user.fill({ Subject: "cart.ada" }, "Send the request");
  await user.sees("<b>1 item</b>");
  await user.audit();
  await user.follow("Declared");
  await user.rows("Services").first().click();
  await expect(user.rows("Busiest actors").first()).toContainText("ada");
  await user.audit();
  worker.destroy();
  await user.press("Delete cart.*", "Delete");
  await user.sees("No service is declared.");
});
