"""Logins and ACLs on nodes that are secured. The scene's own clients are the super user."""

from base64 import b64encode
from dataclasses import replace
from urllib.parse import quote

from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer

from clients.schemas.scene import Http, Json, Scene, avro, framed, refused, scenario
from clients.schemas.serializers import context
from harness.lab import PASSWORD, expect, until

# The right that a route needs, the request, and its body.
Route = tuple[str, str, Json | None]
OPEN = ("GET ", "GET /contexts", "GET /schemas/types", "GET /config", "GET /mode")
LISTS = ("GET /subjects", "GET /subjects?deleted=true", "GET /schemas", "GET /schemas?deleted=true&latestOnly=true")
GLOBAL: list[Route] = [("cluster", "PUT /config", {"compatibility": "BACKWARD"}), ("cluster", "DELETE /config", None),
                       ("cluster", "PUT /mode", {"mode": "READWRITE"}), ("cluster", "DELETE /mode", None),
                       ("cluster", "PUT /config/:.:", {"compatibility": "BACKWARD"})]
# As in Kafka, some actions imply others.
IMPLIED = {"read": {"describe"}, "write": {"describe"}, "delete": {"describe"}, "alter-configs": {"describe-configs"}}


def user(scene: Scene, name: str, *rules: str) -> Http:
    """Creates a login with rules such as `allow --read --topic=t`, and waits until all nodes know them."""
    name = f"{scene.topic}-{name}"
    for rule in rules:
        scene.lab.walser("acl", rule.split()[0], name, *rule.split()[1:])
    # Nodes learn changes in order, so a node that knows the login knows the rules.
    scene.lab.walser("user", "create", name, "--password-stdin", stdin=PASSWORD)
    until(f"the login {name}", lambda: all(it.of(name).ask("GET /subjects")[0] != 401 for it in scene.registries))
    return scene.registry.of(name)


def routes(scene: Scene, subject: str) -> list[Route]:
    """Registers a schema that no other subject has, and returns each route about it. Those that delete come last."""
    body = {"schema": avro(name="S" + subject.encode().hex()), "metadata": {"properties": {"k": "v"}}}
    here = f"/subjects/{subject}/versions"
    made = scene.registry(f"POST {here}", body)
    by_id = f"GET /schemas/ids/{made['id']}"
    return [
        ("describe", f"GET {here}", None), ("describe", f"GET {here}/1/referencedby", None),
        ("read", f"GET {here}/latest", None), ("read", f"GET {here}/1/schema", None), ("read", f"POST /subjects/{subject}", body),
        ("read", f"GET /subjects/{subject}/metadata?key=k&value=v", None),
        ("read", f"POST /compatibility{here}", body), ("read", f"POST /compatibility{here}/1", body),
        *(("read", by_id + it, None) for it in ("", "/schema", "/versions", "/subjects")),
        ("read", f"GET /schemas/guids/{made['guid']}", None), ("write", f"POST {here}", body),
        *(("describe-configs", f"GET /{it}/{subject}?defaultToGlobal=true", None) for it in ("config", "mode")),
        ("alter-configs", f"PUT /config/{subject}", {"compatibility": "FULL"}),
        ("alter-configs", f"DELETE /config/{subject}", None),
        ("alter-configs", f"PUT /mode/{subject}", {"mode": "READWRITE"}), ("alter-configs", f"DELETE /mode/{subject}", None),
        *GLOBAL, ("delete", f"DELETE {here}/1", None), ("delete", f"DELETE /subjects/{subject}?permanent=true", None),
    ]


