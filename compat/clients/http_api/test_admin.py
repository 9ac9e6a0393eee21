"""Topics, settings, groups, dead letters and metrics."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from clients.http_api.lab import PATIENCE, ApiNode, Start, eventually, three
from harness import brokers

pytestmark = pytest.mark.ci


def letter(source: str, offset: int, reason: str) -> dict[str, Any]:
    """A dead letter without a copy of its record."""
    headers = {"topic": source, "partition": "0", "offset": str(offset), "group": "workers", "message": reason}
    return {"headers": [{"name": f"__dlq.errors.{name}", "value": value} for name, value in headers.items()]}


def samples(node: ApiNode, view: str) -> list[Any]:
    """The samples of a scrape, as the strict parser of Prometheus reads them."""
    from prometheus_client.openmetrics.parser import text_string_to_metric_families

    families = text_string_to_metric_families(node.send(f"GET /metrics?view={view}").text)
    return [sample for family in families for sample in family.samples]


def test_topics_are_listed_with_their_figures(api: ApiNode) -> None:
    for name, count in [("list-a", 4), ("list-b", 9), ("list-c", 6)]:
        api.create(name, 3)
        api.produce(name, [{"partition": n % 3} for n in range(count)])
    api("POST topics", {"name": "list-a"}, 409)
    api("DELETE topics/list-a", status=400, dry_run="true")
    page = api("GET topics", q="LIST", sort="-records", offset=1, limit=1)
    assert (page["total"], [(it["name"], it["records"]) for it in page["items"]]) == (3, [("list-c", 6)])
    assert [it["end"] for it in api("GET topics/list-a/partitions")["items"]] == [2, 1, 1]
    assert all(it["disks"][0]["used_bytes"] > 0 for it in api("GET nodes")["items"])


def test_settings_have_a_preview(api: ApiNode) -> None:
    api.create("set")
    first = api("GET nodes")["items"][0]["id"]
    for source, owner, name in [("topic", "set", "retention.ms"), ("node", first, "log.retention.bytes"),
                                ("group", "g", "share.retry.backoff.ms")]:
        path = f"{source}s/{owner}/settings"
        states, changes = [], []
        for value, dry_run in [("9000000", True), ("9000000", False), (None, False)]:
            changes += api(f"PATCH {path}", {"changes": {name: value}, "dry_run": dry_run})["changes"]
            states += [(it["source"], it["value"]) for it in api(f"GET {path}")["items"] if it["name"] == name]
        # One node of several cannot shorten the cluster's retention.
        is_overruled = source == "node" and len(api("GET nodes")["items"]) > 1
        changed = ("start", "-1") if is_overruled else (source, "9000000")
        assert states == [("default", changes[0]["before"]), changed, ("default", changes[2]["after"])]
        assert bool(changes[0]["warning"]) == (source != "group")
        assert (changes[1]["after"], "the cluster's value" in (changes[1]["warning"] or "")) == (changed[1], is_overruled)
        api(f"PATCH {path}", {"changes": {name: "soon"}, "dry_run": True}, 400)


def test_groups_show_their_lag_and_are_reset(api: ApiNode) -> None:
    from confluent_kafka import Consumer, TopicPartition

    api.create("jobs", 3, {"retention.ms": "-1"})
    api.produce("jobs", [{"partition": n % 3, "timestamp": 1000 + n} for n in range(30)])
    path = "groups/a%2Fb"
    api(f"GET {path}", status=404)
    consumer = Consumer({"bootstrap.servers": api.bootstrap, "group.id": "a/b", "auto.offset.reset": "earliest",
                         "enable.auto.commit": False})
    consumer.subscribe(["jobs"])
    assert consumer.poll(PATIENCE) is not None
    consumer.commit(offsets=[TopicPartition("jobs", n, 8) for n in range(3)], asynchronous=False)
    group = api(f"GET {path}")
    assert (group["lag"], [it["member"] for it in group["offsets"]]) == (6, [group["members"][0]["id"]] * 3)
    for to, value, after in [("start", 0, 0), ("end", 0, 10), ("offset", 99, 10), ("shift", -3, 5), ("time", 1006, 2)]:
        changes = api(f"POST {path}/reset", {"to": to, "value": value, "dry_run": True})["changes"]
        assert [(it["before"], it["after"], it["lag_after"]) for it in changes] == [(8, after, 10 - after)] * 3
    api(f"POST {path}/reset", {"to": "start"}, 409)
    api(f"DELETE {path}", status=409)
    consumer.close()
    api(f"POST {path}/reset", {"to": "start", "topic": "jobs", "partition": 1})
    assert [(it["name"], it["lag"]) for it in api("GET groups", topic="jobs")["items"]] == [("a/b", 14)]
    assert "group_idle" in [it["id"] for it in api("GET health")["findings"]]
    api(f"DELETE {path}")
    assert api("GET groups", topic="jobs")["total"] == 0


def test_dead_letters_are_grouped_and_settled(api: ApiNode) -> None:
    def settle(verb: str, selection: dict[str, Any]) -> int:
        done = api(f"POST dead-letters/dlq.work/{verb}", selection)
        return int(done["settled"]) + (settle(verb, selection | {"cursor": done["cursor"]}) if done["cursor"] else 0)

    api.create("work")
    api.create("dlq.work", 1, {"errors.deadletterqueue.group.enable": "true"})
    api.produce("work", [{"value": n} for n in range(5)])
    api.produce("dlq.work", [letter("work", n, "odd" if n % 2 else "even") for n in range(5)] + [{"value": "other"}])
    assert [it["name"] for it in api("GET dead-letters", q="work")["items"]] == ["dlq.work"]
    errors = api("GET dead-letters/dlq.work")["errors"]
    assert [(it["reason"], it["letters"]) for it in errors] == [("even", 3), ("odd", 2)]
    cursor = api("GET dead-letters/dlq.work/letters", limit=1)["cursor"]
    assert api("GET dead-letters/dlq.work/letters", cursor=cursor)["items"][0]["record"]["value"] == "1"
    assert settle("redrive", {"dry_run": True}) == 5
    assert settle("discard", {"letters": []}) == 0
    assert settle("discard", {"letters": [{"partition": 0, "offset": 2}]}) == 1
    assert [settle("redrive", it) for it in [{"reason": "odd"}, {}, {}]] == [2, 2, 0]
    assert "".join(reversed(api.search("work"))) == "01234" + "1304"


def test_a_queue_has_lag_and_its_letters_come_back(api: ApiNode) -> None:
    from confluent_kafka import AcknowledgeType, ShareConsumer

    api.create("queue")
    api.create("dlq.queue", 1, {"errors.deadletterqueue.group.enable": "true"})
    api("PATCH groups/pool/settings", {"changes": {"share.auto.offset.reset": "earliest",
                                                   "errors.deadletterqueue.topic.name": "dlq.queue"}})
    api.produce("queue", [{"value": "job"}])
    consumer = ShareConsumer({"bootstrap.servers": api.bootstrap, "group.id": "pool",
                              "share.acknowledgement.mode": "explicit"})
    consumer.subscribe(["queue"])
    consumer.acknowledge(eventually(lambda: list(consumer.poll(1)))[0], AcknowledgeType.REJECT)
    consumer.commit_sync(PATIENCE)
    consumer.close()
    eventually(lambda: api("POST dead-letters/dlq.queue/redrive", {})["settled"])
    assert api.search("queue") == ["job", "job"]
    eventually(lambda: [(it["kind"], it["lag"]) for it in api("GET groups", q="pool")["items"]] == [("share", 1)])
    api("POST groups/pool/reset", {"to": "start"})
    assert api("GET groups/pool")["lag"] == 2


def test_a_queue_counts_its_records_by_state(api: ApiNode) -> None:
    from confluent_kafka import AcknowledgeType, ShareConsumer

    api.create("states", 1, {"delivery.delay": "true"})
    api.create("dlq.states", 1, {"errors.deadletterqueue.group.enable": "true"})
    api("PATCH groups/counted/settings", {"changes": {
        "share.auto.offset.reset": "earliest", "share.retry.backoff.ms": "60000",
        "errors.deadletterqueue.topic.name": "dlq.states"}})

    def has(*counts: int) -> None:
        eventually(lambda: [[it[state] for state in ("ready", "held", "retrying", "delayed", "dead")]
                            for it in api("GET groups/counted/queues")["items"]] == [list(counts)])

    api.produce("states", [{"value": "job"}] * 4)
    consumer = ShareConsumer({"bootstrap.servers": api.bootstrap, "group.id": "counted",
                              "share.acknowledgement.mode": "explicit"})
    consumer.subscribe(["states"])
    records = eventually(lambda: list(consumer.poll(1)))
    has(0, 4, 0, 0, 0)
    verdicts = [AcknowledgeType.ACCEPT, AcknowledgeType.REJECT, AcknowledgeType.RELEASE, AcknowledgeType.RELEASE]
    for record, verdict in zip(records, verdicts, strict=True):
        consumer.acknowledge(record, verdict)
    consumer.commit_sync(PATIENCE)
    consumer.close()
    api.produce("states", [{"value": "later", "headers": {"walser-deliver-after": ms}} for ms in (1, *[600_000] * 3)])
    has(1, 0, 2, 3, 1)
    eventually(lambda: api("GET topics/dlq.states")["open_letters"] == 1)
    before = api("GET cluster")["open_letters"]
    api("POST dead-letters/dlq.states/discard", {})
    has(1, 0, 2, 3, 0)
    eventually(lambda: api("GET cluster")["open_letters"] == before - 1)


def test_open_letters_are_a_metric(start: Start) -> None:
    nodes = three(start)
    nodes[0].create("dlq.m", 2, {"errors.deadletterqueue.group.enable": "true"})
    nodes[0].produce("dlq.m", [letter("m", n, str(n % 3)) | {"partition": n % 2} for n in range(6)])
    nodes[0]("POST dead-letters/dlq.m/discard", {"reason": "1"})
    eventually(lambda: [it.value for node in nodes for it in samples(node, "node")
                        if it.name == "walser_dead_letters_open"] == [4])


def test_a_trim_deletes_what_its_dry_run_shows(api: ApiNode) -> None:
    api.create("old", 2, {"retention.ms": "-1"})
    api.produce("old", [{"value": n, "partition": n % 2, "timestamp": 1700000000000 + n * 1000} for n in range(6)])
    for before in (9, -1, "@1700000002", "newest", None):
        api("POST topics/old/trim", {"before": before}, 400)
    request = {"before": "2023-11-14T22:13:23Z"}
    plan = api("POST topics/old/trim", request | {"dry_run": True})["partitions"]
    assert [it["new_start"] for it in plan] == [2, 1]
    assert api("POST topics/old/trim", request)["partitions"] == plan
    assert api.search("old") == ["5", "4", "3"]
    api("POST topics/old/trim", {"before": "end", "partition": 1})
    assert api.search("old") == ["4"]


def test_metrics_count_everything_once(start: Start, tmp_path: Path) -> None:
    nodes, group = three(start, f"remote.storage.url=file://{tmp_path}/bucket"), 'a"b'
    first = nodes[0]
    first.create("idle", 20)
    first.create("used", 3)
    first.create("dlq.used", 1, {"errors.deadletterqueue.group.enable": "true"})
    first.produce("used", [{"partition": n % 3} for n in range(12)])
    first.search("used", **{"from": "start"})
    first("POST topics/used/records", {"records": [{"timestamp": 2**60}]}, 400)
    first(f"POST groups/{group}/reset", {"to": "offset", "value": 1, "topic": "used"})

    def total(view: str, name: str, **labels: str) -> Any:
        return sum(it.value for node in nodes for it in samples(node, view)
                   if it.name == name and labels.items() <= it.labels.items())

    eventually(lambda: total("node", "walser_group_lag", group=group) == 9)
    assert total("node", "walser_records_in_total") == 12
    assert total("node", "walser_in_bytes_total") == total("topics", "walser_topic_out_bytes_total", topic="used") > 0
    assert total("node", "walser_request_errors_total", error="INVALID_TIMESTAMP") == 1
    assert total("node", "walser_request_duration_seconds_count", request="Produce") >= 3
    assert total("node", "walser_sync_duration_seconds_sum") > 0
    assert total("strimzi", "kafka_server_brokertopicmetrics_messagesin_total", topic="used") == 12
    eventually(lambda: total("strimzi", "kafka_controller_kafkacontroller_activecontrollercount") == 1)
    eventually(lambda: total("kafka_exporter", "kafka_consumergroup_lag", consumergroup=group) == 9 * len(nodes))
    # Strimzi's dashboards fill their menus from the first two.
    assert total("kafka_exporter", "kafka_broker_info") == 3 * len(nodes)
    assert total("strimzi", "kafka_cluster_partition_replicascount", topic="used") == 9
    first("PATCH topics/used/settings", {"changes": {"min.insync.replicas": "3"}})
    eventually(lambda: total("strimzi", "kafka_cluster_partition_atminisr", topic="used") == 3)
    assert total("strimzi", "kafka_cluster_partition_underminisr", topic="used") == 0
    assert not [it for it in samples(first, "partitions") if it.labels.get("topic") == "idle"]
    assert len(samples(first, "node")) < 180
    first("POST amqp/queues", {"name": "jobs"})
    eventually(lambda: "walser_backlog_in_flight" in {it.name for node in nodes for it in samples(node, "node")})
    subprocess.run([brokers.Broker.binary, "backup", "create", tmp_path / "backups", "-b", first.bootstrap], check=True)
    eventually(lambda: "walser_backup_age_seconds" in {it.name for it in samples(first, "node")})
    used = re.findall(r"\b(?:walser|process)_\w+", json.dumps([first("GET dashboard.json"), first("GET alerts.json")]))
    # A healthy cluster has no series of walser_problems. The contract reads it during each trouble.
    assert used and set(used) - {"walser_problems"} <= {it.name for node in nodes for it in samples(node, "node")}
    eventually(lambda: 9 in [lag for _, lag in nodes[2](f"GET groups/{group}")["history"]])


def test_brokers_share_the_default_port_and_log_json(start: Start) -> None:
    first, second = (start("logging.format=json", default_port=True) for _ in range(2))
    assert first("GET cluster")["id"] != second("GET cluster")["id"]
    first.process.terminate()
    assert first.process.wait(PATIENCE) == 0
    lines = [json.loads(line) for line in first.log.read_text().splitlines()]
    assert ("INFO", "stopped") in [(it["level"], it["message"]) for it in lines]
