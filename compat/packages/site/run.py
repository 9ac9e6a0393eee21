"""Builds the manual as a site with a search, into target/site, and checks every link; `cargo xtask site` runs it.

docs/README.md is the table of contents. A README.md that it names brings the pages of its folder along.
"""

import os
import re
import shutil
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from harness import install
from harness.lab import from_conda

MDBOOK = "mdbook=0.5.2"
ROOT: Path = install.ROOT
CONTENTS = ROOT / "docs" / "README.md"
WORK: Path = install.RUNS / "site"
SITE = ROOT / "target" / "site"
LINK = re.compile(r"\[((?:[^\[\]]|\[\])*)\]\(([^\s():#]+)(#[^\s()]*)?\)")
# Without its preprocessors, mdBook keeps the name of a README.md, so links to one work.
SETTINGS = '[book]\ntitle = "Walser"\n[build]\nuse-default-preprocessors = false\n[output.html]\nprint.enable = false\nfold.enable = true\n'


def title(page: Path) -> str:
    """The first heading."""
    return next(it[2:] for it in page.read_text("utf-8").splitlines() if it.startswith("# "))


def summary() -> tuple[str, list[Path]]:
    """mdBook's table of contents, and the pages in it."""
    lines: list[str] = []
    pages: list[Path] = []

    def add(prefix: str, name: str, page: Path) -> None:
        lines.append(f"{prefix}[{name}]({page.relative_to(ROOT)})")
        pages.append(page)

    add("", "Walser", ROOT / "README.md")
    add("", "Contents", CONTENTS)
    for line in CONTENTS.read_text("utf-8").splitlines():
        if line.startswith("## "):
            lines.append(f"\n{line[1:]}\n")
        for name, path, _ in LINK.findall(line) if line.startswith("- ") else []:
            page = (CONTENTS.parent / path).resolve()
            add("- ", name[0].upper() + name[1:], page)
            for other in sorted(page.parent.glob("*.md")) if page.name == "README.md" else []:
                if other != page:
                    add("  - ", title(other), other)
    return "\n".join(lines) + "\n", pages


def stage(page: Path, pages: list[Path]) -> None:
    """Copies a page with its pictures and results. A link into the source code becomes its text."""
    def copy(file: Path) -> Path:
        place = WORK / "src" / file.relative_to(ROOT)
        place.parent.mkdir(parents=True, exist_ok=True)
        return Path(shutil.copy(file, place))

    def link(found: re.Match[str]) -> str:
        target = (page.parent / found[2]).resolve()
        if target in pages or not target.exists():
            return found[0]
        if target.is_file() and target.suffix != ".md" and target.is_relative_to(CONTENTS.parent):
            copy(target)
            return found[0]
        return found[1]

    copy(page).write_text(LINK.sub(link, page.read_text("utf-8")), "utf-8")


class Page(HTMLParser):
    """The anchors and the links of a built page."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str | None] = set()
        self.links: list[str] = []
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        named = dict(attrs)
        self.anchors.add(named.get("id"))
        if tag in ("a", "img") and (link := named.get("href") or named.get("src")):
            self.links.append(link)


def broken(site: Path, pages: list[Path]) -> list[str]:
    """The links of these built pages that lead to no file or to no anchor."""
    parsed = {it: Page(it) for it in site.rglob("*.html")}
    found = []
    for page in pages:
        for link in (it for it in map(urlsplit, parsed[page].links) if not it.scheme):
            target = Path(os.path.normpath(page.parent / unquote(link.path))) if link.path else page
            if not target.exists() or (link.fragment and target in parsed and unquote(link.fragment) not in parsed[target].anchors):
                found.append(f"{page.relative_to(site).with_suffix('.md')} links to {link.geturl()}, which does not exist")
    return found


def main() -> int:
    """Returns 0 if every page is in the contents, and every link leads somewhere."""
    shutil.rmtree(WORK, ignore_errors=True)
    text, pages = summary()
    for page in pages:
        stage(page, pages)
    (WORK / "src" / "SUMMARY.md").write_text(text, "utf-8")
    (WORK / "book.toml").write_text(SETTINGS)
    subprocess.run([from_conda(MDBOOK) / "bin" / "mdbook", "build", WORK, "--dest-dir", SITE], check=True,
                   env=os.environ | {"MDBOOK_LOG": "warn"})
    faults = [f"{it.relative_to(ROOT)} is not in docs/README.md" for it in sorted(CONTENTS.parent.rglob("*.md")) if it not in pages]
    faults += broken(SITE, [SITE / it.relative_to(ROOT).with_suffix(".html") for it in pages])
    for fault in faults:
        print(f"site: {fault}", file=sys.stderr)
    print(f"site: {len(pages)} pages in {SITE.relative_to(ROOT)}/index.html, {len(faults)} faults")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
