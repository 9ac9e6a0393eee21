"""Walser's API reads and writes records by their schemas. Confluent's deserializers judge what it writes."""

import json
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import quote

from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer

from clients.schemas.scene import Json, Scene, avro, framed, scenario
from clients.schemas.serializers import NOTE, closed, context, order_class
from harness.lab import PATIENCE_SECONDS, expect


def write(scene: Scene, value: Json, choice: Json) -> bytes:
    """Has the API encode a value, and returns its bytes. A batch with a misfit must be refused as a whole before."""
    scene.create()
    line, record = f"POST /topics/{scene.topic}/records", {"partition": 0, "value": value}
    status, answer = scene.api.ask(line, {"records": [record, {"value": {"a": "five"}}], "value_schema": choice})
    expect(f"the status of {answer}, and whether it names the record", [status, "record 2" in str(answer)], [400, True])
    scene.api(line, {"records": [record], "value_schema": choice})
    expect("the decoded values", scene.decoded(), [value])
    return bytes(scene.consume(1)[0].value())


@scenario
def encodes_avro(scene: Scene) -> None:
    """The default is the latest version of the topic's subject."""
    for text in (avro(), avro({"name": "b", "type": "string", "default": ""})):
        scene.registry.register(scene.subject, text)
    order = {"a": -5, "b": "zwölf"}
    expect("the value", AvroDeserializer(scene.client())(write(scene, order, {}), context(scene)), order)
    line, records = f"POST /topics/{scene.topic}/records", [{"partition": 0, "value": {"a": 1}}]
    scene.api(line, {"records": records, "value_schema": {"version": 1}})
    expect("the decoded values", scene.decoded(), [order, {"a": 1}])
    for choice in ({"version": 3}, {"subject": "nobody"}):
        expect(f"the status with {choice}", scene.api.ask(line, {"records": records, "value_schema": choice})[0], 404)


@scenario
def encodes_text(scene: Scene) -> None:
    """A string stays one, whatever it reads like. An old header with an id does not stay."""
    scene.create()
    scene.registry.register(scene.subject, '["null", "int", "string"]')
    values, old = ["7", 7, "null", '"q"'], {"__value_schema_id": "\0\0\0\x7f\x7f"}
    records = [{"partition": 0, "value": it, "headers": old} for it in values]
    scene.api(f"POST /topics/{scene.topic}/records", {"records": records, "value_schema": {}})
    expect("the decoded values", scene.decoded(), values)


@scenario
def encodes_protobuf(scene: Scene) -> None:
    """The bytes are those of the serializer."""
    order = order_class()
    wanted = ProtobufSerializer(order, scene.client())(order(a=5, price={"cents": 7}), context(scene))
    value = write(scene, {"a": 5, "price": {"cents": 7}}, {"message": "Order"})
    expect("the bytes", value, wanted)
    expect("the cents", ProtobufDeserializer(order, {}, scene.client())(value, context(scene)).price.cents, 7)


@scenario
def encodes_json(scene: Scene) -> None:
    """The payload is the JSON behind an id."""
    scene.registry.register(scene.subject, closed(), "JSON")
    scene.create()
    scene.api(f"POST /topics/{scene.topic}/records", {"records": [{"partition": 0, "value": {"a": 5}}], "value_schema": {}})
    reader = JSONDeserializer(None, schema_registry_client=scene.client())
    expect("the value", reader(scene.consume(1)[0].value(), context(scene)), {"a": 5})


@scenario
def searches(scene: Scene) -> None:
    """Filters see decoded values. Records without a schema, with an unknown id or with a cut payload still come."""
    scene.create()
    schema_id = scene.registry.register(scene.subject, avro(NOTE))
    scene.produce([framed(schema_id, b"\x0a\0"), framed(schema_id, b"\x0c\x02\x06abc"), framed(schema_id, b"\x0a\x02\x7e"),
                   framed(2**30), b'{"a": 5}', None])
    for _ in scene.registries:
        found = [(it.get("value_schema_id"), "value_decoded" in it, "value_schema_error" in it) for it in scene.records()]
        expect("the ids, values and errors", found,
               [(schema_id, True, False)] * 2 + [(schema_id, False, True)] + [(None, False, False)] * 3)
    for test, offsets in (("value.a == 5", [0, 4]), ('value.note == "abc"', [1]), ("value.a > 6", [])):
        expect(f"the offsets with {test}", [it["offset"] for it in scene.records(f"&filter={quote(test)}")], offsets)


@scenario
def follows(scene: Scene) -> None:
    """An open stream decodes and filters by schemas that are registered later."""
    scene.create()
    with closing(HTTPConnection(scene.api.address, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("GET", f"/api/v1/topics/{scene.topic}/follow?filter={quote('value.a == 5')}")
        events = (json.loads(it[5:]) for it in connection.getresponse() if it.startswith(b"data:"))
        next(events)
        for number in range(2):
            schema_id = scene.registry.register(scene.subject, avro({"name": "b", "type": "int", "default": number}, name="Late"))
            scene.produce([framed(schema_id, b"\x0c\x02"), framed(schema_id, b"\x0a\x04")])
            record = next(it for it in events if "offset" in it)
            expect("the event", [record.get("value_schema_id"), record.get("value_decoded")], [schema_id, {"a": 5, "b": 2}])