def has_rights(scene: Scene, client: Http, subject: str, rights: set[str]) -> None:
    """These rights open their routes, and all others are refused in Confluent's form."""
    planned = routes(scene, subject)
    listed = [subject in client("GET /subjects"), subject in [it["subject"] for it in client("GET /schemas")]]
    expect(f"whether {client.user} sees {subject} and its schema in the lists", listed, ["describe" in rights, "read" in rights])
    for needed, line, body in planned:
        status, answer = client.ask(line, body)
        expect(f"the status of {line} for {client.user} ({answer})", status, 200 if needed in rights else 403)
        if status == 403:
            expect("the fields and the code", [sorted(answer), str(answer["error_code"])[:3]], [["error_code", "message"], "403"])


@scenario
def no_login(scene: Scene) -> None:
    """Without a login, or with a wrong password, every route answers 401 in Confluent's form."""
    planned = [*routes(scene, scene.subject), *(("", it, None) for it in OPEN + LISTS)]
    for client in (scene.registry.of(""), scene.registry.of("admin", "wrong")):
        for _, line, body in planned:
            status, answer = client.ask(line, body)
            expect(f"the answer to {line}",
                   [status, sorted(answer), answer.get("error_code")], [401, ["error_code", "message"], 401])
    with refused(401):
        scene.client().get_subjects()
    expect("the versions", scene.registry(f"GET /subjects/{scene.subject}/versions"), [1])


@scenario
def no_rights(scene: Scene) -> None:
    """A login alone shows the global settings and empty lists. A refusal does not say whether a subject exists."""
    nobody = user(scene, "nobody")
    has_rights(scene, nobody, scene.subject, set())
    for line in OPEN:
        nobody(line)
    expect("the lists", [nobody(it) for it in LISTS], [[]] * len(LISTS))
    expect("the status for a missing subject", nobody.ask("GET /subjects/missing/versions")[0], 403)


@scenario
def subject_rules(scene: Scene) -> None:
    """Each action opens its routes and no others, and only for its subject."""
    for action in ("describe", "read", "write", "describe-configs", "alter-configs", "delete"):
        subject = f"{scene.topic}.{action}"
        client = user(scene, action, f"allow --action={action} --schema={subject}")
        has_rights(scene, client, subject, {action, *IMPLIED.get(action, ())})
    has_rights(scene, client, f"{subject}2", set())
    has_rights(scene, user(scene, "prefix", "allow --read --schema=shop.*"), "shop.orders", {"read", "describe"})


@scenario
def topic_rules(scene: Scene) -> None:
    """The rights on a topic count for its two subjects, unless a rule denies them."""
    topic, reading = scene.topic, {"read", "describe", "describe-configs"}
    for name, rights in (("read", reading), ("write", reading | {"write"})):
        client = user(scene, name, f"allow --{name} --topic={topic}")
        for subject in (f"{topic}-key", scene.subject):
            has_rights(scene, client, subject, rights)
    for subject in (topic, f"{topic}-other", f"{topic}2-value"):
        has_rights(scene, client, subject, set())
    denied = user(scene, "denied", f"allow --read --write --topic={topic}", f"deny --all --schema={scene.subject}")
    has_rights(scene, denied, scene.subject, set())


@scenario
def all_topics(scene: Scene) -> None:
    """A rule about all topics covers all subjects."""
    has_rights(scene, user(scene, "mirror", "allow --read --topic=*"), "of-no-topic", {"read", "describe"})


@scenario
def denied_topic(scene: Scene) -> None:
    """A rule about all topics does not open the subjects of a topic that is denied."""
    has_rights(scene, user(scene, "most", "allow --all --topic=*", f"deny --all --topic={scene.topic}"), scene.subject, set())


@scenario
def serializers_with_login(scene: Scene) -> None:
    """A producer and a consumer need only their rights on the topic."""
    writer, reader = ({"basic.auth.user.info": f"{user(scene, it, f'allow --{it} --topic={scene.topic}').user}:{PASSWORD}"}
                      for it in ("write", "read"))
    value = AvroSerializer(scene.client(writer), avro())({"a": 5}, context(scene))
    expect("the value", AvroDeserializer(scene.client(reader))(value, context(scene)), {"a": 5})
    with refused(40301):
        AvroSerializer(scene.client(reader), '"int"')(5, context(scene))


