"""Compares our Avro code with Apache Avro's Java library on random pairs of schemas.

Both sides must agree on which texts are schemas, on how they print, and on whether the reader can read the writer.
We must also decode a payload that Java wrote, and encode its JSON again.
"""

import json
import re
import shutil
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from harness import install
from harness.cache import Tool
from peers.avro.generate import Author, places, word

HERE = Path(__file__).resolve().parent
# The shortest examples of each kind of difference that a run prints.
SHOWN_MAX = 3
# We report only so many breaks.
BREAKS_MAX = 20

Line = dict[str, Any]


def install_java(directory: Path) -> None:
    """Fetches the library, and compiles our program against it."""
    install.jdk()
    install.need("mvn", "maven")
    shutil.copy(HERE / "pom.xml", directory)
    install.jars("Apache Avro", directory)
    install.run("the Avro program", ["javac", "-proc:none", "-d", str(directory / "classes"), "-cp", f"{directory}/lib/*",
                                     str(HERE / "Verdicts.java")])


JAVA = Tool("avro", [HERE / "pom.xml", HERE / "Verdicts.java"], install_java)


def write(path: Path, questions: Iterable[Line]) -> Path:
    """Writes a line of JSON for each question."""
    with path.open("w") as out:
        out.writelines(json.dumps(it) + "\n" for it in questions)
    return path


def read(path: Path) -> Iterator[Line]:
    """The lines of JSON in a file."""
    with path.open(encoding="utf-8") as lines:
        yield from map(json.loads, lines)


def ask(command: list[str], questions: Path) -> Path:
    """Returns the file with the program's answers."""
    answers = questions.with_suffix(".answers")
    with questions.open() as source, answers.open("w") as sink:
        subprocess.run(command, stdin=source, stdout=sink, cwd=install.ROOT, check=True)
    return answers


def comparable(text: str) -> Any:
    """Java prints an alias without its leading dot. We keep the dot, so that the text parses to the same schema."""
    return json.loads(re.sub(r'"aliases":\[.*?]', lambda it: it[0].replace('".', '"'), text))


def has_choice(text: str) -> bool:
    """Whether a union has two branches besides null. Our JSON unwraps unions, so another branch may take the value."""
    return any(isinstance(holder[key], list) and sum(word(it) != "null" for it in holder[key]) > 1
               for holder, key in places([json.loads(text)], 0))


def difference(question: Line, java: Line, ours: Line) -> str | None:
    """The kind of the first difference between two answers."""
    for side in ("reader", "writer"):
        # Java accepts some names that mean another type in its own output. A registry stores that output, so we refuse.
        if ours[side] is None and java.get(f"{side}_is_stable") is False:
            return None
        if (java[side] is None) != (ours[side] is None):
            return "only Java refuses a schema" if java[side] is None else "only we refuse a schema"
        # Java prints imported types in full.
        if java[side] is not None and not question["imports"] and comparable(java[side]) != comparable(ours[side]):
            return "a schema prints differently"
    if bool(java.get("rules")) != bool(ours.get("rules")):
        return "the verdicts differ"
    # We also name the cause within a union's branch, so we may have more rules.
    if len(ours.get("rules", [])) < BREAKS_MAX and not set(java.get("rules", [])) <= set(ours.get("rules", [])):
        return "we miss a rule"
    if "misfit" in ours:
        return "we refuse a payload"
    if java.get("payload") != ours.get("payload") and not has_choice(java["writer"]):
        return "a payload changes"
    if ours.get("value") != ours.get("again"):
        return "a value changes"
    return None


def compare(pairs: int, seed: int) -> dict[str, int]:
    """Counts the differences of each kind, and prints their shortest examples."""
    directory = JAVA.ready()
    java_command = ["java", *install.JVM_OPTIONS, "-cp", f"{directory}/classes:{directory}/lib/*", "Verdicts"]
    our_command = ["cargo", "run", "--quiet", "--locked", "-p", "walser-schemas", "--example", "avro_verdicts"]
    started = time.monotonic()
    counts: Counter[str] = Counter()
    differences: dict[str, list[str]] = {}
    with tempfile.TemporaryDirectory() as folder:
        questions = write(Path(folder, "java"), (Author(f"{seed} {it}").question() for it in range(pairs)))
        javas = ask(java_command, questions)
        with_payloads = (it | {"payload": java.get("payload")} for it, java in zip(read(questions), read(javas), strict=True))
        answers = ask(our_command, write(Path(folder, "ours"), with_payloads))
        for question, java, ours in zip(read(questions), read(javas), read(answers), strict=True):
            counts["invalid" if "rules" not in java else "incompatible" if java["rules"] else "compatible"] += 1
            counts["refused by us alone"] += "rules" in java and "rules" not in ours
            counts["payloads"] += "payload" in java
            if kind := difference(question, java, ours):
                differences.setdefault(kind, []).append(f"  asked: {question}\n  Java:  {java}\n  we:    {ours}\n")
    for kind, examples in differences.items():
        print(f"{len(examples)} times, {kind}:", *sorted(examples, key=len)[:SHOWN_MAX], sep="\n")
    print(f"{pairs} pairs in {time.monotonic() - started:.0f} s:",
          ", ".join(f"{count} {what}" for what, count in sorted(counts.items())) + ",",
          f"{sum(map(len, differences.values()))} differences")
    return {kind: len(examples) for kind, examples in differences.items()}
