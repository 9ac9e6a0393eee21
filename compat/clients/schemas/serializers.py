"""The serializers of confluent-kafka for Python. Each client goes to the next node, so readers ask another node than writers."""

import json
from typing import Any

from confluent_kafka.schema_registry import Schema, SchemaReference, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2

from clients.schemas.scene import Json, Scene, avro, refused, scenario
from harness.lab import expect

NOTE: Json = {"name": "note", "type": ["null", "string"], "default": None}
LATEST = {"auto.register.schemas": False, "use.latest.version": True}
IN_HEADER = {"schema.id.serializer": header_schema_id_serializer}
MONEY = """name: "shop/money.proto" package: "shop" syntax: "proto3"
    message_type { name: "Money" field { name: "cents" number: 1 label: LABEL_OPTIONAL type: TYPE_INT32 } }"""
# `Order` is the second message, so a record has to name it by its index.
ORDER = """name: "order.proto" package: "shop" syntax: "proto3"
    dependency: ["shop/money.proto", "google/protobuf/timestamp.proto"]
    message_type { name: "Other" }
    message_type { name: "Order"
        field { name: "a" number: 1 label: LABEL_OPTIONAL type: A_TYPE }
        field { name: "price" number: 2 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".shop.Money" }
        field { name: "at" number: 3 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
        MORE }"""


def order_class(a_type: str = "TYPE_INT32", more: str = "") -> Any:
    """The class that protoc would generate."""
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    for text in (MONEY, ORDER.replace("A_TYPE", a_type).replace("MORE", more)):
        pool.AddSerializedFile(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()).SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))


def closed(**properties: Json) -> str:
    """A JSON Schema of an object with the integer `a`, these properties, and no others."""
    return json.dumps({"title": "Order", "type": "object", "additionalProperties": False, "required": ["a"],
                       "properties": {"a": {"type": "integer"}} | properties})


def context(scene: Scene, headers: Any = None) -> Any:
    """What a serializer is told about a value."""
    return SerializationContext(scene.topic, MessageField.VALUE, headers)


def travel(scene: Scene, values: list[bytes], reader: Any) -> list[Any]:
    """Sends values through a new topic, and deserializes them."""
    scene.create()
    scene.produce(values)
    return [reader(it.value(), context(scene)) for it in scene.consume(len(values))]


@scenario
def avro_evolves(scene: Scene) -> None:
    """Two versions are read by their own schemas and by the newer one. A field without a default is refused."""
    here = context(scene)
    values = [AvroSerializer(scene.client(), avro())({"a": 1}, here),
              AvroSerializer(scene.client(), avro(NOTE))({"a": 2, "note": "zwölf"}, here)]
    with refused(40901):
        AvroSerializer(scene.client(), avro(NOTE, {"name": "b", "type": "int"}))({"a": 3, "b": 4}, here)
    expect("the values", travel(scene, values, AvroDeserializer(scene.client())), [{"a": 1}, {"a": 2, "note": "zwölf"}])
    expect("the old value for a new reader", AvroDeserializer(scene.client(), avro(NOTE))(values[0], here), {"a": 1, "note": None})
    expect("the bytes after a look-up",
           AvroSerializer(scene.client(), avro(), conf={"auto.register.schemas": False})({"a": 1}, here), values[0])
    expect("the bytes by the latest version",
           AvroSerializer(scene.client(), conf=LATEST)({"a": 2, "note": "zwölf"}, here), values[1])
    expect("the decoded values", [it["a"] for it in scene.decoded()], [1, 2])


@scenario
def avro_references(scene: Scene) -> None:
    """A record uses a type of another subject."""
    scene.client().register_schema("avro-part", Schema(avro(name="Part"), "AVRO"))
    schema = Schema(avro({"name": "part", "type": "Part"}), "AVRO", [SchemaReference("Part", "avro-part", 1)])
    order = {"a": 1, "part": {"a": 2}}
    value = AvroSerializer(scene.client(), schema)(order, context(scene))
    expect("the values", travel(scene, [value], AvroDeserializer(scene.client())), [order])
    expect("the decoded values", scene.decoded(), [order])


