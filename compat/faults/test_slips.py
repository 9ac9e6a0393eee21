"""A slip of an operator opens no door and drops no message, and the printed advice works."""

import pytest

from harness import environments
from harness.cases import BOTH, ONE, THREE, cases, load

CLIENTS = environments.ALL_PROTOCOLS
CHECKS = {
    "doors.forgotten_login": BOTH,
    "doors.deleted_user": BOTH,
    "doors.erased_user": BOTH,
    "doors.terminal": ONE,
    "doors.denied_neighbour": ONE,
    "copies.later_queue": BOTH,
    "copies.later_denial": BOTH,
    "copies.expiring_queue": ONE,
    "copies.closed_letters": BOTH,
    "copies.closed_queues": ONE,
    "copies.failing_letters": ONE,
    "copies.shared_names": BOTH,
    "copies.shared_retries": ONE,
    "copies.redeclared_queue": ONE,
    "copies.mirrored_letters": ONE,
    "messages.forgotten_settings": BOTH,
    "messages.early_retention": BOTH,
    "messages.recreated_topic": BOTH,
    "messages.previews": BOTH,
    "messages.deleted_policy": BOTH,
    "messages.tiered_delays": ONE,
    "messages.short_transaction": ONE,
    "messages.clean_close": ONE,
    "claims.shared_queue": BOTH,
        "claims.deleted_queue": BOTH,
    "claims.abandoned_queue": ONE,
    "claims.stuck_message": BOTH,
    "claims.trimmed_queue": ONE,
    "claims.low_priority": ONE,
    "claims.abandoned_group": ONE,
    "claims.tiered_session": ONE,
    "claims.waiting_record": THREE,
    "claims.absent_device": THREE,
    "claims.later_ttl": ONE,
    "claims.full_retained": ONE,
    "claims.unconfirmed": ONE,
    "claims.point_in_time": ONE,
    "claims.restored_stream": ONE,
    "claims.late_subscriber": ONE,
    "advice.mosquitto_options": ONE,
    "advice.forgotten_secure": ONE,
    "advice.mosquitto_size": ONE,
    "advice.restored_cluster": ONE,
    "advice.new_addresses": THREE,
}


WAITING_FOR_RETENTION = {f"claims.{it}" for it in ("abandoned_group", "absent_device", "low_priority", "tiered_session", "trimmed_queue",
                                                  "waiting_record")}


@pytest.fixture
def lab_class():
    return load("faults.slips", "site.Site")


@cases(CHECKS, ci=CHECKS.keys() - WAITING_FOR_RETENTION)
def test_slips(cluster, check):
    load("faults.slips", check)(cluster)
