"""The program with the scenarios that send single frames."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

from clients.stomp import acknowledging, destinations, framing, scene  # noqa: F401 (they register scenarios)
from harness import scenarios

if __name__ == "__main__":
    scenarios.play(scene.ALL)
