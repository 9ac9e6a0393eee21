// The program for nats.js. apps.py describes its arguments and the scenarios.

import { deepStrictEqual as equal, ok, rejects } from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { AckPolicy, type Consumer, jetstream, type JsMsg } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { Objm } from "@nats-io/obj";
import { connect, createInbox } from "@nats-io/transport-node";

const TIMEOUT_MS = 40_000;
const WRONG_LAST_ID = { code: 10070 };
const WRONG_LAST_SEQUENCE = { code: 10071 };

const [scenario, name, ...servers] = process.argv.slice(2);
const replicas = servers.length;
const js = jetstream(await connect({ servers, reconnect: false }), { timeout: TIMEOUT_MS });
const manager = await js.jetstreamManager();

const sequences = (messages: JsMsg[]) => messages.map((it) => it.seq);
const fetch = async (consumer: Consumer, count: number) => Array.fromAsync(await consumer.fetch({ max_messages: count }));

/** The first items of an endless source. */
async function take<T>(source: AsyncIterable<T>, count: number): Promise<T[]> {
  const items: T[] = [];
  for await (const item of source) {
    if (items.push(item) === count) break;
  }
  return items;
}

/** Publishes a message for each letter, which is its body and the last token of its subject. */
async function fill(letters: string): Promise<void> {
  for (const letter of letters) await js.publish(`${name}.${letter}`, letter);
}

async function streamWith(letters: string): Promise<void> {
  await manager.streams.add({ name, subjects: [`${name}.>`], num_replicas: replicas, allow_direct: true });
  await fill(letters);
}

async function durable(): Promise<Consumer> {
  await manager.consumers.add(name, { durable_name: "worker", ack_policy: AckPolicy.Explicit });
  return js.consumers.get(name, "worker");
}

