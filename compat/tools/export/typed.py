"""Checks with schemas. Confluent's serializers write the records, and DuckDB reads the typed columns."""

import datetime
import decimal
import json
import shutil
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from harness import brokers
from harness.lab import expect, until
from tools.export.lake import FORMATS, Lake, query

COUNT = 200


def registry(lake: Lake) -> Any:
    """A client of the broker's registry."""
    return SchemaRegistryClient({"url": f"http://{lake.http[0]}/registry"})


def evolve(lake: Lake, topic: str, serializers: list[Any], values: list[list[Any]]) -> None:
    """Sends the first version alone, and then both in turn. That must give two files."""
    lake.create(topic, 1)
    producer, context = lake.producer(), SerializationContext(topic, MessageField.VALUE)
    for number in range(COUNT):
        producer.produce(topic, serializers[version_of(number)](values[version_of(number)][number], context))
    expect("unsent records", producer.flush(60), 0)
    for form in FORMATS:
        summary = lake.export(topic, form)
        expect(f"files and undecoded records in {form}", (summary["files"], summary["undecoded"]), (2, 0))


def version_of(number: int) -> int:
    """The version of the record with this offset."""
    return number % 2 if number >= COUNT // 2 else 0


def check(lake: Lake, topic: str, columns: str, wanted: list[tuple[Any, ...]]) -> None:
    """Compares some columns in both formats."""
    for form in FORMATS:
        found = query(f"select {columns} from {lake.source(topic, form)} order by record_offset")
        expect(f"the rows in {form}", len(found), len(wanted))
        for one, other in zip(found, wanted, strict=True):
            expect(f"a row of {topic} in {form}", one, other)


def avro(lake: Lake) -> None:
    """All types, names that collide, a type that widens, a typed key, and records that cannot be decoded."""
    common = {"ID": "string", "timestamp": "boolean", "partition": "float", "tags": {"type": "array", "items": "string"},
              "day": {"type": "int", "logicalType": "date"}, "moment": {"type": "long", "logicalType": "timestamp-micros"},
              "price": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}}
    fields: list[Any] = [{"name": name, "type": kind} for name, kind in common.items()]
    versions = [[{"name": "id", "type": "int"}, *fields],
                [{"name": "id", "type": "long"}, *fields, {"name": "note", "type": ["null", "string"], "default": None}]]
    client, moment = registry(lake), datetime.datetime(2026, 1, 31, 12, tzinfo=datetime.UTC)
    serializers = [AvroSerializer(client, json.dumps({"type": "record", "name": "Order", "fields": it})) for it in versions]
    rows = [{"id": it << 33 * version_of(it), "ID": f"é{it}", "timestamp": it % 3 == 0, "partition": it / 4,
             "tags": ["a", str(it)], "day": moment.date(), "moment": moment, "price": decimal.Decimal(it * 7 - 500).scaleb(-2)}
            for it in range(COUNT)]
    evolve(lake, "avro", serializers, [rows, [it | {"note": "new"} for it in rows]])
    check(lake, "avro", "id, ID_2, value_timestamp, value_partition, partition, tags::json ->> 1, day::date, "
          "epoch(moment::timestamptz), price::decimal(9, 2), note, value is null",
          [(it["id"], it["ID"], it["timestamp"], it["partition"], 0, str(number), moment.date(), moment.timestamp(), it["price"],
            "new" if version_of(number) else None, True) for number, it in enumerate(rows)])

    producer, whole = lake.producer(), serializers[0](rows[0], SerializationContext("avro", MessageField.VALUE))
    key = AvroSerializer(client, '"string"')("k", SerializationContext("avro", MessageField.KEY))
    odd = [whole[:7], b"\0\0\0\x77\x77unknown", b"plain", None]
    for value in odd:
        producer.produce("avro", value, key)
    producer.flush(60)
    before = lake.files("avro", "parquet")
    run = lake.spawn(*lake.arguments("avro", "parquet", f"--registry=http://127.0.0.1:{brokers.free_port()}"))
    until("a retry", lambda: run.poll() is not None or "cannot be looked up" in (lake.work / "commands.log").read_text())
    run.terminate()
    expect("the exit code and the files without the registry", (run.wait(30) != 0, lake.files("avro", "parquet")), (True, before))
    expect("undecoded records", lake.export("avro", "parquet")["undecoded"], 2)
    found = query(f"select value, decode_error is not null, key, key_json from {lake.source('avro', 'parquet')} "
                  f"where record_offset >= {COUNT} order by record_offset")
    expect("the odd records", found, [(value, number < 2, key, '"k"') for number, value in enumerate(odd)])


