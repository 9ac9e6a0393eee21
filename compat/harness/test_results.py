"""The committed pages say what the committed results say, and a failure reaches its page."""

import json
import shutil
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import pytest

from harness import publishing, results
from harness.lab import PEER

pytestmark = pytest.mark.ci


def read(name: str) -> str:
    """A file in docs."""
    return (results.DOCS / name).read_text(encoding="utf-8")


class Committed(unittest.TestCase):
    def test_the_pages_are_rendered_from_the_results(self) -> None:
        advice = "run `python3 -m harness.results` in compat/"
        self.assertEqual(read("compatibility.md"), results.compatibility(), advice)
        self.assertEqual(read("contract.md"), results.contract(), advice)

    def test_every_file_of_results_is_on_a_page(self) -> None:
        self.assertEqual({it.stem for it in (results.DOCS / "results").glob("*.json")}, {"contract", *results.SECTIONS})

    def test_the_pages_of_benchmarks_have_the_saved_figures(self) -> None:
        documents = {it: json.loads(it.read_text(encoding="utf-8")) for it in publishing.PAGES.glob("*.json")}
        for path in (path for path, document in documents.items() if "rows" in document):
            page = path.with_suffix(".md").read_text(encoding="utf-8")
            self.assertEqual(page, publishing.refreshed(page, documents[path]))


class Saving(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        shutil.copytree(results.DOCS / "results", Path(folder.name) / "results")
        patch = mock.patch.object(results, "DOCS", Path(folder.name))
        patch.start()
        self.addCleanup(patch.stop)
        results.render()

    def test_a_failed_check_is_named(self) -> None:
        found = {("order", 1): "", ("order", 3): "2 came before 1", ("order", PEER): "it differs"}
        results.publish("stomp", [results.outcome(found, it, "client 1.0", f"The {it} holds.") for it in ("order", "limit")], peer="P")
        page = read("compatibility.md")
        self.assertIn("| client 1.0 | 1/1 | **0/1** | **0/1** |", page)
        self.assertIn("**Fails on three nodes**, client 1.0: The order holds.", page)

    def test_a_benchmark_saves_all_rows_and_refreshes_its_page(self) -> None:
        page = results.DOCS / "x.md"
        page.write_text("Text\n\n| load | rate |\n|---|---|\n| a | 0 |\n\nMeasured on Monday.\n")
        tables = [[["load", "server", "rate"], ["a", "Walser", "2 (1 to 3)"], ["a", "peer", "5"], ["b", "Walser", "7"]]]
        with mock.patch.object(publishing, "PAGES", results.DOCS):
            with self.assertRaises(SystemExit), mock.patch("builtins.print"):
                publishing.publish("x", tables, "Measured on Friday.", ["the machine is not idle"])
            self.assertFalse(page.with_suffix(".json").exists())
            publishing.publish("x", tables, "Measured on Friday.")
        self.assertEqual(read("x.md"), "Text\n\n| load | rate |\n|---|---|\n| a | 2 / 5 |\n\nMeasured on Friday.\n")
        self.assertEqual(len(json.loads(read("x.json"))["rows"]), 3)

    def test_a_wrong_cell_is_named(self) -> None:
        document = json.loads(read("results/contract.json"))
        document["rows"][0] |= {"event": "flood", "wrong": [["stomp"], *([] for _ in document["rules"][1:])]}
        results.save("contract", document)
        self.assertIn("**Guarantee 1 is broken** under `flood` for stomp.", read("contract.md"))

    def test_a_change_of_the_results_or_of_a_page_is_reported(self) -> None:
        document = json.loads(read("results/kafka.json"))
        self.assertFalse(results.save("kafka", document))
        (results.DOCS / "compatibility.md").write_text("edited")
        self.assertTrue(results.save("kafka", document))
        document["rows"][0]["check"] = "Another title, which the page does not show"
        self.assertTrue(results.save("kafka", document))
