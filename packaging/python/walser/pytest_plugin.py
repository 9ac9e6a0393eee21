"""Fixtures for pytest, which finds them once the package is installed."""

from collections.abc import Iterator, Mapping

import pytest

from walser import Broker


@pytest.fixture
def walser_settings() -> Mapping[str, str | int | bool]:
    """The settings of `walser_broker`. Define a fixture with this name to change them."""
    return {}


@pytest.fixture
def walser_broker(walser_settings: Mapping[str, str | int | bool]) -> Iterator[Broker]:
    """An empty broker for one test. The report of a failed test shows its log."""
    with Broker(walser_settings) as broker:
        yield broker
        print(broker.log())
