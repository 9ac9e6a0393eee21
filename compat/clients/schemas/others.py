"""The clients of Node and Go. Their bytes travel through a topic that demands schemas.

A helper takes the client's name as its argument, and a job as JSON on its input. Bytes are in base64.
- With `values`, it deserializes them and prints `orders`.
- Otherwise it serializes `order`, by `schema` if the client takes a text. It then registers `incompatible`.
  It prints the `value`, and the error code as `refusal`. kafkajs tells only the status.
"""

import json
import os
import shutil
import subprocess
from base64 import b64decode, b64encode
from pathlib import Path

from clients.schemas.scene import Json, Scene, avro
from clients.schemas.serializers import closed
from harness import cache, install
from harness.lab import PATIENCE_SECONDS, expect

HERE = Path(__file__).resolve().parent
PROTO = 'syntax = "proto3"; package shop; message Order { int32 a = 1; string note = 2; }'
# A schema, and one that cannot follow it.
SCHEMAS = {"AVRO": (avro({"name": "note", "type": "string"}), avro({"name": "note", "type": "int"})),
           "PROTOBUF": (PROTO, PROTO.replace("string", "double")),
           "JSON": (closed(note={"type": "string"}), closed(note={"type": "integer"}))}
# The name of a reference, its schema, and a schema that uses it.
IMPORTS = {
    "AVRO": ("Part", avro(name="Part"), avro({"name": "note", "type": "string"}, {"name": "part", "type": "Part"})),
    "PROTOBUF": ("shop/part.proto", PROTO.replace("Order", "Part"),
                 PROTO.replace("message", 'import "shop/part.proto"; message').replace("}", "Part part = 3; }")),
    "JSON": ("urn:shop:part", json.dumps({"$id": "urn:shop:part", "type": "object"}),
             closed(note={"type": "string"}, part={"$ref": "urn:shop:part"})),
}


def install_node(directory: Path) -> None:
    """Installs what the lock file names."""
    install.need("npm", "npm")
    for name in ("package.json", "package-lock.json"):
        shutil.copy(HERE / "node" / name, directory)
    install.run("registry clients from npm", ["npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", "--loglevel=error"],
                cwd=directory)


def build_go(directory: Path) -> None:
    """Confluent's package asks librdkafka for its version, so it needs a C compiler."""
    install.need("gcc", "gcc", "libc6-dev")
    with cache.lock(cache.CACHE / "go-build.lock"):
        install.run("registry clients from the Go proxy",
                    [install.go(), "build", "-p", "2", "-buildvcs=false", "-o", str(directory / "helper"), "."],
                    cwd=HERE / "go", env=dict(os.environ, GOTOOLCHAIN="local", GOFLAGS="", CGO_ENABLED="1"))


NODE = cache.Tool("schemas-node", [HERE / "node" / "package-lock.json"], install_node)
GO = cache.Tool("schemas-go", sorted((HERE / "go").iterdir()), build_go)


def ask(client: str, scene: Scene, job: Json) -> Json:
    """Runs a job in a new process, with the registry of the next node."""
    if client.endswith("-go"):
        command, more = [GO.ready() / "helper"], {}
    else:
        command, more = ["node", HERE / "node" / "main.cjs"], {"NODE_PATH": str(NODE.ready() / "node_modules")}
    job = job | {"url": f"http://{scene.registry.address}/registry", "topic": scene.topic}
    done = subprocess.run([*command, client], input=json.dumps(job), capture_output=True, text=True, check=False,
                          env=os.environ | more, timeout=2 * PATIENCE_SECONDS)
    if done.returncode:
        raise RuntimeError(f"{client} has failed: {done.stderr[:1500]}")
    return dict(json.loads(done.stdout))


def exchange(client: str, schema_type: str, scene: Scene) -> None:
    """The client and Walser's API each write an order, and both read both. An incompatible schema is refused."""
    scene.create("confluent.value.schema.validation=true")
    (schema, incompatible), orders = SCHEMAS[schema_type], [{"a": 5, "note": "zwölf"}, {"a": -7, "note": "api"}]
    written = ask(client, scene, {"format": schema_type, "schema": schema, "incompatible": incompatible, "order": orders[0]})
    expect("the refusal", written["refusal"], 409 if client == "kafkajs" else 40901)
    scene.produce([b64decode(written["value"])])
    scene.api(f"POST /topics/{scene.topic}/records", {"records": [{"partition": 0, "value": orders[1]}], "value_schema": {}})
    values = [b64encode(it.value()).decode() for it in scene.consume(2)]
    expect("the orders", ask(client, scene, {"format": schema_type, "values": values})["orders"], orders)
    expect("the decoded values", scene.decoded(), orders)


def references(client: str, schema_type: str, scene: Scene) -> None:
    """The client reads a record whose schema needs another subject."""
    scene.create()
    (name, part, whole), order = IMPORTS[schema_type], {"a": 5, "note": "zwölf"}
    scene.registry.register(f"{scene.topic}-part", part, schema_type)
    reference = {"name": name, "subject": f"{scene.topic}-part", "version": 1}
    scene.registry(f"POST /subjects/{scene.subject}/versions",
                   {"schemaType": schema_type, "schema": whole, "references": [reference]})
    record = {"partition": 0, "value": order | {"part": {"a": 1}}}
    scene.api(f"POST /topics/{scene.topic}/records", {"records": [record], "value_schema": {}})
    [found] = ask(client, scene, {"format": schema_type, "values": [b64encode(scene.consume(1)[0].value()).decode()]})["orders"]
    expect("the order", {key: found[key] for key in order}, order)