@scenario
def shared_ids(scene: Scene) -> None:
    """One readable subject opens an id, and the others stay hidden. A reference needs the right to read its subject."""
    client, text = user(scene, "one", f"allow --read --write --schema={scene.subject}"), avro(name="Shared")
    schema_id = scene.registry.register("hidden", text)
    expect("the status before", client.ask(f"GET /schemas/ids/{schema_id}")[0], 403)
    body = {"schema": avro({"name": "b", "type": "Shared"}), "references": [{"name": "Shared", "subject": "hidden", "version": 1}]}
    for line in (f"POST /subjects/{scene.subject}/versions", f"POST /compatibility/subjects/{scene.subject}/versions"):
        expect(f"the status of {line} with a hidden reference", client.ask(line, body)[0], 403)
    scene.registry.register(scene.subject, text)
    expect("the subjects", client(f"GET /schemas/ids/{schema_id}/subjects"), [scene.subject])
    expect("the versions", client(f"GET /schemas/ids/{schema_id}/versions"), [{"subject": scene.subject, "version": 1}])


@scenario
def cluster_rules(scene: Scene) -> None:
    """Global settings and imports need alter-configs on the cluster. That right opens no subject."""
    own, cluster = f"allow --all --schema={scene.subject}", "allow --action=alter-configs --cluster"
    has_rights(scene, user(scene, "cluster", cluster), f"{scene.topic}-other", {"cluster"})
    owner, importer = user(scene, "owner", own), user(scene, "importer", own, cluster)
    for line, body in ((f"PUT /mode/{scene.subject}", {"mode": "IMPORT"}),
                       (f"POST /subjects/{scene.subject}/versions", {"schema": '"double"', "id": 9000, "version": 1})):
        expect(f"the statuses of {line}", [it.ask(line, dict(body))[0] for it in (owner, importer)], [403, 200])


@scenario
def undecoded(scene: Scene) -> None:
    """A reader who may not read the schema gets the bytes, also after others have decoded them. Filters see no more."""
    scene.create()
    value = b64encode(framed(scene.registry.register("secret", avro(name="Secret")), b"\x80\x01")).decode()
    line = f"POST /topics/{scene.topic}/records"
    scene.api(line, {"records": [{"value_base64": value}]})
    on_topic, test = f"allow --read --write --topic={scene.topic}", f"&filter={quote('value.a == 64')}"
    insider, outsider = user(scene, "insider", on_topic, "allow --read --schema=secret"), user(scene, "outsider", on_topic)
    for api in [scene.api for _ in scene.registries]:
        expect("the insider's values", [it["value_decoded"] for it in scene.records(test, api.of(insider.user))], [{"a": 64}])
        [record] = scene.records("", api.of(outsider.user))
        expect("the outsider's value", {key: it for key, it in record.items() if key.startswith("value")},
               {"value": None, "value_base64": value})
        expect("the outsider's matches", scene.records(test, api.of(outsider.user)), [])
    body = {"records": [{"value": {"a": 1}}], "value_schema": {"subject": "secret"}}
    expect("the statuses of encoding", [replace(it, base="/api/v1").ask(line, body)[0] for it in (outsider, insider)], [403, 200])


@scenario
def internal_topic(scene: Scene) -> None:
    """All rights on all topics do not open the registry's own topic."""
    scene.registry.register(scene.subject, avro())
    api = scene.api.of(user(scene, "mirror", "allow --all --topic=*").user)
    for line, body in (("GET /topics/__schemas/records", None), ("POST /topics/__schemas/records", {"records": [{"value": "x"}]}),
                       ("DELETE /topics/__schemas", None)):
        status, answer = api.ask(line, dict(body) if body else None)
        expect(f"whether {line} is refused ({status} {answer!s:.200})", 400 <= status < 500, True)
