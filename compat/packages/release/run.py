"""Installs each file of a release outside the checkout, and sends a first record; `cargo xtask release --check` runs it.

The files of another architecture are unpacked, and their binary runs under qemu-user.
"""

import json
import os
import platform
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
QUICKSTART = ["quickstart", "--exit", "--records", "100", "--port", "0"]
AS_ROOT = [] if os.geteuid() == 0 else ["sudo", "-n"]


def run(*command: str | Path, cwd: Path, seconds: int = 600) -> str:
    """The output of a command that has to succeed."""
    done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds, check=False)
    if done.returncode:
        sys.exit(f"{' '.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def emulator(file: Path) -> list[str]:
    """What runs the binary of this file. Nothing, if it is for this machine."""
    machine = "aarch64" if "aarch64" in file.name or "arm64" in file.name else "x86_64"
    return [] if machine == platform.machine() else [f"qemu-{machine}"]


def demand(folder: Path, *patterns: str) -> None:
    """Fails unless each pattern finds a file with some content."""
    for pattern in patterns:
        if not any(it.stat().st_size for it in folder.glob(pattern)):
            sys.exit(f"{pattern} is missing or empty")


def archive(file: Path, work: Path) -> None:
    """Unpacks it, as the manual says."""
    run("tar", "-xf", file, "--strip-components=1", cwd=work)
    demand(work, "man/walser-topic-create.1", "completions/walser.bash", "walser.service", "LICENSE", "NOTICES")
    run(*emulator(file), "./walser", *QUICKSTART, cwd=work)


def debian_package(file: Path, work: Path) -> None:
    """Looks at its files. `debian.py` then installs it in a clean root, if it is for this machine."""
    run("dpkg-deb", "--raw-extract", file, ".", cwd=work)
    demand(work, "usr/share/man/man1/walser.1.gz", "usr/share/bash-completion/completions/walser")
    if "ExecStart=/usr/bin/walser start" not in (work / "usr/lib/systemd/system/walser.service").read_text():
        sys.exit("the unit does not start the package's binary")
    run(*emulator(file), work / "usr/bin/walser", *QUICKSTART, cwd=work)

    if not emulator(file):
        run(*AS_ROOT, sys.executable, "-B", HERE / "debian.py", file, cwd=work, seconds=1800)


def image(file: Path, work: Path) -> None:
    """Runs its entry point, as the image's user and in its volume."""
    if emulator(file):
        with tarfile.open(file) as layers:
            layers.extractall(work)
        run("tar", "-xf", json.loads((work / "manifest.json").read_text())[0]["Layers"][0], "walser", cwd=work)
        run(*emulator(file), "./walser", *QUICKSTART, cwd=work)
        return
    buildah = [*AS_ROOT, "buildah", "--storage-driver", "vfs", "--root", str(work / "root"), "--runroot", str(work / "run")]
    work.chmod(0o755)
    try:
        container = run(*buildah, "from", "-q", f"docker-archive:{file}", cwd=work).strip()
        run(*buildah, "run", "--isolation=chroot", container, "--", "/walser", *QUICKSTART, "--data-dir=/var/lib/walser", cwd=work)
    finally:
        run(*AS_ROOT, "rm", "-rf", "root", "run", cwd=work)


def wheel(file: Path, work: Path) -> None:
    """Installs it into a new environment, and runs a user's tests there."""
    with zipfile.ZipFile(file) as files:
        files.extractall(work / "unpacked")
    demand(work / "unpacked", "*.dist-info/licenses/LICENSE", "*.dist-info/licenses/NOTICES")
    if emulator(file):
        [binary] = work.glob("unpacked/*.data/scripts/walser")
        binary.chmod(0o755)
        run(*emulator(file), binary, *QUICKSTART, cwd=work)
        return
    run(sys.executable, "-m", "venv", "env", cwd=work)
    run("env/bin/pip", "install", file, "-r", HERE / "requirements.txt", cwd=work)
    run("env/bin/walser", *QUICKSTART, cwd=work)
    run("env/bin/python", "-m", "walser", "--version", cwd=work)
    run("env/bin/pytest", shutil.copy(HERE / "test_wheel.py", work), cwd=work)


def main(folder: Path) -> None:
    """Tries every file, and ends at the first failure."""
    run("sha256sum", "--check", "SHA256SUMS", cwd=folder)
    kinds: dict[str, Callable[[Path, Path], None]] = {"*.tar.gz": archive, "*.deb": debian_package, "*.whl": wheel, "*-image.tar": image}
    demand(folder, *kinds)
    for pattern, check in kinds.items():
        for file in sorted(folder.glob(pattern)):
            with tempfile.TemporaryDirectory(prefix="walser-release-") as work:
                check(file, Path(work))
            print(f"release: {file.name} works", flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
