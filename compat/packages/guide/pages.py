"""Finds the commands in a Markdown page, and how to run them.

A fenced block of `sh`, `python`, `js` or `java` is a command. A comment on the line before it may say:

    <!-- not run: REASON -->            skip it, and list it with its reason
    <!-- runs on -->                    start it, and stop it at the end of the page
    <!-- runs on: waits for others -->  the same for a broker that gets ready only with those after it
    <!-- fails: N -->                   it must end with this exit code

Two comments stand alone, for what a reader does to the broker with that data directory:

    <!-- stop: DIR -->                  Ctrl-C
    <!-- kill: DIR -->                  its machine fails

A block of `output` shows what the command before it prints. There, `...` stands for any text within a line, and a line
of `...` for any number of lines. Other blocks are only for reading. Blocks and comments may be indented, as in the steps
of a numbered list. Does not run anything.
"""

import re

COMMANDS = ("sh", "python", "js", "java")
# Kinds that are only for reading. Any other kind is an error, so that a typo cannot hide a command.
FOR_READING = ("html", "text", "toml", "properties", "ini", "dockerfile", "json", "rust", "sql")

FENCE = re.compile(r"^```(\S*)\s*$")
ENDING = re.compile(r"^<!-- (stop|kill): (\S+) -->$")
NOTE = re.compile(r"^<!-- (not run|runs on|fails)(?:: (.+))? -->$")


class BadPage(Exception):
    """A mistake in a page; says where."""


class Block:
    """A fenced block."""

    def __init__(self, page, line, kind, text, note):
        self.page = page
        self.line = line
        self.kind = kind
        self.text = text
        self.not_run = None
        self.runs_on = False
        self.waits = False
        self.exit_code = 0
        self.output = None
        if note is None:
            return
        word, value = note
        if word == "not run":
            self.not_run = value
        elif word == "runs on":
            self.runs_on = True
            self.waits = value is not None
        else:
            self.exit_code = int(value)

    @property
    def where(self):
        """PAGE:LINE."""
        return f"{self.page}:{self.line}"


def blocks(name, text):
    """The commands of a page, each with the output that the page shows."""
    found = []
    note = None
    lines = iter(enumerate(text.splitlines(), 1))
    for number, indented in lines:
        line = indented.lstrip(" ")
        indent = " " * (len(indented) - len(line))
        ending = ENDING.match(line)
        if ending:
            found.append(Block(name, number, ending[1], ending[2], None))
            continue
        said = NOTE.match(line)
        if said:
            note = (said[1], said[2])
            if said[1] in ("not run", "fails") and not said[2]:
                raise BadPage(f"{name}:{number}: `{said[1]}` needs a reason or a number after it")
            continue
        fence = FENCE.match(line)
        if not fence:
            if line.strip():
                if note:
                    raise BadPage(f"{name}:{number}: no block follows this note")
            continue
        body = []
        for _, inner in lines:
            if inner.startswith(f"{indent}```"):
                break
            body.append(inner.removeprefix(indent))
        else:
            raise BadPage(f"{name}:{number}: this block has no end")
        kind = fence[1] or "text"
        content = "\n".join(body) + "\n"
        if kind in COMMANDS:
            found.append(Block(name, number, kind, content, note))
        elif kind == "output":
            if not found or found[-1].output is not None:
                raise BadPage(f"{name}:{number}: no command comes before this output")
            found[-1].output = content
        elif kind not in FOR_READING:
            raise BadPage(f"{name}:{number}: unknown kind of block: `{kind}`")
        elif note:
            raise BadPage(f"{name}:{number}: this note is before a block that is only for reading")
        note = None
    return found


def same(shown, printed):
    """Whether a command printed what the page shows; blank lines at the end and the width of columns do not count."""
    pattern = ""
    for line in shown.splitlines():
        if line == "...":
            pattern += r"(?:.*\n)*?"
        else:
            pattern += ".*".join(re.escape(part) for part in line.rstrip().split("...")) + r"[ \t]*\n"
    pattern = re.sub(r"(?:\\ ){2,}", " {2,}", pattern)
    return re.fullmatch(pattern, printed.rstrip() + "\n") is not None
