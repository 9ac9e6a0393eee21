"""What a scene and a row are, and the short forms that the tables of scenes use. No I/O of its own."""

from collections.abc import Callable
from typing import NamedTuple

from growth.node import Node

# The cost of a unit may grow by this factor. It leaves room for caches that no longer fit, and for the noise of a measurement.
FLAT = 2.5
# For an operation that looks at all entries by design, such as a page that is sorted by a figure. Ten times the entries may cost this.
LINEAR = 20.0

# Does the work once, in a scene of this size. Returns the number of units, or `None` for one.
Work = Callable[[Node, int], int | None]


class Row(NamedTuple):
    """One operation through one interface."""

    interface: str
    what: str
    unit: str
    work: Work
    # The most that the CPU time of a unit may grow from the usual size to the large one.
    ratio_max: float = FLAT
    # The most microseconds of CPU time for a unit at the large size, if there is such a goal.
    micros_max: float | None = None
    # Work that uses up the scene, or takes long, runs once. Other work is repeated after a warm-up.
    runs_once: bool = False


class Scene(NamedTuple):
    """A node with many things of one kind. `build` makes them, and is measured like the rows that follow it."""

    name: str
    usual: int
    build: Row
    rows: list[Row]
    # Runs before `build`, and is not measured.
    prepare: Callable[[Node], object] = lambda _: None
    factor: int = 10
    # The settings of a node with this address.
    settings_of: Callable[[str], dict[str, str]] = lambda _: {}


def builds(interface: str, what: str, unit: str, make: Callable[[Node, int], object], ratio_max: float = FLAT) -> Row:
    """The row that makes the things of a scene."""
    def work(node: Node, size: int) -> int:
        make(node, size)
        return size

    return Row(interface, what, unit, work, ratio_max, runs_once=True)


def one(interface: str, what: str, do: Callable[[Node], object], ratio_max: float = FLAT) -> Row:
    """An operation whose cost should not depend on the size of the scene."""
    def work(node: Node, _size: int) -> None:
        do(node)

    return Row(interface, what, "request", work, ratio_max)


def each(interface: str, what: str, do: Callable[[Node], object]) -> Row:
    """An operation that returns or reads all things of the scene."""
    def work(node: Node, size: int) -> int:
        do(node)
        return size

    return Row(interface, what, "entry", work)


def command(line: str, ratio_max: float = FLAT) -> Row:
    """A command about one thing, or with a short summary."""
    return one("CLI", f"`{line}`", lambda node: node.command(line), ratio_max)


def command_listing(line: str) -> Row:
    """A command that prints all things."""
    return each("CLI", f"`{line}`", lambda node: node.command(line))


def get(path: str, ratio_max: float = FLAT) -> Row:
    """A request about one thing."""
    return one("HTTP", f"`GET {path}`", lambda node: node.web(f"GET {path}"), ratio_max)


def listing(path: str) -> Row:
    """A request that returns all things at once."""
    return each("HTTP", f"`GET {path}`", lambda node: node.web(f"GET {path}"))


def all_pages(path: str, ratio_max: float = FLAT) -> Row:
    """The requests that return all things, page by page."""
    def work(node: Node, size: int) -> int:
        count = node.read_all_pages(path)
        if count < size:
            raise RuntimeError(f"{path} lists {count} of {size} entries")
        return count

    return Row("HTTP", f"`GET {path}`, all pages", "entry", work, ratio_max)


def page(title: str, *paths: str, ratio_max: float = FLAT) -> Row:
    """The requests with which the console refreshes a page."""
    return one("console", title, lambda node: [node.web(f"GET {path}") for path in paths], ratio_max)._replace(unit="refresh")


def overview() -> Row:
    """The console's first page. It sums up and ranks all topics and consumers."""
    return page("overview", "cluster", "health", "backlogs?limit=6", "topics?sort=-records_per_second&limit=6", ratio_max=LINEAR)
