"""Installs, upgrades, removes and purges a Debian package with its real scripts, in a clean root with systemd.

`run.py` starts it as root. To try one package: `sudo python3 compat/packages/release/debian.py FILE`.
"""

import re
import shutil
import sys
import tempfile
from pathlib import Path

from clean_root import System, booted, bootstrap, run, run_unbooted, wait_until

# Paths inside the root.
PACKAGE = "/srv/walser.deb"
NEWER_PACKAGE = "/srv/walser-newer.deb"
BOOT_LINK = "/etc/systemd/system/multi-user.target.wants/walser.service"


def add_packages(file: Path, root: Path) -> None:
    """Copies the package into the root, and the same files as a later version."""
    shutil.copy(file, f"{root}{PACKAGE}")

    unpacked = root.with_name("newer")
    run("dpkg-deb", "--raw-extract", file, unpacked)
    control = unpacked / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*", r"\g<0>+1", control.read_text()))
    with (unpacked / "usr/lib/systemd/system/walser.service").open("a") as unit:
        unit.write("\n[Unit]\nDescription=newer\n")
    run("dpkg-deb", "-Znone", "--build", unpacked, f"{root}{NEWER_PACKAGE}")


def unit_property(system: System, name: str) -> str:
    return system.run(f"systemctl show walser --value --property={name}")


def wait_for_broker(system: System) -> None:
    try:
        wait_until(lambda: system.succeeds("walser topic list"), "the broker answers")
    except TimeoutError:
        print(system.run("journalctl --unit=walser --lines=40"), file=sys.stderr)
        raise


def demand_record(system: System) -> None:
    wait_for_broker(system)
    assert system.run("timeout 60 walser topic consume kept --from start --max 1") == "one"


def install(system: System) -> None:
    """The package starts nothing. The manual's command starts a broker, with the settings of /etc/default/walser."""
    system.run(f"apt-get install --yes {PACKAGE}")
    assert unit_property(system, "ActiveState") == "inactive"
    assert unit_property(system, "UnitFileState") == "disabled"

    system.run("echo WALSER_NUM_PARTITIONS=3 > /etc/default/walser; systemctl enable --now walser")
    wait_for_broker(system)
    process = unit_property(system, "MainPID")
    assert system.run(f"stat --format=%u /proc/{process}") != "0"
    assert system.succeeds(f"grep --null-data --quiet WALSER_NUM_PARTITIONS=3 /proc/{process}/environ")
    assert system.succeeds(f"nsenter --target {process} --mount grep MemTotal /proc/meminfo"), "the unit hides the size of the memory"

    system.run("walser topic create kept; echo one | walser topic produce kept")
    demand_record(system)


def upgrade(system: System) -> None:
    """The old process goes on, and systemd has the new unit for the operator's restart."""
    process = unit_property(system, "MainPID")
    system.run(f"apt-get install --yes {NEWER_PACKAGE}")
    assert unit_property(system, "MainPID") == process
    assert unit_property(system, "Description") == "newer"
    demand_record(system)

    system.run("systemctl restart walser")
    demand_record(system)


def use_another_root(system: System) -> None:
    """Tools that build images run the scripts without a chroot. The scripts must leave the builder's own broker alone."""
    dpkg = "dpkg --root=/srv/image --force-script-chrootless"
    system.run(f"mkdir -p /srv/image/var/lib/dpkg; {dpkg} --install {PACKAGE}")
    system.run("systemctl --root=/srv/image enable walser")
    system.run(f"{dpkg} --purge walser")

    assert unit_property(system, "ActiveState") == "active"
    assert unit_property(system, "UnitFileState") == "enabled"
    assert not system.succeeds(f"test -L /srv/image{BOOT_LINK}")


def remove_and_purge(system: System) -> None:
    """Each stops the broker. The data and the settings stay for the next installation."""
    for verb in ("remove", "purge"):
        process = unit_property(system, "MainPID")
        system.run(f"apt-get {verb} --yes walser")
        assert not system.succeeds(f"test -e /proc/{process}")
        assert not system.succeeds(f"test -L {BOOT_LINK} || test -e /usr/bin/walser")
        assert unit_property(system, "LoadState") == "not-found"
        assert unit_property(system, "ActiveState") == "inactive"

        system.run(f"test -s /etc/default/walser; apt-get install --yes {PACKAGE}; systemctl enable --now walser")
        demand_record(system)


def remove_a_masked_unit(system: System) -> None:
    """An operator's mask neither fails the removal nor keeps the broker running."""
    process = unit_property(system, "MainPID")
    system.run("systemctl mask walser; apt-get remove --yes walser")
    assert not system.succeeds(f"test -e /proc/{process}")
    assert not system.succeeds(f"test -L {BOOT_LINK}")
    system.run("dpkg --purge walser; systemctl unmask walser")


def check(file: Path, root: Path) -> None:
    add_packages(file, root)
    run_unbooted(root, f"dpkg --install {PACKAGE}; systemctl enable walser; dpkg --install {NEWER_PACKAGE}; dpkg --purge walser")
    assert not Path(f"{root}{BOOT_LINK}").is_symlink(), "a removal without a running systemd leaves the unit enabled"

    with booted(root) as system:
        install(system)
        upgrade(system)

    with booted(root) as system:
        demand_record(system)
        use_another_root(system)
        remove_and_purge(system)
        remove_a_masked_unit(system)


def main(file: Path) -> None:
    # /tmp often forbids the device files of a system.
    with tempfile.TemporaryDirectory(prefix="walser-debian-", dir="/var/tmp") as work:
        root = Path(work) / "root"
        bootstrap(root)
        check(file, root)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
