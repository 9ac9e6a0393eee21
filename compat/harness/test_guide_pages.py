"""The guide's runner finds the blocks and notes that are indented under the steps of a procedure."""

import pytest

from packages.guide import pages

pytestmark = pytest.mark.ci

PROCEDURE = """\
1. Start the node.

   <!-- runs on -->
   ```sh
   walser start \\
     --data-dir one
   ```

2. Ask for a topic that is missing.

   <!-- fails: 1 -->
   ```sh
   walser topic describe none
   ```
   ```output
   first

     third
   ```

10. Stop the node.

    <!-- stop: one -->
    <!-- not run: needs systemd -->
    ```sh
    systemctl stop walser
    ```
"""


def test_blocks_lose_only_the_indentation_of_their_step() -> None:
    start, describe, _, _ = pages.blocks("page.md", PROCEDURE)
    assert start.text == "walser start \\\n  --data-dir one\n"
    assert describe.output == "first\n\n  third\n"
    assert describe.where == "page.md:12"


def test_indented_notes_apply() -> None:
    start, describe, stop, skipped = pages.blocks("page.md", PROCEDURE)
    assert start.runs_on
    assert (describe.runs_on, describe.exit_code) == (False, 1)
    assert (stop.kind, stop.text) == ("stop", "one")
    assert skipped.not_run == "needs systemd"


def test_an_indented_block_needs_its_end() -> None:
    with pytest.raises(pages.BadPage, match="page.md:3: this block has no end"):
        pages.blocks("page.md", "1. Start.\n\n   ```sh\n   walser start\n")
