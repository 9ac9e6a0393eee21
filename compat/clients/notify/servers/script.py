"""How a scenario tells a server what to do with the next deliveries for one user."""

import threading
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Reply:
    """The default is a success."""

    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    # WeChat's error.
    errcode: int = 0
    # The server closes the connection instead of answering.
    is_lost: bool = False
    # These run when the server has the whole request, and when it has written its answer.
    before: Callable[[], object] = lambda: None
    after: Callable[[], object] = lambda: None


class Script:
    """The planned replies by user. Any thread may use it."""

    def __init__(self) -> None:
        self._replies: dict[str, list[Reply]] = defaultdict(list)
        self._lock = threading.Lock()

    def plan(self, user: str, *replies: Reply) -> None:
        """Replaces the replies for a user. Successes follow them."""
        with self._lock:
            self._replies[user] = list(replies)

    def next(self, user: str) -> Reply:
        """Takes the next reply for a user."""
        with self._lock:
            return self._replies[user].pop(0) if self._replies[user] else Reply()
