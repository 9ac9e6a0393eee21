"""Three nodes: with the cluster's own authority, and with the certificates of another one."""

import re
import ssl

from harness import brokers
from tools.admin.tools import expect, until
from tools.security.shell import Shell, same

DENIED, UNREACHABLE = 4, 3


def managed(shell: Shell) -> None:
    """An open cluster gets TLS and a login. Its records, users and rules then survive kill -9."""
    shell.start("a", "")
    for name in "bc":
        shell.start(name, f"--join {shell.address}")
    shell.walser("topic produce orders", "before\n")
    shell.settle()
    shell.kill()

    shell.spawn("a", "--secure")
    until("the authority exists", (shell.work / "a/security/address").exists)
    for name in "bc":
        shell.spawn(name, f"--join {shell.walser('cluster token --data-dir a')}")
    password, = re.findall(r"password +(\w+)", "".join(map(shell.said, "abc")))
    shell.walser("topic list", code=UNREACHABLE)
    shell.login |= {"WALSER_CA": "a/security/ca.pem", "WALSER_USER": "admin", "WALSER_PASSWORD": password}
    shell.walser("user create app --password-stdin", "\ufeffpässword \r\n")
    shell.walser("acl allow app --read --write --topic orders* --group orders*")
    shell.settle()

    shell.kill("a")
    app = f"--user app -b 127.0.0.1:{shell.ports['b']}"
    shell.walser(f"topic produce orders {app}", "after\n", WALSER_PASSWORD="pässword ")
    shell.walser(f"topic produce other {app}", "after\n", DENIED, WALSER_PASSWORD="pässword ")
    same("a password at the second start", "password  " in shell.start("a", "--secure"), False)
    read = shell.walser(f"topic consume orders --group orders --from start --max 2 {app}", WALSER_PASSWORD="pässword ")
    same("the records", read, "before\nafter\n")
    expect(shell.walser("acl test app write orders"), "yes: allow User:app write on topic orders*")

    before = shown(shell)
    shell.walser("cert renew --data-dir a")
    until("the new certificate is in use", lambda: shown(shell) != before)
    for pattern in ("security/ca-key.pem", "security/node.pem", "security/audit.log", "__cluster_metadata/*.log"):
        same(f"the modes of {pattern}", {path.stat().st_mode & 0o777 for path in shell.work.glob(f"?/{pattern}")}, {0o600})
    written = [path for pattern in ("security", "__cluster_metadata") for path in shell.work.glob(f"?/{pattern}/*")]
    same("files with the password", [path for path in written if password.encode() in path.read_bytes()], [])


def own(shell: Shell) -> None:
    """Kafka's settings, with PKCS#12 from OpenSSL and keytool, and with an encrypted key in PEM."""
    shell.certify("ca", "/CN=Example CA")
    for name in ("a", "b", "c", "Ops", "guest"):
        shell.certify(name, f"/O=Example, Inc./CN={name}", 10 if name == "a" else 100)
    shell.run("keytool", "-importcert", "-noprompt", "-file", "ca.crt", "-keystore", "trust.jks", "-storepass", "changeit")
    key = shell.run("openssl", "pkcs8", "-topk8", "-in", "c.key", "-passout", "pass:changeit")
    (shell.work / "c.pem").write_text(key + (shell.work / "c.crt").read_text(), "utf-8-sig", newline="\r\n")
    stores = {"ssl.truststore.location": "trust.jks"}
    stores |= {f"ssl.{part}.password": "changeit" for part in ("truststore", "keystore", "key")}
    shell.write("server.properties", stores | {
        "listeners": "SSL://127.0.0.1:9093", "security.inter.broker.protocol": "SSL", "ssl.client.auth": "required",
        "ssl.principal.mapping.rules": r"RULE:^CN=(.*),O=Example., Inc.$/$1/L,DEFAULT",
        "super.users": "User:a;User:b;User:c;User:ops",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    })
    with_keys = "--config server.properties --set listener.name.ssl.ssl.keystore.location="
    refusal = shell.walser(f"start --port 0 {with_keys}a.p12 --set ssl.keystore.password=hunter2", code=2)
    same(f"cause and password in {refusal}", ("password is wrong" in refusal, "hunter2" in refusal), (True, False))
    shell.start("a", f"{with_keys}a.p12")
    shell.start("b", f"{with_keys}b.p12 --join {shell.address}")
    shell.start("c", f"{with_keys}c.pem --join {shell.address}")

    def client(name: str, version: str) -> str:
        settings = {"security.protocol": "SSL", "ssl.keystore.location": f"{name}.p12", "ssl.enabled.protocols": version}
        return shell.write(f"{name}.properties", stores | settings)

    shell.login["WALSER_COMMAND_CONFIG"] = client("Ops", "TLSv1.2")
    shell.walser("topic create t --replication-factor 3")
    shell.walser("topic produce t", "one\n")
    shell.walser(f"topic produce t --command-config {client('guest', 'TLSv1.3')}", "two\n", DENIED)
    same("a password among the settings", "changeit" in shell.walser("config list --broker 1"), False)

    shell.said("a", "a certificate expires soon")
    expect(shell.walser("cluster status"), "of node 1 expires within 10 days")
    (shell.work / "a.p12").write_text("half written")
    shell.said("a", "the old ones stay in use")
    shell.settle()
    shell.certify("a", "/O=Example, Inc./CN=a")
    until("the warning is gone", lambda: "certificate" not in str(shell.json("cluster status")["warnings"]))