const scenarios: Record<string, () => Promise<void>> = {
  async streams() {
    await streamWith("aabbc");
    equal((await manager.streams.update(name, { max_msgs: 4 })).config.max_msgs, 4);
    const { state } = await manager.streams.info(name, { subjects_filter: ">" });
    equal([state.messages, state.first_seq, state.last_seq], [4, 2, 5]);
    equal(state.subjects, { [`${name}.a`]: 1, [`${name}.b`]: 2, [`${name}.c`]: 1 });

    ok((await Array.fromAsync(manager.streams.list())).some((it) => it.config.name === name));
    equal(await manager.streams.find(`${name}.a`), name);
    ok((await manager.getAccountInfo()).streams >= 1);

    equal((await manager.streams.purge(name, { filter: `${name}.b` })).purged, 2);
    equal((await manager.streams.purge(name)).purged, 2);

    ok(await manager.streams.delete(name));
    await rejects(manager.streams.info(name), { name: "StreamNotFoundError" });
  },

  async publish() {
    await streamWith("");
    const subject = `${name}.a`;
    for (const isDuplicate of [false, true]) {
      const ack = await js.publish(subject, "", { msgID: "first" });
      equal([ack.seq, ack.duplicate], [1, isDuplicate]);
    }

    const expect = { streamName: name, lastMsgID: "first", lastSequence: 1, lastSubjectSequence: 1 };
    equal((await js.publish(subject, "", { expect })).seq, 2);

    await rejects(js.publish(subject, "", { expect: { lastSequence: 1 } }), WRONG_LAST_SEQUENCE);
    await rejects(js.publish(subject, "", { expect: { lastSubjectSequence: 1 } }), WRONG_LAST_SEQUENCE);
    await rejects(js.publish(subject, "", { expect: { lastMsgID: "other" } }), WRONG_LAST_ID);
  },

  async pull() {
    await streamWith("abc");
    const consumer = await durable();
    const messages = await fetch(consumer, 3);
    equal(sequences(messages), [1, 2, 3]);
    messages[0].ack();
    messages[1].nak();
    ok(await messages[2].ackAck());

    const [again] = await fetch(consumer, 1);
    equal([again.seq, again.info.deliveryCount], [2, 2]);
    ok(await again.ackAck());
    equal(await consumer.next({ expires: 1000 }), null);
    const info = await consumer.info();
    equal([info.ack_floor.stream_seq, info.num_ack_pending], [3, 0]);

    equal((await manager.consumers.list(name).next()).map((it) => it.name), ["worker"]);
    ok(await consumer.delete());
  },

  async consume() {
    await streamWith("a".repeat(25));
    const consumer = await durable();
    let sequence = 0;
    for await (const message of await consumer.consume({ max_messages: 10 })) {
      equal(message.seq, ++sequence);
      ok(await message.ackAck());
      if (sequence === 30) break;
      if (sequence >= 25) await fill("b");
    }
    equal(sequence, 30);
  },

  async ordered() {
    await streamWith("aba");
    const consumer = await js.consumers.get(name, { filter_subjects: [`${name}.a`] });
    const messages = await consumer.consume();
    await fill("ba");
    equal(sequences(await take(messages, 3)), [1, 3, 5]);
  },

  async push() {
    await streamWith("ab");
    await manager.consumers.add(name, { durable_name: "worker", ack_policy: AckPolicy.Explicit, deliver_subject: createInbox() });
    const consumer = await js.consumers.getPushConsumer(name, "worker");
    const source = await consumer.consume();
    await fill("c");
    const messages = await take(source, 3);
    equal(sequences(messages), [1, 2, 3]);

    for (const message of messages) ok(await message.ackAck());
    equal((await consumer.info()).num_ack_pending, 0);
  },

  async get() {
    await streamWith("aba");
    equal((await manager.streams.getMessage(name, { seq: 2 }))?.string(), "b");
    equal((await manager.streams.getMessage(name, { last_by_subj: `${name}.a` }))?.seq, 3);

    equal((await manager.direct.getMessage(name, { seq: 2 }))?.subject, `${name}.b`);
    equal((await manager.direct.getMessage(name, { last_by_subj: `${name}.a` }))?.seq, 3);
    equal((await manager.direct.getMessage(name, { seq: 2, next_by_subj: `${name}.a` }))?.seq, 3);
    equal(await manager.direct.getMessage(name, { seq: 4 }), null);
  },

  async delete() {
    await streamWith("abc");
    ok(await manager.streams.deleteMessage(name, 2, false));
    equal(await manager.streams.getMessage(name, { seq: 2 }), null);
  },

  async erase() {
    await streamWith("abc");
    ok(await manager.streams.deleteMessage(name, 2));
    equal(await manager.streams.getMessage(name, { seq: 2 }), null);
  },

  async key_value() {
    const store = await new Kvm(js).create(name, { history: 5, replicas });
    const watch = await store.watch();
    const history = async (key: string) => Array.fromAsync(await store.history({ key }), (it) => it.operation);

    equal(await store.put("mode", "slow"), 1);
    equal(await store.update("mode", "fast", 1), 2);
    await rejects(store.update("mode", "off", 1), WRONG_LAST_SEQUENCE);
    equal((await store.get("mode"))?.string(), "fast");

    equal(await store.create("color", "red"), 3);
    await rejects(store.create("color", "blue"), WRONG_LAST_SEQUENCE);

    await store.delete("mode");
    equal((await store.get("mode"))?.operation, "DEL");
    equal(await history("mode"), ["PUT", "PUT", "DEL"]);
    equal(await Array.fromAsync(await store.keys()), ["color"]);
    equal((await take(watch, 4)).map((it) => it.revision), [1, 2, 3, 4]);

    await store.purge("mode");
    equal(await history("mode"), ["PURGE"]);
    equal(await store.create("mode", "new"), 6);
    ok(await store.destroy());
  },

  async objects() {
    const store = await new Objm(js).create(name, { replicas });
    const names = async () => (await store.list()).map((it) => it.name);

    const large = randomBytes(5_000_000);
    equal((await store.putBlob({ name: "large" }, large)).size, large.length);
    await store.putBlob({ name: "note" }, Buffer.from("hello"));
    ok(large.equals((await store.getBlob("large")) ?? Buffer.of()), "the object has changed");
    equal(await names(), ["large", "note"]);

    ok((await store.delete("large")).success);
    equal(await names(), ["note"]);
    ok(await store.destroy());
  },
};

try {
  await scenarios[scenario]();
} catch (error) {
  console.error(error instanceof Error ? error.stack : error);
  process.exit(1);
}
process.exit(0);
