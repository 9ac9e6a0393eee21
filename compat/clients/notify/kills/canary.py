"""Plants faults through real nodes, to show that the witness collects what the rules need."""

from clients.notify.kills.witness import Witness
from clients.notify.scene import Scene, scenario
from clients.notify.servers.script import Reply
from harness.lab import expect


@scenario
def planted_faults(scene: Scene) -> None:
    """Requests behind the witness's back look like faults of the broker. Each has to make more rules object."""
    def objecting() -> set[str]:
        return {it.partition(":")[0] for it in witness.violations()}

    witness = Witness(scene, 1)
    (user,) = witness.users
    witness.consent(user, 3)
    scene.outside.wechat.script.plan(user.id, Reply(is_lost=True))
    message = witness.send(user, channels=["wechat", "hook"]) or {}
    expect("the objections without a fault", objecting(), set())
    user.accept()
    wanted = {"credits_add_up"}
    expect("the objections to a credit from nowhere", objecting(), wanted)
    scene.app(f"POST {user.route(message)}/resend", {"channel": "wechat"})
    wanted.add("at_most_once")
    expect("the objections to a second call of WeChat", objecting(), wanted)
    user.send(message["item"], channels=["hook"])
    wanted |= {"acknowledged_once", "inbox_once", "at_least_once"}
    expect("the objections to a second message for one request", objecting(), wanted)
