"""People come from Mosquitto or EMQX without changing a device. With three nodes, the clients use them in turn."""

import pytest

from harness import environments
from harness.cases import BOTH, cases, load

pytestmark = pytest.mark.micromamba
CLIENTS = environments.ALL_PROTOCOLS
CHECKS = {
    "moving.moving": BOTH,
    "moving.without_rules": BOTH,
    "moving.dollar_names": BOTH,
    "moving.precedence": BOTH,
    "moving.files": BOTH,
    "moving.bridge": BOTH,
    "special.figures": BOTH,
    "special.queue": BOTH,
    "special.delayed": BOTH,
    "special.delayed_kill": BOTH,
    "many.subscription_limit": BOTH,
    "proxy.proxy": BOTH,
    "proxy.proxy_tls": BOTH,
}


@pytest.fixture
def lab_class():
    return load("peers.from_mosquitto", "clients.Lab")


@cases(CHECKS)
def test_from_mosquitto(cluster, check):
    load("peers.from_mosquitto", check)(cluster)


def test_a_session_with_many_subscriptions(cluster, pytestconfig):
    load("peers.from_mosquitto", "many.subscriptions")(cluster, pytestconfig.getoption("subscriptions"))
