"""The calls of the Python client beside its serializers. Each call has a new client, so no cache answers."""

import json

from confluent_kafka.schema_registry import Metadata, MetadataProperties, Schema, SchemaReference, ServerConfig
from confluent_kafka.schema_registry.schema_registry_client import ConfigCompatibilityLevel

from clients.schemas.scene import Scene, avro, refused, scenario
from harness.lab import expect

OPTIONAL = {"name": "b", "type": "int", "default": 0}
REQUIRED = {"name": "c", "type": "int"}


@scenario
def reads(scene: Scene) -> None:
    """Every way to a registered schema."""
    new, subject, schema = scene.client, scene.subject, Schema(avro(name="Reads"), "AVRO")
    made = new().register_schema_full_response(subject, schema)
    expect("the id in another subject", new().register_schema("reads/ü %", schema), made.schema_id)
    for found in (new().lookup_schema(subject, schema), new().get_latest_version(subject), new().get_version(subject, 1)):
        expect("the version", [found.subject, found.version, found.schema_id, found.guid], [subject, 1, made.schema_id, made.guid])
    expect("the schema by GUID", new().get_schema_by_guid(made.guid).schema_str, new().get_schema(made.schema_id).schema_str)
    expect("the subjects of the id", sorted(new().get_subjects_by_schema_id(made.schema_id)), [subject, "reads/ü %"])
    expect("the versions of the id", [it.version for it in new().get_schema_versions(made.schema_id)], [1, 1])
    expect("the subjects", new().get_subjects(subject_prefix="reads"), [subject, "reads/ü %"])
    expect("a page", new().get_subjects(subject_prefix="reads", offset=1, limit=1), ["reads/ü %"])
    expect("the types", sorted(new().get_schema_types()), ["AVRO", "JSON", "PROTOBUF"])
    expect("the contexts", new().get_contexts(), ["."])


@scenario
def errors(scene: Scene) -> None:
    """Tools branch on these codes."""
    new, subject = scene.client, scene.subject
    new().register_schema(subject, Schema(avro(), "AVRO"))
    with refused(40401):
        new().get_latest_version("nobody")
    with refused(40402):
        new().get_version(subject, 2)
    with refused(40403):
        new().get_schema(2**30)
    with refused(40403):
        new().lookup_schema(subject, Schema(avro(OPTIONAL), "AVRO"))
    for schema_type in ("AVRO", "PROTOBUF", "JSON"):
        with refused(42201):
            new().register_schema(subject, Schema("{", schema_type))
    with refused(42202):
        new().get_version(subject, 0)
    with refused(42203):
        new().set_compatibility(subject, "SIDEWAYS")


@scenario
def levels(scene: Scene) -> None:
    """A subject's level decides, until it is deleted."""
    new, subject, breaking = scene.client, scene.subject, Schema(avro(REQUIRED), "AVRO")
    new().register_schema(subject, Schema(avro(), "AVRO"))
    expect("the verdicts", [new().test_compatibility(subject, Schema(avro(OPTIONAL), "AVRO")),
                            new().test_compatibility(subject, breaking, 1, verbose=True),
                            new().test_compatibility_all_versions(subject, breaking)], [True, False, False])
    new().set_compatibility(subject, "FORWARD")
    expect("the levels", [new().get_compatibility(subject), new().get_compatibility()], ["FORWARD", "BACKWARD"])
    new().register_schema(subject, breaking)
    new().set_config(subject, ServerConfig(compatibility=ConfigCompatibilityLevel.FULL_TRANSITIVE))
    expect("the level", new().get_config(subject).compatibility_level, ConfigCompatibilityLevel.FULL_TRANSITIVE)
    expect("the verdict on the first version",
           new().test_compatibility_all_versions(subject, Schema(avro(REQUIRED, OPTIONAL), "AVRO")), False)
    new().delete_config(subject)
    with refused(40408):
        new().get_compatibility(subject)


