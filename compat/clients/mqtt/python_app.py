"""The application of `apps.py` with Paho for Python."""

import sys
import threading
from urllib.parse import urlparse

from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

url, is_new, client_id = urlparse(sys.argv[1]), sys.argv[2] == "5", sys.argv[3]
answered, printing = threading.Semaphore(0), threading.Lock()


def say(line: str) -> None:
    """Prints a whole line."""
    with printing:
        print(line, flush=True)


client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id, clean_session=None if is_new else False,
                     protocol=mqtt.MQTTv5 if is_new else mqtt.MQTTv311, transport="websockets" if url.scheme == "ws" else "tcp")
client.on_connect = lambda *_: say("ready")
client.on_subscribe = client.on_publish = lambda *_: answered.release()
client.on_message = lambda _client, _data, it: say(f"got {it.topic} {it.payload.decode()} {it.qos} {int(it.retain)}")
client.reconnect_delay_set(1, 1)
properties = Properties(PacketTypes.CONNECT)
properties.SessionExpiryInterval = 3600
client.connect(url.hostname, url.port, **({"clean_start": False, "properties": properties} if is_new else {}))
client.loop_start()
for command in sys.stdin:
    verb, name, qos, *rest = command.split()
    if verb == "sub":
        client.subscribe(name, int(qos))
    else:
        client.publish(name, rest[1], int(qos), rest[0] == "1")
    answered.acquire()
    say("done")
