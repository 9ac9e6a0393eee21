"""Records in and out."""

import json
import random
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import islice
from typing import Any

import pytest

from clients.http_api.lab import PATIENCE, Api, ApiNode, Start, eventually, three
from harness import brokers

pytestmark = pytest.mark.ci

FORWARDS: dict[str, Any] = {"from": "start"}


def test_bytes_reach_kafka_clients_and_survive_a_resend(api: ApiNode) -> None:
    from confluent_kafka import Consumer, TopicPartition

    value = bytes(range(256))
    stored = api.send("POST topics/raw/record?key=k&header=a:1&header=a:2:3&timestamp=1700000000000", data=value).json()
    path = f"GET topics/raw/partitions/{stored['partition']}/records"
    assert api.send(f"{path}/0/value").content == value
    assert api.produce("raw", [api(f"{path}/0")]) == [{**stored, "offset": 1}]
    api(f"{path}/2", status=404)
    consumer = Consumer({"bootstrap.servers": api.bootstrap, "group.id": "raw", "enable.auto.commit": False})
    consumer.assign([TopicPartition("raw", stored["partition"], 0)])
    read = [(it.key(), it.value(), it.headers(), it.timestamp()[1]) for it in consumer.consume(2, PATIENCE)]
    consumer.close()
    assert read == [(b"k", value, [("a", b"1"), ("a", b"2:3")], 1700000000000)] * 2


def walser(api: ApiNode, line: str, text: str = "") -> str:
    """The output of a command."""
    return subprocess.check_output([brokers.Broker.binary, *line.split(), "-b", api.bootstrap], input=text, text=True)


def test_the_command_line_and_the_api_read_each_other(api: ApiNode) -> None:
    api.create("forms")
    headers = [{"name": "h", "value_base64": "gA=="}, {"name": "h"}]
    api.produce("forms", [{"key_hex": "ff", "value": "é", "headers": headers}, {"headers": {"a": "b"}}])
    read = api("GET topics/forms/records", **FORWARDS)["records"]
    api.produce("forms", [json.loads(it) for it in walser(api, "topic consume forms -o json").splitlines()])
    walser(api, "topic produce forms --json", "\n".join(map(json.dumps, read)))
    assert [it | {"offset": it["offset"] % 2} for it in api("GET topics/forms/records", **FORWARDS)["records"]] == read * 3


def test_the_command_line_can_leave_out_aborted_records(api: ApiNode, tmp_path: Any) -> None:
    from confluent_kafka import Producer

    api.create("aborts")
    producer = Producer({"bootstrap.servers": api.bootstrap, "transactional.id": "aborts"})
    producer.init_transactions(PATIENCE)
    for value, end in (("kept", producer.commit_transaction), ("undone", producer.abort_transaction)):
        producer.begin_transaction()
        producer.produce("aborts", value)
        producer.flush(PATIENCE)
        end(PATIENCE)
    (tmp_path / "c").write_text("isolation.level=read_committed")
    assert walser(api, "topic consume aborts") == "kept\nundone\n"
    level = "--isolation-level read_committed"
    for options in (level, f"{level} --last 1", f"{level} -g aborts", f"--command-config {tmp_path}/c"):
        assert walser(api, f"topic consume aborts {options}") == "kept\n"


def test_a_search_without_a_budget_looks_at_one_record(api: ApiNode) -> None:
    api.create("slow")
    api.produce("slow", [{"value": "a"}] * 20)
    for where in ("newest", "start", "2020-01-01"):
        page = api("GET topics/slow/records", contains="b", budget_ms=0, **{"from": where})
        assert (page["scanned"]["records"], page["stopped"]) == (1, "time")


def test_batches_are_split_and_failures_are_named(api: ApiNode) -> None:
    api.create("small", 1, {"max.message.bytes": "1000"})
    values = [{"id": 10**30}, None, "a" * 600, "b" * 600, "c" * 2000, "after"]
    receipts = api("POST topics/small/records", {"records": [{"value": it} for it in values]}, 207)["records"]
    assert [it.get("offset") for it in receipts] == [0, 1, 2, 3, None, None]
    for bad, status in [({"partition": 1}, 404), ({"value_base64": "?"}, 400), ({"vale": 1}, 400)]:
        api("POST topics/small/records", {"records": [{"value": "good"}, bad]}, status)
    api("POST topics/small/records", {"records": [{}] * 10_001}, 400)
    api("POST topics/small/records", {"records": [{"value": "c" * 2000}]}, 413)
    api("POST topics/__consumer_offsets/records", {"records": [{}]}, 400)
    assert api.search("small", **FORWARDS) == [json.dumps(values[0]), *values[1:4]]


