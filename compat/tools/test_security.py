"""Operators secure brokers with certificates, logins, ACLs and quotas. The checks start their nodes with the commands of the guide."""

import pytest

from harness import install
from tools.security import clusters, java
from tools.security.shell import Shell

pytestmark = pytest.mark.java
CHECKS = (clusters.managed, clusters.own, clusters.issued, clusters.front_ends, java.tools, java.oauth)


@pytest.fixture
def shell(binary, work, cleanup):
    install.kafka()
    install.need("openssl", "openssl")
    shell = Shell(work)
    cleanup.callback(shell.kill)
    return shell


@pytest.mark.parametrize("check", CHECKS)
def test_security(shell, check):
    check(shell)
