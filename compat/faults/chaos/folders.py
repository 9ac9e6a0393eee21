"""What happens to the folder of a node: it is emptied, copied, or replaced by an older copy.

Owns: files only. The caller makes sure that the node does not write meanwhile.
"""

import os
import shutil
from pathlib import Path


def wipe(folder: Path) -> None:
    """Removes everything in a folder."""
    for path in folder.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


class Backup:
    """A copy of a folder, which can be restored once.

    A backup program restores into new files. A snapshot of a block device brings back the very files of that time, with
    their inode numbers and birth times. To imitate it (`in_place`), hard links keep those files alive, even if the node
    deletes or replaces them, and the restore writes the old contents into them.
    """

    def __init__(self, folder: Path, store: Path, in_place: bool) -> None:
        self._folder, self._store = folder, store
        self._links = folder.with_name("links") if in_place else None
        shutil.copytree(folder, store)
        if self._links is not None:
            shutil.copytree(folder, self._links, copy_function=os.link)

    def restore(self) -> None:
        """Gives the folder the contents and modification times of the copy, and discards the copy."""
        wipe(self._folder)
        if self._links is not None:
            for path in self._links.iterdir():
                path.rename(self._folder / path.name)
            self._links.rmdir()
        shutil.copytree(self._store, self._folder, dirs_exist_ok=True)
        shutil.rmtree(self._store)
