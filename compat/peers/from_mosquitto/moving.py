"""Imports the files of a real Mosquitto, and compares what the same devices can do at both brokers."""

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from harness.lab import PASSWORD, expect, until
from peers.from_mosquitto import mosquitto
from peers.from_mosquitto.clients import QUIET_SECONDS, V3, V5, Device, Lab, differences, settles
from peers.from_mosquitto.mosquitto import NEW_HASH, OLD_HASH

USERS = {"hub": ("hub's secret", NEW_HASH), "sensor": ("s3ns:or$", OLD_HASH), "panel": ("pässwort", NEW_HASH),
         "Küche 1": ("a b", OLD_HASH), "guest@example.com": ("guest", NEW_HASH), "idle": ("idle", NEW_HASH)}
RULES = """\
# For anonymous clients.
topic read public/#

user hub
topic #
topic read $SYS/#
topic deny vault/#

user sensor
topic write home/+/temp
topic read home/commands

user panel
topic read home/#
topic deny home/bedroom/#
topic readwrite home/living room/light

user Küche 1
topic home/kitchen/#

user guest@example.com
topic read home/+/temp

pattern readwrite users/%u/#
pattern write clients/%c/state
pattern read inbox-%u/#
pattern deny firmware/%u/key
"""
NAMES = ["home/kitchen/temp", "home/bedroom/temp", "home/commands", "home/living room/light", "home", "vault/key", "public/news",
         "users/sensor/a", "users/panel", "users/Küche 1/a", "clients/sensor-writer/state", "inbox-panel/a", "/home"]
Knock = Callable[..., Device]


def observe(knock: Knock, version: int) -> dict[str, Any]:
    """What each user can do at one broker."""
    def join(user: str, role: str, **options: Any) -> Device:
        return knock(f"{user}-{role}", user, USERS[user][0], version=version, **options)

    seen: dict[str, Any] = {}
    readers = {user: join(user, "reader") for user in USERS}
    for user, reader in readers.items():
        seen[f"the login of {user}"] = reader.is_in
        seen[f"the codes of {user}"] = reader.codes("#", "vault/#")
    for user in USERS:
        writer = join(user, "writer")
        for turn, name in enumerate(NAMES):
            # Paho does not show the reason of a PUBREC.
            seen[f"{user} writes {name}"] = writer.publish(name, user, 1 if version == V5 else 1 + turn % 2)
        writer.leave()
    for name in ("home/hall/temp", "home/commands"):
        dying = join("sensor", f"will-{len(name)}", will=name)
        seen[f"a login with a will for {name}"] = dying.is_in
        dying.vanish()
    hub = join("hub", "keeper")
    for name in ("home/attic/temp", "home/bedroom/lamp"):
        hub.publish(name, "kept", retain=True)
    until("the will", lambda: "home/hall/temp=gone" in readers["hub"].heard())
    late = join("panel", "late")
    seen["the codes of a late reader"] = late.codes("+/#")
    time.sleep(QUIET_SECONDS)
    for user, reader in (readers | {"a late reader": late}).items():
        seen[f"{user} gets"] = reader.heard()
        reader.leave()
    for name in ("home/attic/temp", "home/bedroom/lamp"):
        hub.publish(name, "", retain=True)
    hub.leave()
    return seen


def strangers(knock: Knock) -> dict[str, Any]:
    """Who else gets in."""
    logins = [("", ""), ("hub", "wrong"), ("sensor", ""), ("Hub", USERS["hub"][0]), ("nobody", "guest")]
    return {f"the login {it}": knock("stranger", *it).is_in for it in logins}


def moving(lab: Lab) -> None:
    """The same devices with the same passwords get the same answers and messages."""
    folder = lab.work / "mosquitto"
    for user, (password, scheme) in USERS.items():
        mosquitto.add_user(folder / "passwd", user, password, scheme)
    (folder / "acl").write_text(RULES, encoding="utf-8")
    port = mosquitto.start(lab, folder, f"allow_anonymous false\npassword_file {folder}/passwd\nacl_file {folder}/acl\nmax_keepalive 900\n")
    lab.start_with_logins()
    before, command = lab.walser("acl", "list"), ("mqtt", "import", str(folder / "mosquitto.conf"))
    plan = lab.walser(*command, "--dry-run")
    expect("the rules after a dry run", lab.walser("acl", "list"), before)
    expect("a login after a dry run", lab.knock("early", "hub", USERS["hub"][0]).is_in, False)
    expect("the settings", plan["settings"], [f"mqtt.listeners=127.0.0.1:{port}", "allow.insecure.listeners=true"])
    expect("what the notes leave out", [it for it in ("anonymous", "max_keepalive", "TLS") if it not in str(plan["notes"])], [])
    expect("the import", lab.walser(*command), plan)
    expect("what a second import adds", lab.walser(*command)["added"], 0)
    found, wanted = ({f"{title}: {what}": it for title, version in (("3.1.1", V3), ("5", V5)) for what, it in observe(knock, version).items()}
                     | strangers(knock) for knock in (lab.knock, partial(lab.knock, port=port)))
    expect("whether Mosquitto has delivered", "home/kitchen/temp=sensor" in wanted["3.1.1: panel gets"], True)
    differences(found, wanted)


