"""Tests of the cache of installed clients."""

import os
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

import pytest

from harness import cache

pytestmark = pytest.mark.ci


class Directory(unittest.TestCase):
    """Where the cache is."""

    def test_the_variable_comes_first(self):
        self.assertEqual(cache.directory({cache.VARIABLE: "/own", "XDG_CACHE_HOME": "/xdg"}), Path("/own"))
        self.assertEqual(cache.directory({"XDG_CACHE_HOME": "/xdg"}), Path("/xdg/walser-checks"))
        self.assertEqual(cache.directory({"XDG_CACHE_HOME": "relative"}), Path.home() / ".cache/walser-checks")
        self.assertEqual(cache.directory({cache.VARIABLE: ""}), Path.home() / ".cache/walser-checks")


class Installing(unittest.TestCase):
    """When a tool is installed, and when it is used as it is."""

    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.root = Path(scratch.name)
        # A sync waits for everything that the machine writes.
        sync = mock.patch.object(cache.subprocess, "run")
        sync.start()
        self.addCleanup(sync.stop)
        self.installed = []

    def tool(self, *pins, fails=False):
        """A tool that writes one file."""

        def install(directory):
            self.assertEqual(list(directory.iterdir()), [])
            self.installed.append(pins)
            (directory / "program").write_text("half")
            if fails:
                raise OSError("no network")
            (directory / "program").write_text("whole")

        return cache.Tool("tool", pins, install, self.root)

    def test_once_for_the_same_pins(self):
        first = self.tool("1.0").ready()
        self.assertEqual(self.tool("1.0").ready(), first)
        self.assertEqual(self.installed, [("1.0",)])

    def test_other_pins_have_another_directory(self):
        pin = self.root / "requirements.txt"
        pin.write_text("client==1\n")
        first = self.tool(pin).ready()
        pin.write_text("client==2\n")
        second = self.tool(pin).ready()
        self.assertNotEqual(first, second)
        self.assertEqual((first / "program").read_text(), "whole")
        self.assertEqual(len(self.installed), 2)

    def test_half_an_installation_is_not_trusted(self):
        with self.assertRaises(OSError):
            self.tool("1.0", fails=True).ready()
        directory = self.tool("1.0").ready()
        self.assertEqual((directory / "program").read_text(), "whole")
        self.assertEqual(len(self.installed), 2)

    def test_at_the_same_time_it_is_installed_once(self):
        threads = [threading.Thread(target=self.tool("1.0").ready) for _ in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(len(self.installed), 1)

    def test_what_nobody_uses_is_removed(self):
        old = self.tool("1.0").ready()
        recent = self.tool("1.1").ready()
        os.utime(old / cache.COMPLETE, (0, 0))
        self.tool("2.0").ready()
        self.assertFalse(old.exists())
        self.assertTrue(recent.exists())


if __name__ == "__main__":
    unittest.main()
