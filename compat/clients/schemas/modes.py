"""Settings of the whole registry, through the Python client. They would disturb the other scenarios."""

from confluent_kafka.schema_registry import Schema

from clients.schemas.scene import Scene, avro, refused, scenario
from harness.lab import expect


@scenario
def global_settings(scene: Scene) -> None:
    """The global level and mode hold for a subject that has none."""
    new, subject = scene.client, scene.subject
    expect("the subjects before the first write", new().get_subjects(), [])
    new().set_compatibility(level="NONE")
    for text in ('"int"', '"string"'):
        new().register_schema(subject, Schema(text, "AVRO"))
    new().delete_config()
    expect("the level", new().get_compatibility(), "BACKWARD")
    expect("the modes", [new().update_global_mode("READONLY"), new().get_global_mode()], ["READONLY"] * 2)
    with refused(42205):
        new().register_schema(subject, Schema('"bytes"', "AVRO"))
    expect("the modes of the subject", [new().update_mode(subject, "READWRITE"), new().get_mode(subject)], ["READWRITE"] * 2)
    new().register_schema(subject, Schema('"bytes"', "AVRO"))
    new().delete_mode(subject)
    with refused(42205):
        new().delete_subject(subject)
    new().update_global_mode("READWRITE")


@scenario
def imports(scene: Scene) -> None:
    """An import keeps its id and version. No other schema gets that id."""
    line = f"POST /subjects/{scene.subject}/versions"
    scene.client().update_mode(scene.subject, "IMPORT")
    expect("the id", scene.registry(line, {"schema": avro(), "id": 500, "version": 7})["id"], 500)
    expect("the status of another schema with that id", scene.registry.ask(line, {"schema": '"long"', "id": 500})[0], 422)
    expect("the versions", scene.client().get_versions(scene.subject), [7])
    expect("whether the next id is higher", scene.registry.register("imports-next", '"long"') > 500, True)
