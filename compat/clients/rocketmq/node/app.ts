// The application for the Node client; apps.py describes it.

import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  ConsumeResult, LitePushConsumerBuilder, MessageOptions, MessageView, Producer, PushConsumer, SimpleConsumer,
} from 'rocketmq-client-nodejs';

const [endpoints, topic, accessKey, accessSecret] = process.argv.slice(2);
const config = { endpoints, namespace: '', requestTimeout: 10_000, sessionCredentials: { accessKey, accessSecret } };
const [COMMIT, ROLLBACK] = [1, 2];
const failedOnce = new Set<string>();

function handle(group: string, message: MessageView): boolean {
  const body = message.body.toString();
  const details = `${message.tag}/${message.keys.join('')}/${message.properties.get('p')}`;
  console.log(`got ${group} ${body} ${message.deliveryAttempt} ${Date.now()} ${details}`);
  if (body === 'flaky' && !failedOnce.has(group)) {
    failedOnce.add(group);
    return false;
  }
  return body !== 'poison';
}

async function receive(group: string, consumer: SimpleConsumer): Promise<never> {
  for (;;) {
    try {
      for (const message of await consumer.receive(16, 15_000)) {
        await (handle(group, message) ? consumer.ack(message) : consumer.changeInvisibleDuration(message, 1000));
      }
    } catch (error) {
      console.error(error);
      await sleep(200);
    }
  }
}

async function send(producer: Producer, verb: string, body: string, argument: string): Promise<void> {
  const message: MessageOptions = { topic, body: Buffer.from(body), tag: 't', keys: ['k'], properties: new Map([['p', 'v']]) };
  if (verb === 'fifo') message.messageGroup = argument;
  if (verb === 'lite') message.liteTopic = argument;
  if (verb === 'priority') message.priority = Number(argument);
  if (verb === 'delay' || verb === 'recall') message.deliveryTimestamp = new Date(Number(argument));
  const transaction = ['commit', 'rollback', 'orphan'].includes(verb) ? producer.beginTransaction() : undefined;
  const receipt = await producer.send(message, transaction);
  if (verb === 'recall') await producer.recallMessage(topic, receipt.recallHandle);
  if (verb === 'commit' || verb === 'rollback') await transaction?.[verb]();
}

async function run(producer: Producer, [verb, name, argument]: string[]): Promise<void> {
  const options = { ...config, consumerGroup: name, subscriptions: new Map([[argument, '*']]) };
  const consume = async (it: MessageView) => (handle(name, it) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE);
  if (verb === 'push') {
    await new PushConsumer({ ...options, messageListener: { consume } }).startup();
  } else if (verb === 'follow') {
    const builder = new LitePushConsumerBuilder().setClientConfiguration(config).setConsumerGroup(name).bindTopic(topic);
    await (await builder.setMessageListener({ consume }).build()).subscribeLite(argument);
  } else if (verb === 'simple') {
    const consumer = new SimpleConsumer({ ...options, awaitDuration: 5000 });
    await consumer.startup();
    void receive(name, consumer);
  } else {
    await send(producer, verb, name, argument);
  }
}

async function main(): Promise<void> {
  const check = async (it: MessageView) => (it.body.toString().startsWith('undone') ? ROLLBACK : COMMIT);
  const producer = new Producer({ ...config, topic, checker: { check } });
  await producer.startup();
  for await (const line of createInterface({ input: process.stdin })) {
    console.log(await run(producer, line.split(' ')).then(() => 'done', (error) => `failed ${error}`));
  }
  process.exit(0);
}

void main();
