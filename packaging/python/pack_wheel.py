"""Packs a finished static binary as the wheel of a release. `cargo xtask release` runs it with `requirements.txt` installed.

maturin writes the metadata from `pyproject.toml`, but cannot pack this wheel:

- It packs only what Cargo builds for it. Its `--strip` compiles the program again, and removes the function names that backtraces need.
- It refuses the tag musllinux for a target with glibc, although a static binary runs there.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

PROJECT = Path(__file__).resolve().parent
# The binary is static, so any C library will do.
PLATFORMS = ("manylinux_2_17", "musllinux_1_1")


def write_metadata(stage: Path, notices: Path, architecture: str) -> Path:
    """Writes the folder `.dist-info`, and returns its path. Compiles nothing."""
    maturin = Path(sys.executable).with_name("maturin")
    subprocess.run([maturin, "pep517", "write-dist-info", "--metadata-directory", stage], cwd=PROJECT, check=True)
    [info] = stage.glob("*.dist-info")

    shutil.copy(notices, info / "licenses/NOTICES")
    # Walser's licence does not cover the C library in this binary, so the licence files replace the expression.
    replace_field(info / "METADATA", "License-Expression", ["License-File: NOTICES"])
    replace_field(info / "WHEEL", "Tag", [f"Tag: py3-none-{it}_{architecture}" for it in PLATFORMS])
    return info


def replace_field(file: Path, field: str, replacement: list[str]) -> None:
    """Replaces the line of a field. Fails unless the file has exactly one."""
    lines = file.read_text("utf-8").splitlines()
    [index] = [index for index, line in enumerate(lines) if line.startswith(f"{field}: ")]
    lines[index:index + 1] = replacement
    file.write_text("\n".join(lines) + "\n", "utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description="Packs a static binary as a wheel.")
    parser.add_argument("archive", type=Path, help="the unpacked archive, with walser and NOTICES")
    parser.add_argument("architecture", help="the binary's, as uname calls it")
    parser.add_argument("folder", type=Path, help="gets the wheel")
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory(prefix="walser-wheel-") as directory:
        stage = Path(directory)
        info = write_metadata(stage, arguments.archive / "NOTICES", arguments.architecture)
        shutil.copytree(PROJECT / "walser", stage / "walser", ignore=shutil.ignore_patterns("__pycache__"))

        # pip puts these beside the other programs of its environment.
        scripts = info.with_suffix(".data") / "scripts"
        scripts.mkdir(parents=True)
        shutil.copy(arguments.archive / "walser", scripts)

        subprocess.run([sys.executable, "-m", "wheel", "pack", stage, "--dest-dir", arguments.folder], check=True)


if __name__ == "__main__":
    main()
