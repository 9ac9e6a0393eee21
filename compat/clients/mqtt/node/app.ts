/** The application of `apps.py` with MQTT.js. */

import { createInterface } from "node:readline";
import { connect } from "mqtt";

const [url, version, clientId] = process.argv.slice(2);
const client = connect(url, {
  clientId,
  clean: false,
  protocolVersion: version === "5" ? 5 : 4,
  properties: { sessionExpiryInterval: 3600 },
});
client.on("connect", () => console.log("ready"));
client.on("error", (error) => console.error(error));
client.on("message", (name, payload, { qos, retain }) => console.log(`got ${name} ${payload} ${qos} ${Number(retain)}`));

async function main(): Promise<void> {
  for await (const command of createInterface({ input: process.stdin })) {
    const [verb, name, level, retain, payload] = command.split(" ");
    const qos = Number(level) as 0 | 1 | 2;
    if (verb === "sub") await client.subscribeAsync(name, { qos });
    else await client.publishAsync(name, payload, { qos, retain: retain === "1" });
    console.log("done");
  }
}

void main();
