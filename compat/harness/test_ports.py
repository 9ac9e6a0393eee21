"""Ports stay free until their server binds them."""

import subprocess
import sys
import unittest
from pathlib import Path

import pytest

from harness.brokers import free_port

pytestmark = pytest.mark.ci
COMPAT = Path(__file__).resolve().parents[1]


class Ports(unittest.TestCase):
    def test_no_outgoing_connection_can_take_a_port(self):
        self.assertLess(free_port(), 32768)

    def test_another_process_gets_other_ports(self):
        own = {free_port() for _ in range(120)}
        program = "from harness.brokers import free_port; print(*(free_port() for _ in range(120)))"
        others = set(map(int, subprocess.check_output([sys.executable, "-c", program], cwd=COMPAT, text=True).split()))
        self.assertEqual((len(own), len(others), own & others), (120, 120, set()))
