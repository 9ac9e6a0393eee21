"""A static broker is refused where a library has to inject faults."""

import subprocess

import pytest

from harness import preload

pytestmark = pytest.mark.ci


def compiled(binary, *flags):
    subprocess.run(["cc", *flags, "-xc", "-o", binary, "-"], input=b"int main(void) { return 0; }", check=True)
    return binary


def test_only_a_dynamic_binary_is_accepted(tmp_path):
    preload.require_dynamic(compiled(tmp_path / "dynamic"))

    with pytest.raises(ValueError, match="is static"):
        preload.require_dynamic(compiled(tmp_path / "static", "-static"))
