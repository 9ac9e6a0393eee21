"""schemathesis sends requests that it makes from the served OpenAPI document, and checks the answers against it."""

import subprocess
import sys
from pathlib import Path

from clients.http_api.lab import Start
from clients.http_api.test_admin import letter

CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
# Names that exist, so that requests get past the look-up. Deletions keep their random names.
SETTINGS = """
[[operations]]
include-method = ["GET", "POST", "PATCH"]
parameters = { "path.topic" = "t", "path.group" = "g", "path.node" = 1, "path.partition" = 0 }
"""


def test_answers_match_the_document(start: Start, tmp_path: Path, pytestconfig) -> None:
    node = start()
    node.create("t", 1, {"errors.deadletterqueue.group.enable": "true"})
    node.produce("t", [{"value_base64": "/w=="}, letter("t", 0, "failed")])
    node("POST groups/g/reset", {"to": "start", "topic": "t"})
    (tmp_path / "schemathesis.toml").write_text(SETTINGS)
    # A stream has no end. Thousands of new partitions or a tiny quota would stall the rest, so they come last.
    # A call without a worker rightly ends with 503.
    last = "post_topics_topic_partitions|put_quotas"
    for selection in [f"--exclude-operation-id-regex=follow$|get_subscribe|post_call|{last}", f"--include-operation-id-regex={last}"]:
        subprocess.run(
            [Path(sys.executable).with_name("schemathesis"), "run", f"{node.url}api/v1/openapi.json", selection,
             f"--url={node.url}", f"--checks={CHECKS}", f"--max-examples={pytestconfig.getoption('examples')}", "--seed=1",
             "--phases=fuzzing", "--suppress-health-check=all", "--request-timeout=120", "--no-shrink"],
            cwd=tmp_path, check=True,
        )
