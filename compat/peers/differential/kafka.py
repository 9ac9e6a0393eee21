"""Runs `java/Codec.java` against the classes of Apache Kafka; `tests/kafka.rs` calls it.

Owns: installing the jars and a Java compiler through the harness, and compiling the program when its source has changed.
The only argument is a file of messages. The program prints to standard output.
"""

import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))

from harness import cache, install  # noqa: E402

SOURCE = HERE / "java" / "Codec.java"


def compile_into(directory):
    """Compiles the program against Kafka's jars."""
    install.jdk()
    install.run("Kafka's codec, our program", ["javac", "-Xlint:all", "-Werror", "-cp", install.classpath(),
                                               "-d", str(directory), str(SOURCE)])


def main():
    """Installs what is missing, then replaces itself with the program."""
    install.kafka()
    classes = cache.Tool("kafka-codec", [SOURCE, install.KAFKA_POM], compile_into).ready()
    command = ["java", *install.JVM_OPTIONS, f"-Dlog4j2.configurationFile={install.LOG4J}",
               "-cp", f"{classes}:{install.classpath()}", "Codec", *sys.argv[1:]]
    sys.stdout.flush()
    os.execvp(command[0], command)


if __name__ == "__main__":
    try:
        main()
    except (install.CannotInstall, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"kafka.py: {error}")
