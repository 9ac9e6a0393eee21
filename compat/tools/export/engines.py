"""DuckDB and Spark read every exported type, and every change of a type that the registry allows by default."""

import datetime
import json
import os
import subprocess
from decimal import Decimal
from pathlib import Path
from typing import Any

from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from harness import environments
from harness.lab import expect
from tools.export.lake import Lake, query
from tools.export.typed import registry

SPARK = environments.of("tools/export/spark", "spark")
NOON = datetime.datetime(2026, 1, 31, 12, tzinfo=datetime.UTC)
NOON_MS = int(NOON.timestamp()) * 1000
NOON_TEXT = "2026-01-31 12:00:00"


def logical(base: str, name: str, **more: int) -> dict[str, Any]:
    return {"type": base, "logicalType": name, **more}


def decimal(precision: int, scale: int) -> dict[str, Any]:
    return logical("bytes", "decimal", precision=precision, scale=scale)


MILLIS, MICROS = logical("long", "timestamp-millis"), logical("long", "timestamp-micros")
# A case has a type, a value and the expected text for each version of the schema.
Version = tuple[Any, Any, str]
AVRO: dict[str, list[Version]] = {
    "boolean": [("boolean", True, "true")],
    "int": [("int", -7, "-7")],
    "long": [("long", 1 << 62, str(1 << 62))],
    "float": [("float", 0.5, "0.5")],
    "double": [("double", 0.1, "0.1")],
    "string": [("string", "é", "é")],
    "bytes": [("bytes", b"ab", "ab")],
    "enum": [({"type": "enum", "name": "E", "symbols": ["A"]}, "A", "A")],
    "array": [({"type": "array", "items": "int"}, [1], "[1]")],
    "date": [(logical("int", "date"), NOON.date(), "2026-01-31")],
    "millis": [(MILLIS, NOON, NOON_TEXT)],
    "micros": [(MICROS, NOON, NOON_TEXT)],
    **{f"decimal{it}": [(decimal(it, 2), Decimal(text := f"-{'9' * (it - 2)}.99"), text)] for it in (3, 9, 10, 18, 19, 38)},
    "int-long": [("int", 9, "9"), ("long", 1 << 40, str(1 << 40))],
    "int-float": [("int", 9, "9.0"), ("float", 10.5, "10.5")],
    "long-double": [("long", 9, "9.0"), ("double", 10.5, "10.5")],
    "float-double": [("float", 9.5, "9.5"), ("double", 10.1, "10.1")],
    "string-bytes": [("string", "a", "a"), ("bytes", b"b", "b")],
    "optional": [("int", 9, "9"), (["null", "int"], 10, "10")],
    "digits": [(decimal(9, 2), Decimal("9.50"), "9.50"), (decimal(14, 2), Decimal("100.25"), "100.25"),
               (decimal(24, 2), Decimal("20.00"), "20.00")],
    "scale": [(decimal(10, 2), Decimal("9.50"), "9.5000"), (decimal(10, 4), Decimal("100.2525"), "100.2525")],
    "millis-micros": [(MILLIS, NOON, NOON_TEXT), (MICROS, NOON, NOON_TEXT)],
    "date-millis": [(logical("int", "date"), NOON.date(), "2026-01-31 00:00:00"), (MILLIS, NOON, NOON_TEXT)],
    "long-millis": [("long", 5, "5"), (MILLIS, NOON, str(NOON_MS))],
    "millis-long": [(MILLIS, NOON, NOON_TEXT), ("long", NOON_MS, NOON_TEXT)],
}
PROTOBUF: dict[str, list[Version]] = {
    "uint64": [("TYPE_UINT64", 2**64 - 1, str(2**64 - 1))],
    "signed-unsigned": [("TYPE_INT64", -9, "-9"), ("TYPE_UINT64", 2**64 - 1, str(2**64 - 1))],
}
JSON: dict[str, list[Version]] = {"integer-number": [("integer", 9, "9.0"), ("number", 10.5, "10.5")]}


def avro(lake: Lake, kind: Any, value: Any, context: Any) -> Any:
    schema = {"type": "record", "name": "R", "fields": [{"name": "x", "type": kind}]}
    return AvroSerializer(registry(lake), json.dumps(schema))({"x": value}, context)


def protobuf(lake: Lake, kind: Any, value: Any, context: Any) -> Any:
    file = descriptor_pb2.FileDescriptorProto(name="r.proto", syntax="proto3")
    file.message_type.add(name="R").field.add(name="x", number=1, type=kind, label="LABEL_OPTIONAL")
    pool: Any = descriptor_pool.DescriptorPool()
    pool.Add(file)
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName("R"))
    return ProtobufSerializer(message, registry(lake))(message(x=value), context)


def json_schema(lake: Lake, kind: Any, value: Any, context: Any) -> Any:
    schema = {"title": "R", "type": "object", "additionalProperties": False, "properties": {"x": {"type": kind}}}
    return JSONSerializer(json.dumps(schema), registry(lake))({"x": value}, context)


def export_all(lake: Lake) -> dict[str, list[str]]:
    """Exports each version in a run of its own. Returns the expected texts by topic."""
    producer = lake.producer()
    expected = {}
    for serialize, cases in ((avro, AVRO), (protobuf, PROTOBUF), (json_schema, JSON)):
        for topic, versions in cases.items():
            lake.create(topic, 1)
            for kind, value, _ in versions:
                producer.produce(topic, serialize(lake, kind, value, SerializationContext(topic, MessageField.VALUE)))
                expect("unsent records", producer.flush(60), 0)
                expect(f"undecoded records of {topic}", lake.export(topic, "parquet")["undecoded"], 0)
            expected[topic] = [text for _, _, text in versions]
    return expected


def duckdb(lake: Lake) -> None:
    """The guide's query returns each value."""
    for topic, texts in export_all(lake).items():
        rows = query(f"set timezone = 'UTC'; select x::varchar from {lake.source(topic, 'parquet')} order by record_offset")
        expect(f"the values of {topic}", [text.removesuffix("+00") for text, in rows], texts)


def spark(lake: Lake) -> None:
    """The guide's programs return each value."""
    expected = {str(lake.work / "parquet" / f"topic={topic}"): texts for topic, texts in export_all(lake).items()}
    python = SPARK.ready() / "bin" / "python"
    variables = os.environ | {"SPARK_LOCAL_IP": "127.0.0.1", "PYSPARK_PYTHON": str(python)}
    done = subprocess.run([python, Path(__file__).parent / "spark" / "query.py", *expected], cwd=lake.work, env=variables,
                          capture_output=True, text=True, check=False)
    expect("the error of Spark", done.returncode and done.stderr[-3000:], 0)
    for folder, texts in json.loads(done.stdout.splitlines()[-1]).items():
        expect(f"the values of {folder}", texts, expected[folder])
