"""An authority that is not the chart's, made with OpenSSL."""

from pathlib import Path

from harness import install
from packages.helm.chart import Json, output_of

NEW_KEY = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "90"]
USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


def create(folder: Path) -> dict[str, bytes]:
    """The content of a secret for `tls.authoritySecret`."""
    install.need("openssl", "openssl")
    # Python's clients refuse an authority without a key usage.
    output_of(*NEW_KEY, "-subj", "/CN=Company", "-addext", "keyUsage=critical,keyCertSign",
              "-keyout", folder / "ca.key", "-out", folder / "ca.crt")
    return {"tls.key": (folder / "ca.key").read_bytes(), "tls.crt": (folder / "ca.crt").read_bytes()}


def issue(folder: Path, wanted: Json) -> dict[str, bytes]:
    """The content of the secret that cert-manager would make for the `spec` of a Certificate."""
    authority = create(folder)
    hosts = [*(f"DNS:{it}" for it in wanted["dnsNames"]), *(f"IP:{it}" for it in wanted.get("ipAddresses", ()))]
    subject = f"/O={wanted['subject']['organizations'][0]}"
    usages = [USAGES[it] for it in wanted["usages"] if it in USAGES]
    output_of(*NEW_KEY, "-subj", subject, "-CA", folder / "ca.crt", "-CAkey", folder / "ca.key",
              "-addext", f"subjectAltName={','.join(hosts)}", "-addext", f"extendedKeyUsage={','.join(usages)}",
              "-addext", "basicConstraints=critical,CA:FALSE", "-keyout", folder / "tls.key", "-out", folder / "tls.crt")
    return {name: (folder / name).read_bytes() for name in ("tls.key", "tls.crt")} | {"ca.crt": authority["tls.crt"]}
