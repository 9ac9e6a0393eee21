// The registry clients of Node. others.py describes the arguments, the input and the output.
const { readFileSync } = require('node:fs')

async function kafkajs(job, values) {
  const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')
  const registry = new SchemaRegistry({ host: job.url })
  if (values) return { orders: await Promise.all(values.map(async (it) => ({ ...(await registry.decode(it)) }))) }
  const subject = `${job.topic}-value`
  const { id } = await registry.register({ type: job.format, schema: job.schema }, { subject })
  const found = [
    await registry.getLatestSchemaId(subject),
    await registry.getRegistryIdBySchema(subject, { type: job.format, schema: job.schema }),
  ]
  if (found.some((it) => it !== id)) throw new Error(`the ids ${found} are not ${id}`)
  const refusal = await registry
    .register({ type: job.format, schema: job.incompatible }, { subject })
    .then(() => 0, (error) => error.status)
  return { value: await registry.encode(id, job.order), refusal }
}

// What protoc would generate for an order.
function orderDescriptor() {
  const { create, createFileRegistry } = require('@bufbuild/protobuf')
  const { FileDescriptorProtoSchema, FieldDescriptorProto_Type: Type } = require('@bufbuild/protobuf/wkt')
  const field = [['a', Type.INT32], ['note', Type.STRING]]
    .map(([name, type], at) => ({ name, jsonName: name, number: at + 1, label: 1, type }))
  const file = create(FileDescriptorProtoSchema, {
    name: 'order.proto', package: 'shop', syntax: 'proto3', messageType: [{ name: 'Order', field }],
  })
  return createFileRegistry(file, () => undefined).getMessage('shop.Order')
}

async function confluent(job, values) {
  const library = require('@confluentinc/schemaregistry')
  const client = new library.SchemaRegistryClient({ baseURLs: [job.url] })
  const kind = { AVRO: 'Avro', PROTOBUF: 'Protobuf', JSON: 'Json' }[job.format]
  if (values) {
    const reader = new library[`${kind}Deserializer`](client, library.SerdeType.VALUE, {})
    const orders = await Promise.all(values.map((it) => reader.deserialize(job.topic, it)))
    return { orders: orders.map(({ a, note }) => ({ a, note })) }
  }
  const register = (schema) => client.register(`${job.topic}-value`, { schemaType: job.format, schema })
  const isProtobuf = job.format === 'PROTOBUF'
  const settings = isProtobuf ? { autoRegisterSchemas: true } : { useLatestVersion: true }
  const writer = new library[`${kind}Serializer`](client, library.SerdeType.VALUE, settings)
  let order = job.order
  if (isProtobuf) {
    const descriptor = orderDescriptor()
    writer.registry.add(descriptor)
    order = require('@bufbuild/protobuf').create(descriptor, order)
  } else {
    await register(job.schema)
  }
  const value = await writer.serialize(job.topic, order)
  return { value, refusal: await register(job.incompatible).then(() => 0, (error) => error.errorCode) }
}

async function main() {
  const job = JSON.parse(readFileSync(0, 'utf8'))
  const client = { kafkajs, 'confluent-node': confluent }[process.argv[2]]
  const answer = await client(job, job.values?.map((it) => Buffer.from(it, 'base64')))
  console.log(JSON.stringify({ ...answer, value: answer.value?.toString('base64') }))
}

main()