def issued(shell: Shell) -> None:
    """Certificates without a subject and only for servers, of which another service has one too."""
    shell.certify("ca", "/CN=Example CA")
    for name, host in (("a", "a.kafka.test"), ("b", "b.kafka.test"), ("c", "shop.test")):
        shell.certify(name, "/", hosts=f"DNS:{host},IP:127.0.0.1", usage="serverAuth")
    shell.certify("d", "/CN=ops", hosts="DNS:ops.test,IP:127.0.0.1", usage="serverAuth")
    shell.write("server.properties", {"listeners": "SASL_SSL://127.0.0.1:9093", "ssl.truststore.location": "ca.crt",
                                    "ssl.keystore.password": "changeit", "super.users": "User:admin;User:CN=ops"})

    def line(name: str, hosts: str) -> str:
        join = f"--join {shell.address}" if name != "a" else ""
        return f"--config server.properties --set ssl.keystore.location={name}.p12 --set cluster.node.hosts={hosts} {join}"

    shell.start("a", line("a", ""))
    shell.spawn("c", line("c", ""))
    shell.said("a", "is not a node; if it should be, cover its host with cluster.node.hosts")
    shell.said("c", "refuse this one")
    shell.kill()
    for name in "ab":
        shell.start(name, line(name, "*.kafka.test"))
    expect(shell.walser(f"start --data-dir c --port 0 {line('c', '*.kafka.test')}", code=2), "set cluster.node.hosts")
    shell.spawn("c", line("c", "shop.test"))
    shell.said("a", "is not a node")
    # A super user's name makes no node of a certificate that is not for clients.
    shell.spawn("d", line("d", "ops.test"))
    shell.said("a", "CN=ops")
    shell.said("d", "refuse this one")


def front_ends(shell: Shell) -> None:
    """HTTP demands the client certificate that the Kafka listener does, unless a setting says otherwise."""
    plain, secure = (f"127.0.0.1:{brokers.free_port()}" for _ in range(2))
    line = (f"--secure --set listener.name.sasl_ssl.ssl.client.auth=required --set admin.password=secret "
            f"--set http.listeners={plain},https://{secure}")

    def topics(url: str, *options: str) -> str:
        return shell.run("curl", "-s", "--noproxy", "*", "--cacert", "a/security/ca.pem", "-u", "admin:secret", *options,
                       f"{url}/api/v1/topics")

    shell.start("a", line)
    shell.walser("cert issue app app.pem --data-dir a")
    for url in (f"http://{plain}", f"https://{secure}"):
        expect(topics(url), "client certificate")
    expect(topics(f"https://{secure}", "--cert", "app.pem"), '"items"')
    expect(topics(f"http://{plain}"), "http.allow.weaker.login")
    shell.kill()
    shell.start("a", f"{line} --set http.allow.weaker.login=true")
    expect(topics(f"http://{plain}"), '"items"')


def shown(shell: Shell) -> str:
    """The certificate that the first node shows."""
    return ssl.get_server_certificate(("127.0.0.1", shell.ports["a"]))
