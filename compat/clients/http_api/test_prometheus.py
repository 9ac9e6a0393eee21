"""The dashboard and the alert rules in a real Prometheus."""

import json
import subprocess
from pathlib import Path
from typing import Any
from urllib.parse import urlparse

from clients.http_api.lab import Api, Start, eventually, three
from harness import brokers, install


def test_every_panel_has_data_and_a_dead_node_raises_alerts(start: Start, tmp_path: Path) -> None:
    def query(text: str) -> Any:
        return prometheus("GET query", query=text)["data"]["result"]

    install.need("prometheus", "prometheus")
    first, _, last = nodes = three(start, f"remote.storage.url=file://{tmp_path}/bucket")
    first.create("t", 3)
    first.produce("t", [{"partition": n} for n in range(3)])
    first("POST topics/t/records", {"records": [{"timestamp": 2**60}]}, 400)
    first("POST groups/g/reset", {"to": "start", "topic": "t"})
    first.create("dlq.t", 1, {"errors.deadletterqueue.group.enable": "true"})
    first("POST amqp/queues", {"name": "jobs"})
    targets = [{"targets": [urlparse(it.url).netloc for it in nodes]}]
    jobs = [{"job_name": view, "params": {"view": [view]}, "static_configs": targets}
            for view in ["node", "partitions", "strimzi", "kafka_exporter"]]
    (tmp_path / "alerts.yml").write_bytes(first.send("GET alerts.json").content)
    (tmp_path / "prometheus.yml").write_text(json.dumps({
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yml"], "scrape_configs": jobs}))
    port = brokers.free_port()
    server = subprocess.Popen(["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data",
                               f"--web.listen-address=127.0.0.1:{port}"], cwd=tmp_path)
    try:
        prometheus = Api(f"http://127.0.0.1:{port}/")
        eventually(lambda: brokers.listening(port) and prometheus.send("GET /-/ready").ok)
        eventually(lambda: len(query("sum_over_time(up[1m]) > 2")) == len(nodes) * len(jobs))
        for panel in first("GET dashboard.json")["panels"]:
            assert query(panel["targets"][0]["expr"].replace("$job", "node").replace("$__rate_interval", "1m")), panel
        assert query('ALERTS{severity="critical"}') == []
        last.kill()
        eventually(lambda: {"WalserNodeDown", "WalserUnderReplicated"} <= {it["metric"]["alertname"] for it in query("ALERTS")})
        assert {it["health"] for it in prometheus("GET rules")["data"]["groups"][0]["rules"]} == {"ok"}
    finally:
        server.kill()
        server.wait()