def compare_reach(lab: Lab, rules: str) -> None:
    """Compares which kinds of names one user reaches."""
    def reach(knock: Knock) -> dict[str, Any]:
        device = knock("home", "home")
        codes = device.codes("a/#", "$SYS/broker/uptime", "$share/g/b", "$aws/things/#")
        outcomes = [device.publish(it) for it in ("a/1", "b", "$aws/things/1")]
        time.sleep(QUIET_SECONDS)
        return {"the codes": codes, "the answers": outcomes, "the names": sorted({it.topic for it in device.got})}

    folder = lab.work / "mosquitto"
    mosquitto.add_user(folder / "passwd", "home", PASSWORD)
    (folder / "acl").write_text(rules)
    port = mosquitto.start(lab, folder, f"password_file {folder}/passwd\nsys_interval 1\n" + f"acl_file {folder}/acl\n" * bool(rules))
    lab.start_with_logins()
    lab.walser("mqtt", "import", str(folder / "mosquitto.conf"))
    differences(reach(lab.knock), reach(partial(lab.knock, port=port)))


def without_rules(lab: Lab) -> None:
    """Most homes have a password file and no ACL file. Their users may use all names, and read the figures."""
    compare_reach(lab, "")


def dollar_names(lab: Lab) -> None:
    """The rule `topic #` covers neither `$SYS` nor the names with a dollar sign that another user has."""
    compare_reach(lab, "user home\ntopic #\nuser thing\ntopic $aws/things/1\n")


def precedence(lab: Lab) -> None:
    """In Mosquitto, a user's own rule wins over a pattern that denies. Walser does the same, or the import names that line."""
    folder = lab.work / "mosquitto"
    for user in ("boss", "staff"):
        mosquitto.add_user(folder / "passwd", user, PASSWORD)
    (folder / "acl").write_text("user boss\ntopic #\npattern #\npattern deny vault/#\n")
    port = mosquitto.start(lab, folder, f"password_file {folder}/passwd\nacl_file {folder}/acl\n")
    lab.start_with_logins()
    is_named = "line 4 " in str(lab.walser("mqtt", "import", str(folder / "mosquitto.conf"))["notes"])
    found, wanted = ({it: lab.device(it, it, port=at, version=V5).publish("vault/key") for it in ("boss", "staff")} for at in (0, port))
    differences(found, wanted | ({"boss": "refused"} if is_named else {}))


def save(folder: Path, user: str, root: str, encoding: str, newline: str) -> Path:
    """A configuration with a folder of further options. `root` is where its files were on their own machine."""
    mosquitto.add_user(folder / "passwd", user, PASSWORD)
    slash = "\\" if "\\" in root else "/"
    texts = {"passwd": (folder / "passwd").read_text(),
             "mosquitto.conf": f"password_file {root}{slash}passwd\n# Für die Küche\n\ninclude_dir {root}{slash}conf.d \n",
             "conf.d/10-rules.conf": f"listener 1883\nacl_file {root}{slash}acl",
             "conf.d/README": "Any files placed in this directory that have a .conf ending will be loaded.\n",
             "acl": f"user {user}\n  topic readwrite {user}/#\ntopic deny {user}/secret\n"}
    (folder / "conf.d").mkdir()
    for name, text in texts.items():
        (folder / name).write_text(text, encoding=encoding, newline=newline)
    return folder / "mosquitto.conf"


def files(lab: Lab) -> None:
    """Files import in the forms that people save them in. A broken set of files changes nothing."""
    forms = {"container": ("/mosquitto/config", "utf-8", "\n"), "relative": (".", "utf-8", "\r\n"),
             "notepad": (r"C:\Program Files\mosquitto", "utf-8-sig", "\r\n"), "powershell": (r"C:\mosquitto", "utf-16", "\r\n"),
             "ansi": (r"C:\mosquitto", "cp1252", "\r\n")}
    lab.start_with_logins()
    found, devices = {}, {}
    for user, form in forms.items():
        done = lab.run("mqtt", "import", str(save(lab.work / user, user, *form)))
        if done.returncode:
            found[user] = [done.stderr]
            continue
        devices[user] = lab.device(user, user).subscribe("#")
        for name in (f"{user}/secret", "other", f"{user}/open"):
            devices[user].send(name)
    time.sleep(QUIET_SECONDS)
    before, file = lab.walser("acl", "list"), save(lab.work / "broken", "broken", ".", "utf-8", "\n")
    (file.parent / "acl").write_text("user broken\ntopic #\ntopic denny secret\n")
    expect("the exit code for a misspelt rule", lab.run("mqtt", "import", str(file)).returncode, 2)
    (file.parent / "acl").unlink()
    expect("the exit code for a missing file", lab.run("mqtt", "import", str(file)).returncode, 2)
    expect("the rules and the login afterwards", (lab.walser("acl", "list"), lab.knock("broken", "broken").is_in), (before, False))
    differences(found | {user: it.heard() for user, it in devices.items()}, {user: [f"{user}/open=x"] for user in forms})


def bridge(lab: Lab) -> None:
    """A bridge with default settings gets in without rights below $SYS, and carries each message once in both directions."""
    lab.start_with_logins()
    lab.admit("site", "--read --write --mqtt site/#")
    centre, folder = lab.device("centre", "admin").subscribe("site/#"), lab.work / "mosquitto"
    centre.send("site/plan", "kept", retain=True)
    port = mosquitto.start(lab, folder, f"allow_anonymous true\nconnection centre\naddress 127.0.0.1:{lab.ports['mqtt'][-1]}\n"
                                        f"remote_username site\nremote_password {PASSWORD}\ntopic site/# both 1\n")
    local = lab.device("local", port=port).subscribe("site/#")
    until("the retained message through the bridge", local.heard)
    local.send("site/up")
    centre.send("site/down")
    for device in (local, centre):
        settles(f"the messages of {device.name}", device.heard, ["site/down=x", "site/plan=kept", "site/up=x"])
    expect("how often the bridge has connected", (folder / "log").read_text().count("Connecting bridge"), 1)
