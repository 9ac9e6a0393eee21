// The program for amqplib; see apps.py.
import assert from "node:assert/strict";
import { connect } from "amqplib";

const REPLY_TO = "amq.rabbitmq.reply-to";

async function main(first: string, second: string, name: string): Promise<void> {
  const [one, two] = [await connect(first), await connect(second)];
  const [writer, reader] = [await one.createConfirmChannel(), await two.createChannel()];
  await writer.assertExchange(name, "topic");
  await reader.assertQueue(name, { messageTtl: 600_000, maxLength: 1000 });
  await reader.bindQueue(name, name, "a.*");
  const sent = Array.from({ length: 100 }, (_, index) => [`${index}`, index + 0.5]);
  for (const [body, half] of sent) writer.publish(name, "a.b", Buffer.from(`${body}`), { persistent: true, headers: { half } });
  await writer.waitForConfirms();
  await reader.prefetch(10);
  const found: unknown[] = [];
  await new Promise<void>((resolve) =>
    reader.consume(name, (message) => {
      assert(message);
      reader.ack(message);
      if (found.push([message.content.toString(), message.properties.headers?.half]) === sent.length) resolve();
    }),
  );
  assert.deepEqual(found, sent);
  await reader.close();
  assert.equal(await writer.get(name), false);

  const server = await two.createChannel();
  const { queue } = await server.assertQueue("", { exclusive: true });
  await server.consume(queue, (request) => {
    assert(request);
    server.sendToQueue(request.properties.replyTo, Buffer.from(`${request.content}!`));
    server.ack(request);
  });
  const answer = await new Promise<string>((resolve) =>
    writer
      .consume(REPLY_TO, (reply) => resolve(`${reply?.content}`), { noAck: true })
      .then(() => writer.sendToQueue(queue, Buffer.from("hello"), { replyTo: REPLY_TO })),
  );
  assert.equal(answer, "hello!");
  await Promise.all([one.close(), two.close()]);
  console.log("ok");
}

main(process.argv[2], process.argv[3], process.argv[4]).catch((error: unknown) => {
  console.error(`${error}`.replaceAll("\n", " "));
  process.exit(1);
});
