"""Random consents, sends, cancels and broadcasts while nodes die. The seed fixes the choices, but not the timing."""

import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from clients.notify.api import Json
from clients.notify.kills.leaders import revive
from clients.notify.kills.witness import CHANNELS, Witness
from clients.notify.scene import LATER, Scene, User, scenario
from harness.lab import expect

USERS, CLIENTS, KILLS = 16, 6, 6


def work(witness: Witness, choices: random.Random, is_over: threading.Event) -> None:
    """One client. It cancels only its own messages, and each at most once."""
    recent: list[tuple[User, Json]] = []
    while not is_over.wait(choices.uniform(0, 0.06)):
        user = choices.choice(witness.users)
        (action,) = choices.choices(["consent", "send", "cancel", "broadcast"], [45, 38, 15, 2])
        options: Json = {"channels": [it for it in CHANNELS if choices.random() < 0.3],
                         "delay_ms": choices.choice([0, 0, 30, 100, 500, 2000])}
        is_far, is_by_item = choices.random() < 0.1, choices.random() < 0.5
        if action == "consent":
            witness.consent(user)
        elif action == "broadcast":
            witness.broadcast(**options)
        elif action == "cancel" and recent:
            witness.cancel(*recent.pop(), is_by_item)
        elif action == "send" and (message := witness.send(user, **options | (LATER if is_far else {}))):
            recent.append((user, message))


@scenario
def random_load(scene: Scene) -> None:
    """The rules hold for all users after the kills. In a cluster each node dies in turn."""
    witness, is_over, choices = Witness(scene, USERS), threading.Event(), random.Random(scene.seed)
    nodes = choices.sample(scene.lab.nodes, len(scene.lab.nodes))
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(work, witness, random.Random(f"{scene.seed} {it}"), is_over) for it in range(CLIENTS)]
        try:
            for turn in range(KILLS):
                time.sleep(choices.uniform(1, 3))
                with witness.disturbance():
                    nodes[turn % len(nodes)].kill()
                    time.sleep(choices.uniform(0, 2))
                    revive(scene.lab)
        finally:
            is_over.set()
        for client in clients:
            client.result()
    witness.judge()
    accounts = witness.history.accounts.values()
    seen = Counter(it.state for account in accounts for it in account.stored)
    seen.update({"too late": sum(len(it.too_late) for it in accounts), "broadcasts": len(witness.history.broadcasts)})
    seen.update({channel: sum(len(it.arrived[channel]) for it in accounts) for channel in CHANNELS})
    print(f"    seed {scene.seed}, {KILLS} kills: {', '.join(f'{count} {what}' for what, count in seen.items())}", flush=True)
    expect("what the load never met", [it for it in ("sent", "cancelled", "waiting", "too late", *CHANNELS) if not seen[it]], [])
