"""S9: the leader of a user's partition dies at each step between the due time and the delivery."""

import threading

from clients.notify.api import Json, now_ms, sleep_until
from clients.notify.kills.leaders import leader_of, revive
from clients.notify.kills.witness import CHANNELS, Witness
from clients.notify.scene import LATER, Scene, scenario
from clients.notify.servers.script import Reply
from harness.lab import PATIENCE_SECONDS, expect


class Trial:
    """One user with a delivered, a cancelled and a waiting message and some credits, and the node that is to die."""

    def __init__(self, scene: Scene, credits: int, channels: list[str] = CHANNELS) -> None:
        self.scene, self.channels, self.witness = scene, channels, Witness(scene, 1)
        (self.user,) = self.witness.users
        self.witness.consent(self.user, credits + 4)
        self.send()
        self.send(**LATER)
        self.witness.cancel(self.user, self.send(**LATER))
        self.witness.judge()
        self._victim, self._is_dead = leader_of(self.user), threading.Event()

    def send(self, **options: int) -> Json:
        """Sends through the trial's channels."""
        message = self.witness.send(self.user, channels=self.channels, **options)
        if message is None:
            raise RuntimeError("a send was refused although the user has a credit")
        return message

    def kill(self) -> None:
        """Sends SIGKILL to the leader. Any thread may call it."""
        self._victim.kill()
        self._is_dead.set()

    def survive(self) -> None:
        """Applies the rules after the kill. A cluster has to serve without the node, and a single node restarts."""
        expect("whether the step came", self._is_dead.wait(2 * PATIENCE_SECONDS), True)
        if len(self.scene.lab.nodes) == 1:
            revive(self.scene.lab)
        self.witness.judge()

    def finish(self) -> None:
        """Applies the rules after the kill, and again with a new message when the node leads again."""
        try:
            self.survive()
        finally:
            revive(self.scene.lab)
        self.send()
        self.witness.judge()


def during_attempt(scene: Scene, channel: str, is_answered: bool) -> None:
    """The leader dies when a channel's server has the whole request, or when that server has just answered."""
    trial = Trial(scene, 1)
    server = scene.outside.relay if channel == "mail" else scene.outside.hooks if channel == "hook" else scene.outside.wechat
    server.script.plan(trial.user.id, Reply(after=trial.kill) if is_answered else Reply(before=trial.kill))
    message = trial.send(delay_ms=200)
    trial.finish()
    if not is_answered:
        arrivals = [it for it, _ in trial.witness.history.accounts[trial.user.id].arrived[channel] if it == message["item"]]
        expect("the state, and whether the message came again", [trial.user.delivery(message, channel)["state"], len(arrivals) > 1],
               ["unknown", False] if channel == "wechat" else ["delivered", True])


@scenario
def kill_before_due(scene: Scene) -> None:
    """The next leader sends what the dead one had acknowledged, and not what it had cancelled."""
    trial = Trial(scene, 3)
    messages = [trial.send(delay_ms=it) for it in (500, 3000, 3000)]
    trial.witness.cancel(trial.user, messages[2])
    trial.kill()
    trial.finish()


@scenario
def kill_around_due(scene: Scene) -> None:
    """A message falls due in each millisecond around the kill, so the kill finds messages at all stages of their write."""
    trial = Trial(scene, 40)
    moment = now_ms() + 3000
    for offset in range(-30, 10):
        trial.send(at=moment + offset)
    sleep_until(moment)
    trial.kill()
    trial.finish()


@scenario
def kill_in_webhook(scene: Scene) -> None:
    """A webhook without an answer comes again."""
    during_attempt(scene, "hook", is_answered=False)


@scenario
def kill_after_webhook(scene: Scene) -> None:
    """An answered webhook may come again, with the same id."""
    during_attempt(scene, "hook", is_answered=True)


@scenario
def kill_in_mail(scene: Scene) -> None:
    """A mail without an answer comes again."""
    during_attempt(scene, "mail", is_answered=False)


@scenario
def kill_after_mail(scene: Scene) -> None:
    """An answered mail may come again, with the same id."""
    during_attempt(scene, "mail", is_answered=True)


@scenario
def kill_in_wechat(scene: Scene) -> None:
    """A call without an answer becomes `unknown`, and is not repeated."""
    during_attempt(scene, "wechat", is_answered=False)


@scenario
def kill_after_wechat(scene: Scene) -> None:
    """An answered call is not repeated."""
    during_attempt(scene, "wechat", is_answered=True)
