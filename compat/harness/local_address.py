"""Tells RocketMQ's Python client its own address. Otherwise it connects a UDP socket to a public address to learn it.

`install.py` copies this module into each virtual environment, whose Python then imports it at every start. So it also holds
for the examples and the guide, which know nothing of the harness. The client's files stay as they are.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

MODULE = "rocketmq.v5.util.misc"
FIELD = "_Misc__LOCAL_IP"


class Loader(SourceFileLoader):
    """Loads the client's module, and fills its cache of the address."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        if not hasattr(module.Misc, FIELD):
            raise ImportError("this RocketMQ client keeps its address elsewhere; adapt compat/harness/local_address.py")
        setattr(module.Misc, FIELD, "127.0.0.1")


class Finder:
    """Waits for the import of that module, so that other programs do not pay for loading the client."""

    def find_spec(self, name: str, path: Sequence[str] | None, _target: ModuleType | None = None, /) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name == MODULE else None
        if spec and spec.origin:
            spec.loader = Loader(name, spec.origin)
        return spec


sys.meta_path.insert(0, Finder())
