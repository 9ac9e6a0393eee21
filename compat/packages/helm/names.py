"""Stands in for the cluster's DNS and for external-dns. It answers from the Services and their real EndpointSlices."""

import socket
import struct
import threading
from collections import defaultdict

from packages.helm.chart import NAMESPACE, Json
from packages.helm.machine import HOST

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
OUTSIDE_NAME = "external-dns.alpha.kubernetes.io/hostname"
HEADER_BYTES = 12
TYPE_ADDRESS = 1
# The flags of an authoritative answer, and the code for an unknown name.
ANSWER = 0x8580
NO_SUCH_NAME = 3


class Names:
    """A DNS server on the machine's address."""

    def __init__(self) -> None:
        self.addresses: dict[str, list[str]] = {}
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((HOST, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def update(self, services: list[Json], slices: list[Json]) -> None:
        found = defaultdict(list)
        headless = set()
        for service in services:
            name = service["metadata"]["name"]
            if service["spec"]["clusterIP"] == "None":
                headless.add(name)
            else:
                found[f"{name}.{DOMAIN}"].append(service["spec"]["clusterIP"])
            if outside := service["metadata"].get("annotations", {}).get(OUTSIDE_NAME):
                found[outside].extend(it["ip"] for it in service["status"]["loadBalancer"].get("ingress", ()))

        for part in slices:
            name = part["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in part["endpoints"] or ():
                if name in headless and endpoint["conditions"]["ready"]:
                    found[f"{name}.{DOMAIN}"].extend(endpoint["addresses"])
                    if "hostname" in endpoint:
                        found[f"{endpoint['hostname']}.{name}.{DOMAIN}"].extend(endpoint["addresses"])
        self.addresses = dict(found)

    def serve(self) -> None:
        while True:
            query, sender = self.socket.recvfrom(512)
            self.socket.sendto(self.answer(query), sender)

    def answer(self, query: bytes) -> bytes:
        labels = []
        position = HEADER_BYTES
        while length := query[position]:
            labels.append(query[position + 1:position + 1 + length].decode().lower())
            position += 1 + length
        question = query[HEADER_BYTES:position + 5]
        kind = int.from_bytes(question[-4:-2])

        known = self.addresses.get(".".join(labels), [])
        addresses = known if kind == TYPE_ADDRESS else []
        header = query[:2] + struct.pack(">5H", ANSWER if known else ANSWER | NO_SUCH_NAME, 1, len(addresses), 0, 0)
        # Each record points at the name in the question, and lasts for a second.
        record = struct.pack(">3HIH", 0xC000 | HEADER_BYTES, TYPE_ADDRESS, 1, 1, 4)
        return header + question + b"".join(record + socket.inet_aton(it) for it in addresses)
