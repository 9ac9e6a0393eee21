"""The scenario for CI. It only waits for conditions, so a slow machine cannot fail it."""

from clients.notify.kills.steps import Trial
from clients.notify.scene import Scene, scenario
from clients.notify.servers.script import Reply
from harness.lab import expect


@scenario
def mail_webhook_and_kill(scene: Scene) -> None:
    """A notice reaches the inbox, a stream, Mailpit and a webhook. So does one whose leader dies during the webhook."""
    trial = Trial(scene, 0, ["hook", "mail"])
    scene.outside.hooks.script.plan(trial.user.id, Reply(before=trial.kill))
    trial.send(delay_ms=200)
    trial.survive()
    trial.send()
    expect("a send after the last credit", trial.witness.send(trial.user), None)
    trial.witness.judge()