@scenario
def protobuf_evolves(scene: Scene) -> None:
    """The client registers compiled descriptors, and the import under its path. A field cannot change its kind."""
    here, old = context(scene), order_class()
    new = order_class(more='field { name: "note" number: 4 label: LABEL_OPTIONAL type: TYPE_STRING }')
    orders = [old(a=1, price={"cents": 250}, at={"seconds": 60}), new(a=2, note="zwölf")]
    values = [ProtobufSerializer(type(it), scene.client())(it, here) for it in orders]
    wrong = order_class("TYPE_STRING")
    with refused(40901):
        ProtobufSerializer(wrong, scene.client())(wrong(a="x"), here)
    found = travel(scene, values, ProtobufDeserializer(new, {}, scene.client()))
    expect("the values", [it.SerializeToString() for it in found], [it.SerializeToString() for it in orders])
    expect("the bytes after a look-up",
           ProtobufSerializer(old, scene.client(), {"auto.register.schemas": False})(orders[0], here), values[0])
    expect("the bytes by the latest version", ProtobufSerializer(new, scene.client(), LATEST)(orders[1], here), values[1])
    latest = scene.client().get_latest_version(scene.subject)
    expect("the version, and whether it is a text", [latest.version, "message Order" in latest.schema.schema_str], [2, True])
    expect("the version of that text", scene.client().lookup_schema(scene.subject, latest.schema).version, 2)
    expect("the versions of the import", scene.client().get_versions("shop/money.proto"), [1])
    first, second = scene.decoded()
    expect("the decoded values", [first["price"], first["at"], second["note"]], [{"cents": 250}, "1970-01-01T00:01:00Z", "zwölf"])


@scenario
def json_evolves(scene: Scene) -> None:
    """A closed object gets a property. A property cannot change its type."""
    here, orders = context(scene), [{"a": 1}, {"a": 2, "note": "zwölf"}]
    values = [JSONSerializer(schema, scene.client())(it, here)
              for schema, it in zip((closed(), closed(note={"type": "string"})), orders, strict=True)]
    with refused(40901):
        JSONSerializer(closed(note={"type": "integer"}), scene.client())({"a": 3}, here)
    expect("the values", travel(scene, values, JSONDeserializer(None, schema_registry_client=scene.client())), orders)
    expect("the bytes after a look-up",
           JSONSerializer(closed(), scene.client(), conf={"auto.register.schemas": False})(orders[0], here), values[0])
    expect("the decoded values", scene.decoded(), orders)


@scenario
def json_references(scene: Scene) -> None:
    """A `$ref` names another subject."""
    scene.client().register_schema("json-part", Schema(closed(), "JSON"))
    schema = Schema(closed(part={"$ref": "part.json"}), "JSON", [SchemaReference("part.json", "json-part", 1)])
    order = {"a": 1, "part": {"a": 2}}
    value = JSONSerializer(schema, scene.client())(order, context(scene))
    expect("the values", travel(scene, [value], JSONDeserializer(None, schema_registry_client=scene.client())), [order])
    expect("the decoded values", scene.decoded(), [order])


def through_header(scene: Scene, order: Any, writer: Any, reader: Any) -> None:
    """The GUID in a header passes validation, and the client and the API find its schema."""
    scene.create("confluent.value.schema.validation=true")
    here = context(scene, [])
    scene.produce([writer(order, here)], headers=here.headers)
    [message] = scene.consume(1)
    expect("the headers", [(name, value[0]) for name, value in message.headers()], [("__value_schema_id", 1)])
    expect("the value", reader(message.value(), context(scene, message.headers())), order)
    expect("the decoded values", [it["a"] for it in scene.decoded()], [5])


@scenario
def avro_header(scene: Scene) -> None:
    """Avro with the id in a header."""
    # The deserializer refuses a payload of less than 6 bytes, even if the id is in a header.
    writer = AvroSerializer(scene.client(), avro({"name": "b", "type": "string"}), conf=IN_HEADER)
    through_header(scene, {"a": 5, "b": "padding"}, writer, AvroDeserializer(scene.client()))


@scenario
def protobuf_header(scene: Scene) -> None:
    """Protobuf with the id in a header."""
    order = order_class()
    through_header(scene, order(a=5), ProtobufSerializer(order, scene.client(), IN_HEADER),
                   ProtobufDeserializer(order, {}, scene.client()))


@scenario
def json_header(scene: Scene) -> None:
    """JSON Schema with the id in a header."""
    through_header(scene, {"a": 5}, JSONSerializer(closed(), scene.client(), conf=IN_HEADER),
                   JSONDeserializer(None, schema_registry_client=scene.client()))
