"""The guard of the checks and benchmarks that inject faults with `LD_PRELOAD`, which a static binary ignores."""

import subprocess
from pathlib import Path


def require_dynamic(binary: Path) -> None:
    """Fails if the broker would run without its faults. A check could then pass, and a benchmark would look too good."""
    headers = subprocess.check_output(["readelf", "--program-headers", "--wide", binary], text=True)
    if "INTERP" not in headers:
        raise ValueError(f"{binary} is static, so no library can inject faults into it. Use a binary of `cargo build`.")
