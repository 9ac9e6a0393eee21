"""The program with the scenarios that send single frames."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

import acknowledging  # noqa: F401
import destinations  # noqa: F401
import framing  # noqa: F401
import scene

from harness import scenarios

if __name__ == "__main__":
    scenarios.play(scene.ALL)