def kept_bytes(lake: Lake) -> None:
    """Only a schema of the topic replaces the bytes. In NDJSON, a string stays one after its field has been bytes."""
    lake.create("own", 1)
    lake.create("numbers", 1)
    client, producer, values = registry(lake), lake.producer(), []
    for kind, value in (("string", "abcd"), ("bytes", b"abcd"), ("string", "abcd")):
        schema = {"type": "record", "name": "R", "fields": [{"name": "x", "type": kind}]}
        values.append(AvroSerializer(client, json.dumps(schema))({"x": value}, SerializationContext("own", MessageField.VALUE)))
        for topic in ("own", "numbers"):
            producer.produce(topic, values[-1])
    expect("unsent records", producer.flush(60), 0)
    for topic, flags, wanted in (("own", [], [None] * 3), ("own", ["--keep-bytes"], values), ("own", ["--raw"], values),
                                 ("numbers", [], values)):
        shutil.rmtree(lake.work / "parquet", ignore_errors=True)
        lake.export(topic, "parquet", *flags)
        expect(f"the values of {topic} with {flags}", [it[4] for it in lake.exported(topic, "parquet")], wanted)
        columns = [it[0] for it in query(f"describe select * from {lake.source(topic, 'parquet')}")]
        expect(f"the typed column with {flags}", "x" in columns, flags != ["--raw"])
    lake.export("own", "ndjson")
    lines = [json.loads(line) for it in lake.files("own", "ndjson") for line in it.read_text().splitlines()]
    expect("the field in NDJSON", [it["x"] for it in lines], ["abcd", "YWJjZA==", "abcd"])


def protobuf(lake: Lake) -> None:
    """A message gets a field."""
    kinds: Any = descriptor_pb2.FieldDescriptorProto
    fields = [("id", kinds.TYPE_UINT64), ("key", kinds.TYPE_STRING), ("score", kinds.TYPE_DOUBLE)]
    classes = []
    for count in (2, 3):
        file = descriptor_pb2.FileDescriptorProto(name="visit.proto", package="shop", syntax="proto3")
        message = file.message_type.add(name="Visit")
        for number, (name, kind) in enumerate(fields[:count], 1):
            message.field.add(name=name, number=number, type=kind, label=kinds.LABEL_OPTIONAL)
        pool: Any = descriptor_pool.DescriptorPool()
        pool.Add(file)
        classes.append(message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Visit")))
    values = [[classes[0](id=2**64 - 1 - it, key=f"k{it}") for it in range(COUNT)],
              [classes[1](id=2**64 - 1 - it, key=f"k{it}", score=it / 2) for it in range(COUNT)]]
    evolve(lake, "proto", [ProtobufSerializer(it, registry(lake)) for it in classes], values)
    check(lake, "proto", "id, value_key, score",
          [(2**64 - 1 - it, f"k{it}", it / 2 if version_of(it) else None) for it in range(COUNT)])


def json_schema(lake: Lake) -> None:
    """A closed object gets a property."""
    first = {"id": {"type": "integer"}, "place": {"type": "object"}}
    schemas = [{"title": "Event", "type": "object", "additionalProperties": False, "properties": it}
               for it in (first, first | {"ok": {"type": "boolean"}})]
    rows = [{"id": it, "place": {"city": f"c{it}"}} for it in range(COUNT)]
    evolve(lake, "json", [JSONSerializer(json.dumps(it), registry(lake)) for it in schemas],
           [rows, [it | {"ok": True} for it in rows]])
    check(lake, "json", "id, place::json ->> 'city', ok", [(it, f"c{it}", True if version_of(it) else None) for it in range(COUNT)])
    for form in FORMATS:
        lake.compare("json", form)
