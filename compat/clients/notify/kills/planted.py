"""Faults that the rules must find. Each is planted into a copy of a correct history before every run."""

from collections.abc import Callable
from dataclasses import replace

from clients.notify.kills import accounting
from clients.notify.kills.accounting import Account, History, Stored
from harness.history import Trial, prove_rules
from harness.lab import expect


def correct() -> History:
    """One user with a sent, a cancelled, a waiting and a broadcast message. A webhook and a mail came twice."""
    return History({"ada": Account(
        credits_given=5, acknowledged={"sent": "1", "cancelled": "2", "far": "3"}, cancelled={"cancelled"}, too_late={"sent"},
        far={"far"}, credits_free=2, inbox=["sent", "all"], stream=["sent", "all"],
        stored=[Stored("sent", "1", "sent", {"hook": "delivered", "mail": "delivered", "wechat": "delivered"}),
                Stored("cancelled", "2", "cancelled", {"hook": "cancelled"}), Stored("far", "3", "waiting", {"hook": "pending"}),
                Stored("all", "4", "sent", {"wechat": "unknown"})],
        arrived={"hook": [("sent", "msg_1")] * 2, "mail": [("sent", "<1@a>")] * 2, "wechat": [("sent", ""), ("all", "")]},
    )}, {"all": (1, False)})


# The rule that has to object, by the fault.
FAULTS: dict[str, tuple[str, Callable[[Account], object]]] = {
    "an acknowledged message is lost": ("acknowledged_once", lambda it: it.stored.pop(2)),
    "a repeated send is stored twice": ("acknowledged_once", lambda it: it.stored.append(replace(it.stored[2], id="5"))),
    "a refused send is stored": ("acknowledged_once", lambda it: it.acknowledged.pop("far")),
    "a cancelled message is sent": ("answers_hold", lambda it: setattr(it.stored[1], "state", "sent")),
    "a due message still waits": ("answers_hold", lambda it: it.far.clear()),
    "a cancel of a waiting message is too late": ("answers_hold", lambda it: it.too_late.add("far")),
    "the inbox lacks a notice": ("inbox_once", lambda it: it.inbox.pop()),
    "the inbox has a notice twice": ("inbox_once", lambda it: it.inbox.append("sent")),
    "the inbox has a cancelled message": ("inbox_once", lambda it: it.inbox.append("cancelled")),
    "the stream has a gap": ("stream_once", lambda it: it.stream.pop(0)),
    "the stream repeats a notice": ("stream_once", lambda it: it.stream.append("all")),
    "the stream has another order": ("stream_once", lambda it: it.stream.reverse()),
    "a credit is lost": ("credits_add_up", lambda it: setattr(it, "credits_free", 1)),
    "a credit pays twice": ("credits_add_up", lambda it: setattr(it, "credits_free", 3)),
    "a cancelled message reaches a webhook": ("only_sent_arrive", lambda it: it.arrived["hook"].append(("cancelled", "msg_2"))),
    "a webhook never arrives": ("at_least_once", lambda it: it.arrived["hook"].clear()),
    "a webhook has a second id": ("at_least_once", lambda it: it.arrived["hook"].append(("sent", "msg_9"))),
    "a mail has a second id": ("at_least_once", lambda it: it.arrived["mail"].append(("sent", "<1@b>"))),
    "WeChat gets a delivered message twice": ("at_most_once", lambda it: it.arrived["wechat"].append(("sent", ""))),
    "WeChat gets an unknown message twice": ("at_most_once", lambda it: it.arrived["wechat"].append(("all", ""))),
    "WeChat lacks a delivered message": ("at_most_once", lambda it: it.arrived["wechat"].pop(0)),
    "a broadcast loses a recipient": ("broadcasts_counted", lambda it: it.stored.pop()),
}


def check() -> int:
    """Fails unless the rules accept the correct history and find each fault. Returns the number of faults."""
    expect("the rules without a fault", {it.__name__ for it in accounting.RULES} - {rule for rule, _ in FAULTS.values()}, set())

    trials = {}
    for fault, (rule, plant) in FAULTS.items():
        history = correct()
        plant(history.accounts["ada"])
        trials[fault] = Trial(rule, {it.partition(":")[0] for it in accounting.violations(history)})
    return prove_rules(accounting.violations(correct()), trials)