@scenario
def deletes(scene: Scene) -> None:
    """A soft delete keeps the id readable. After a permanent one, the id is gone and does not return."""
    new, subject = scene.client, scene.subject
    schemas = [Schema(avro(name="Gone"), "AVRO"), Schema(avro(OPTIONAL, name="Gone"), "AVRO")]
    ids = [new().register_schema(subject, it) for it in schemas]
    expect("the deleted version", new().delete_version(subject, 2), 2)
    expect("the versions", [new().get_versions(subject), new().get_versions(subject, deleted=True),
                            new().get_versions(subject, deleted_only=True)], [[1], [1, 2], [2]])
    expect("the type of the deleted schema", new().get_schema(ids[1]).schema_type, "AVRO")
    new().delete_version(subject, 2, permanent=True)
    expect("the deleted versions", new().delete_subject(subject), [1])
    expect("the subjects", [new().get_subjects(subject_prefix=subject, deleted=it) for it in (False, True)], [[], [subject]])
    new().delete_subject(subject, permanent=True)
    with refused(40403):
        new().get_schema(ids[0])
    expect("whether the next id is new", new().register_schema(subject, Schema(avro(name="Next"), "AVRO")) > max(ids), True)


@scenario
def referenced(scene: Scene) -> None:
    """A version stays while another refers to it."""
    new = scene.client
    new().register_schema("referenced-part", Schema(avro(name="Piece"), "AVRO"))
    whole = Schema(avro({"name": "piece", "type": "Piece"}), "AVRO", [SchemaReference("Piece", "referenced-part", 1)])
    schema_id = new().register_schema(scene.subject, whole)
    expect("the referrers", new().get_referenced_by("referenced-part", 1), [schema_id])
    with refused(42206):
        new().delete_subject("referenced-part")
    new().delete_subject(scene.subject)
    expect("the deleted versions", new().delete_subject("referenced-part"), [1])


@scenario
def metadata(scene: Scene) -> None:
    """Metadata comes back, and finds its version."""
    owner = Metadata(tags=None, properties=MetadataProperties({"owner": "shop"}), sensitive=None)
    schema_id = scene.client().register_schema(scene.subject, Schema(avro(), "AVRO", metadata=owner))
    expect("the properties", scene.client().get_schema(schema_id).metadata.properties.properties, {"owner": "shop"})
    scene.client().register_schema(scene.subject, Schema(avro(OPTIONAL), "AVRO"))
    expect("the id by metadata", scene.client().get_latest_with_metadata(scene.subject, {"owner": "shop"}).schema_id, schema_id)
    with refused(40403):
        scene.client().get_latest_with_metadata(scene.subject, {"owner": "shop", "team": "a"})


@scenario
def written_out(scene: Scene) -> None:
    """A generated class has the schemas of its references inside. It finds the version that refers to them."""
    new, part = scene.client, avro(name="shop.Inner")
    new().register_schema("written-out-part", Schema(part, "AVRO"))
    fields = [{"name": name, "type": "shop.Inner"} for name in ("one", "two")]
    schema_id = new().register_schema(scene.subject, Schema(avro(*fields), "AVRO", [SchemaReference("In", "written-out-part", 1)]))
    flat = Schema(avro(fields[0] | {"type": json.loads(part)}, fields[1]), "AVRO")
    expect("the ids", [new().lookup_schema(scene.subject, flat).schema_id, new().register_schema(scene.subject, flat)],
           [schema_id] * 2)
    expect("the versions", new().get_versions(scene.subject), [1])


@scenario
def order_of_references(scene: Scene) -> None:
    """Two references bring different versions of one name. The first wins, so each order is another schema."""
    new, uses = scene.client, []
    for version, (name, fields) in enumerate((("Left", []), ("Right", [OPTIONAL])), 1):
        new().register_schema("order-common", Schema(avro(*fields, name="Common"), "AVRO"))
        common = SchemaReference("Common", "order-common", version)
        new().register_schema(f"order-{name}", Schema(avro({"name": "c", "type": "Common"}, name=name), "AVRO", [common]))
        uses.append(SchemaReference(name, f"order-{name}", 1))
    top = avro({"name": "l", "type": "Left"}, {"name": "r", "type": "Right"})
    ids = {new().register_schema(f"order-top-{step}", Schema(top, "AVRO", uses[::step])) for step in (1, -1)}
    expect("the count of ids", len(ids), 2)


@scenario
def read_at_once(scene: Scene) -> None:
    """Every node knows a version as soon as one node has acknowledged it."""
    for number in range(1, 31):
        writer = scene.registry
        schema_id = writer.register(scene.subject, avro(OPTIONAL | {"default": number}, name="AtOnce"))
        for reader in sorted(scene.registries, key=writer.__eq__):
            expect("the uses", reader(f"GET /schemas/ids/{schema_id}/versions"), [{"subject": scene.subject, "version": number}])
            expect("the latest id", reader(f"GET /subjects/{scene.subject}/versions/latest")["id"], schema_id)