def test_pages_have_each_match_once_whatever_the_budget(api: ApiNode) -> None:
    from confluent_kafka import Producer

    api.create("many", 5, {"retention.ms": "-1"})
    assert api.search("many") == []
    producer = Producer({"bootstrap.servers": api.bootstrap, "compression.type": "zstd", "batch.num.messages": 37,
                         "enable.idempotence": True})
    values, dice = [json.dumps({"n": n, "rest": n % 7}) for n in range(1000)], random.Random(1)
    for n, value in enumerate(values):
        producer.produce("many", value, f"k{n % 100}", partition=dice.choice([0, 0, 0, 1, 2, 3]), timestamp=1000 + n)
    assert producer.flush(PATIENCE) == 0
    assert api.search("many", limit=130, budget_ms=10_000) == values[::-1]
    assert api.search("many", limit=130, budget_ms=10_000, **FORWARDS) == values
    for direction in [{}, FORWARDS]:
        for budget in [{"budget_ms": 0}, {"budget_bytes": 2000}, {"limit": 7}]:
            assert sorted(api.search("many", filter="value.rest == 3", **direction, **budget)) == sorted(values[3::7])
    assert api.search("many", **FORWARDS | {"from": "@1700", "key": "k5", "budget_ms": 10_000}) == values[705::100]
    page = api("GET topics/many/records", contains="absent", budget_bytes=1000, budget_ms=10_000)
    assert (page["stopped"], page["scanned"]["records"] + page["remaining"]) == ("bytes", 1000)


def test_aborted_and_delayed_records_are_hidden(api: ApiNode) -> None:
    from confluent_kafka import Producer

    api.create("hidden")
    producer = Producer({"bootstrap.servers": api.bootstrap, "transactional.id": "t"})
    producer.init_transactions(PATIENCE)
    for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)]:
        producer.begin_transaction()
        producer.produce("hidden", value)
        producer.flush(PATIENCE)
        end(PATIENCE)
    assert next(api.follow("hidden/follow?from=start"))[2]["value"] == "committed"
    assert api.search("hidden") == ["committed"]
    assert api.search("hidden", uncommitted="true") == ["committed", "aborted"]
    api.create("later", 1, {"delivery.delay": "true"})
    delayed = [{"value": "later", "headers": [{"name": "walser-deliver-after", "value": "3600000"}]}] * 40
    for records in [delayed, [{"value": "now"}], delayed]:
        api.produce("later", records)
    assert api.search("later") == api.search("later", **FORWARDS) == ["now"]


def test_streams_resume_and_see_new_partitions(api: ApiNode) -> None:
    from websockets.sync.client import connect

    api.create("live", 3)
    api.produce("live", [{"value": "old"}])
    stream = api.follow("live/follow")
    api.produce("live", [{"value": n, "partition": n % 3} for n in range(9)])
    first = list(islice(stream, 4))
    rest = list(islice(api.follow("live/follow", first[-1][1]), 5))
    assert sorted(int(it[2]["value"]) for it in first + rest) == list(range(9))
    with connect(f"ws{api.url[4:]}api/v1/topics/live/follow?contains=NEW&cursor={rest[-1][1]}") as socket:
        messages = (it for it in map(json.loads, socket) if it["event"] != "idle")
        assert next(messages)["event"] == "ready"
        assert socket.ping().wait(PATIENCE)
        api("POST topics/live/partitions", {"total": 4})
        api.produce("live", [{"value": it, "partition": 3} for it in ["other", "new"]])
        assert next(messages)["data"]["value"] == "new"
        api("DELETE topics/live")
        assert [it["data"]["code"] for it in messages] == ["not_found"]


def test_a_rate_skips_and_counts(api: ApiNode) -> None:
    api.produce("fast", [{"value": n} for n in range(500)])
    stream = enumerate(api.follow("fast/follow?from=start&rate=5"))
    assert next(sent + data["records"] for sent, (name, _, data) in stream if name == "skipped") == 500


def test_a_slow_reader_is_cut_off(start: Start) -> None:
    import requests

    node = start("http.write.timeout.ms=1000")
    node.create("big")
    slow, other = node.follow("big/follow"), node.follow("big/follow?key=last")
    # JSON needs six bytes for each of these, which fills the buffers of the sockets.
    eventually(lambda: node.send("POST topics/big/record", data=bytes(200_000)).ok
               and "does not read" in node.log.read_text())
    node.produce("big", [{"key": "last"}])
    assert next(other)[2]["key"] == "last"
    with pytest.raises(requests.RequestException):
        list(slow)


