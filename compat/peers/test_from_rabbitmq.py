"""A move from RabbitMQ: definitions, policies, the management API, the exchanges of its plugins, and its tools."""

import pytest

from harness import environments, isolation
from harness.cases import BOTH, cases, load

CLIENTS = environments.ALL_PROTOCOLS
PACKAGE = "peers.from_rabbitmq"
WALSER_ONLY = ("policies.limits", "policies.lifetimes", "policies.rejections", "exchanges.delays", "exchanges.lasting_delays",
               "exchanges.delays_free_the_disk", "exchanges.hashing", "meeting.amq_topic", "logins.rights",
               "logins.update_secret", "files.files", "corners.taken_names", "corners.scopes", "corners.waiting_letters",
               "corners.many_copies", "corners.limited_keys", "corners.operator_closes", "provisioning.lasting_settings")
COMPARING = ("moving.moving", "api.api", "monitoring.monitoring", "monitoring.disk_alarm", "monitoring.managed_streams",
             "provisioning.provisioning", "provisioning.guest_permissions", "applications.telegraf", "applications.nameko",
             "applications.oslo", "applications.watermill")
TOOLS = ("tools.rabbitmqadmin", "tools.flower", "tools.spring")


@pytest.fixture
def lab_class():
    return load(PACKAGE, "servers.Lab")


@cases(dict.fromkeys(WALSER_ONLY, BOTH))
def test_walser_only(cluster, check):
    load(PACKAGE, check)(cluster)


@pytest.fixture
def isolated_cluster(request, check, cleanup):
    """New nodes in a network of their own. That has no way to a registry, so this installs the check's application first."""
    from peers.from_rabbitmq import applications

    if tool := applications.NEEDS.get(load(PACKAGE, check)):
        tool.ready()
    cleanup.enter_context(isolation.own_network())
    return request.getfixturevalue("cluster")


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.rabbitmq
@cases(dict.fromkeys(COMPARING, BOTH), go=["applications.telegraf", "applications.watermill"])
def test_beside_rabbitmq(isolated_cluster, check, nodes):
    load(PACKAGE, check)(isolated_cluster)


@cases(dict.fromkeys(TOOLS, BOTH), rabbitmq=["tools.rabbitmqadmin"], java=["tools.spring"])
def test_tool(cluster, check):
    load(PACKAGE, check)(cluster)