def test_everything_goes_on_when_a_node_dies(start: Start) -> None:
    dead, writer, reader = three(start)
    reader.create("safe", 3)
    stream, dead_id = reader.follow("safe/follow"), dead("GET cluster")["node"]
    eventually(lambda: writer.send("GET topics/safe").ok)
    writer.produce("safe", [{"value": n, "partition": n} for n in range(3)])
    dead.kill()
    eventually(lambda: {"node_down", "under_replicated"} <= {it["id"] for it in writer("GET health")["findings"]})
    writer.produce("safe", [{"value": n + 3, "partition": n} for n in range(3)])
    assert sorted(int(it[2]["value"]) for it in islice(stream, 6)) == list(range(6))
    eventually(lambda: any(it["from"] == dead_id for it in reader("GET elections")["items"]))
    eventually(lambda: reader.send("GET /readyz").ok)
    writer.kill()
    eventually(lambda: reader.send("GET /readyz").status_code == 503)
    assert reader.send("GET /livez").ok
    assert reader("GET health")["status"] == "critical"


def test_a_request_with_an_idempotency_key_is_stored_once(start: Start) -> None:
    nodes = three(start)
    nodes[0].create("once", 3, {"max.message.bytes": "300"})
    # Each partition gets more batches than it remembers of one producer.
    body = {"records": [{"key": str(it) if it % 2 else None, "value": f"{it:0200}"} for it in range(40)]}

    def send(node: ApiNode, key: str, sent: Any = body) -> Any:
        return node.send("POST topics/once/records", json=sent, headers={"Idempotency-Key": key})

    eventually(lambda: all(node.send("GET topics/once").ok for node in nodes))
    first = send(nodes[0], "k").json()
    assert [send(node, '"k"').json() for node in nodes] == [first] * 3
    nodes[0].kill()
    eventually(lambda: send(nodes[1], "k").ok)
    assert send(nodes[1], "k").json() == first
    assert send(nodes[1], "k", {"records": [{"value": "other"}]}).status_code == 409
    swapped = [{"records": [{"value": "ab"[it], "partition": (it + turn) % 2} for it in (0, 1)]} for turn in (0, 1)]
    assert [send(nodes[1], "swap", it).status_code for it in swapped] == [200, 409]
    assert [send(nodes[1], key).status_code for key in ("", "x" * 256, "another")] == [400, 400, 200]
    assert len(nodes[2].search("once", **FORWARDS)) == 82


def test_a_retry_is_recognized_after_its_topic_has_changed(start: Start) -> None:
    node = three(start)[0]
    node.create("changed", 2, {"max.message.bytes": "1000"})
    body = {"records": [{"key": str(it) if it % 2 else None, "value": f"{it:0200}"} for it in range(40)]}

    def send(key: str) -> Any:
        return node.send("POST topics/changed/records", json=body, headers={"Idempotency-Key": key}).json()

    first = send("first")
    for limit in ("100000", "100", "600"):
        node("PATCH topics/changed/settings", {"changes": {"max.message.bytes": limit}})
        assert send("first") == first, limit
    node("POST topics/changed/partitions", {"total": 5})
    second = send("second")
    assert max(it["partition"] for it in second["records"]) >= 2
    node("POST topics/changed/partitions", {"total": 7})
    assert [send("first"), send("second")] == [first, second]
    assert len(node.search("changed", **FORWARDS)) == 80


def test_a_waiting_request_does_not_reach_a_later_topic_of_its_name(start: Start) -> None:
    nodes = three(start)
    nodes[0]("POST topics", {"name": "again", "partitions": 3, "replication_factor": 1})
    last = nodes[2]("GET cluster")["node"]
    lost = next(it["partition"] for it in nodes[0]("GET topics/again/partitions")["items"] if it["leader"] == last)
    nodes[2].kill()
    eventually(lambda: [it["alive"] for it in nodes[0]("GET nodes")["items"]].count(False) == 1)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(Api(nodes[0].url).send, f"POST topics/again/record?partition={lost}", data=b"old")
        assert not wait([waiting], 2).done
        nodes[0]("DELETE topics/again")
        nodes[0].create("again", 3)
    assert (waiting.result().ok, nodes[0].search("again", **FORWARDS)) == (False, [])


def test_first_writes_to_a_new_topic_can_come_together(api: ApiNode) -> None:
    def send(number: int) -> int:
        return Api(api.url).send(f"POST topics/fresh-{number // 12}/record", data=b"v").status_code

    with ThreadPoolExecutor(12) as pool:
        assert set(pool.map(send, range(120))) == {200}
