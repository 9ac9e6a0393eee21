"""Random pairs of Avro schemas. One is a mutation of the other, and few names exist, so that names often meet."""

import json
import random
from collections.abc import Iterator
from typing import Any

PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
NAMES = ["A", "B", "C", "D", "E", "F", "G", "H"]
SPACES = ["", "x", "y", "x.z"]
FIELDS = ["a", "b", "c", "d", "e", "f"]
SYMBOLS = ["P", "Q", "R", "S"]
LOGICAL: list[dict[str, Any]] = [
    *({"type": "int", "logicalType": it} for it in ("date", "time-millis", "timestamp-millis")),
    *({"type": "long", "logicalType": it} for it in ("time-micros", "timestamp-millis", "timestamp-micros", "timestamp-nanos",
                                                     "local-timestamp-millis", "unknown")),
    {"type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2},
    {"type": "bytes", "logicalType": "decimal", "precision": 2, "scale": 3},
    {"type": "string", "avro.java.string": "String"},
]
DEFAULTS: dict[str, list[Any]] = {
    "null": [None], "boolean": [True], "int": [0, -7], "long": [1, 2**40], "float": [1, 1.5], "double": [0, -2.5, "NaN"],
    "bytes": ["\u00ff"], "string": ["", "s"], "array": [[]], "map": [{}], "enum": SYMBOLS, "fixed": ["ab"], "record": [{}],
}
# What a careless author puts in the place of any value.
JUNK: list[Any] = [None, True, 0, -1, 1.0, 1.5, 2**31, 2**63, "", "1", "1.5", "a-b", "a b", "é", "A", "x.A", ".A", "x..A",
                   "A.", "a", "P", "int", "record", "error", "array", "union", "ignore", "DESCENDING", "Infinity", [], [[]],
                   [1], ["A"], ["a", "a"], ["int", "int"], {}, {"a": 1}, {"type": "int"}, {"type": "A"}]
KEYS = ["type", "name", "namespace", "doc", "default", "aliases", "order", "size", "items", "values", "symbols", "fields",
        "logicalType", "other"]

# A list or an object, and a position in it.
Place = tuple[Any, Any]


def places(holder: Any, key: Any) -> Iterator[Place]:
    """Every place that holds a type."""
    yield holder, key
    schema = holder[key]
    if isinstance(schema, list):
        for position in range(len(schema)):
            yield from places(schema, position)
    elif isinstance(schema, dict):
        for part in ("items", "values"):
            if part in schema:
                yield from places(schema, part)
        for field in schema.get("fields", []):
            yield from places(field, "type")


def word(schema: Any) -> str:
    """The kind of a type, or the name that it refers to."""
    return "union" if isinstance(schema, list) else str(schema["type"] if isinstance(schema, dict) else schema)


class Author:
    """Writes one question."""

    def __init__(self, seed: str) -> None:
        self.random = random.Random(seed)
        self.unused = self.random.sample(NAMES, len(NAMES))
        self.defined: list[str] = []

    def chance(self, share: float) -> bool:
        """True in this share of calls."""
        return self.random.random() < share

    def any_name(self) -> str:
        """A name with or without a namespace. It need not be defined."""
        name = self.random.choice(self.defined or NAMES).rpartition(".")[2]
        return self.random.choice(["", "", "", ".", "x.", "y."]) + name

    def schema(self, depth: int, space: str) -> Any:
        """A type that is valid most of the time."""
        kinds = ["primitive"] * 4 + ["logical", "reference", "reference", "enum", "enum", "fixed"]
        kind = self.random.choice(kinds + ["record", "record", "union", "union", "union", "array", "map"] * min(depth, 2))
        if kind == "reference" and self.defined:
            name = self.any_name() if self.chance(0.1) else self.random.choice(self.defined)
            return name.removeprefix(f"{space}.") if self.chance(0.5) and name.count(".") == space.count(".") + 1 else name
        if kind in ("record", "enum", "fixed"):
            return self.named(kind, depth, space)
        if kind == "union":
            branches = [self.schema(depth - 1, space) for _ in range(self.random.choice([0, 1, 2, 2, 2, 3, 3, 4]))]
            distinct = {it.get("name", word(it)) if isinstance(it, dict) else it: it for it in branches if word(it) != "union"}
            return list(distinct.values())
        if kind in ("array", "map"):
            return {"type": kind, "items" if kind == "array" else "values": self.schema(depth - 1, space)}
        return dict(self.random.choice(LOGICAL)) if kind == "logical" else self.random.choice(PRIMITIVES)

    def named(self, kind: str, depth: int, space: str) -> dict[str, Any]:
        """A record, an enum or a fixed type."""
        name = self.unused.pop() if self.unused and self.chance(0.97) else f"N{self.random.randrange(20)}"
        schema: dict[str, Any] = {"type": kind, "name": name}
        if self.chance(0.3):
            space = self.random.choice(SPACES)
            schema.update({"namespace": space} if self.chance(0.6) else {"name": f"{space}.{name}"})
        self.defined.append(f"{space}.{name}".lstrip("."))
        if self.chance(0.1):
            schema["aliases"] = [self.any_name()]
        if kind == "record":
            schema["fields"] = [self.field(it, depth - 1, space) for it in self.random.sample(FIELDS, self.random.randrange(5))]
        elif kind == "enum":
            schema["symbols"] = self.random.sample(SYMBOLS, self.random.randint(1, 3))
            if self.chance(0.3):
                schema["default"] = schema["symbols"][0]
        else:
            schema.update(self.random.choice([{"size": 0}, {"size": 2}, {"size": 2}, {"size": 16, "logicalType": "uuid"},
                                              {"size": 4, "logicalType": "decimal", "precision": 5, "scale": 1}]))
        return schema

    def field(self, name: str, depth: int, space: str) -> dict[str, Any]:
        """A field, sometimes with a default or an alias."""
        field = {"name": name, "type": self.schema(depth, space)}
        if self.chance(0.4):
            self.give_default(field)
        if self.chance(0.05):
            field["aliases"] = [self.random.choice(FIELDS)]
        return field

    def give_default(self, field: dict[str, Any]) -> None:
        """The default of a union is for any of its branches."""
        schema = self.random.choice(field["type"]) if word(field["type"]) == "union" and field["type"] else field["type"]
        if word(schema) in DEFAULTS and word(schema) != "record":
            field["default"] = self.random.choice(DEFAULTS[word(schema)])
        elif self.chance(0.15):
            field["default"] = self.random.choice([{}, {}, "P", {it: self.random.choice([None, 1, "s"]) for it in FIELDS}])

    def mutate(self, root: list[Any]) -> None:
        """Makes one change such as a new version has."""
        # A mutation can remove a definition, so new parts mostly refer to each other.
        if self.chance(0.7):
            self.defined.clear()
        holder, key = self.random.choice(list(places(root, 0)))
        schema = holder[key]
        if isinstance(schema, dict) and "name" in schema and self.chance(0.9):
            self.mutate_named(schema)
            return
        if isinstance(schema, list) and schema and self.chance(0.8):
            self.random.shuffle(schema)
            if self.chance(0.3):
                holder[key] = schema[0]
            elif self.chance(0.5):
                schema.pop()
            else:
                schema.append(self.schema(0, ""))
        elif self.chance(0.4) and word(schema) != "union" and (holder is root or isinstance(holder, dict)):
            holder[key] = self.random.sample([schema, self.schema(0, "")], 2)
        else:
            holder[key] = self.random.choice(PRIMITIVES[2:]) if self.chance(0.7) else self.schema(1, "")
        if isinstance(holder, dict) and self.chance(0.9):
            holder.pop("default", None)

    def mutate_named(self, schema: dict[str, Any]) -> None:
        """Changes the name or the body."""
        if self.chance(0.25):
            old = schema["name"]
            schema.update(self.random.choice([{"name": "Z"}, {"name": "y.Z"}, {"namespace": self.random.choice(SPACES)}]))
            if self.chance(0.7):
                schema["aliases"] = [self.random.choice(["", "", ".", "x."]) + old.lstrip(".")]
        elif schema["type"] == "fixed":
            schema["size"] += 1
        elif schema["type"] == "enum":
            schema["symbols"] = self.random.sample(SYMBOLS, self.random.randint(1, 4))
            schema.pop("default", None)
            if self.chance(0.4):
                schema["default"] = schema["symbols"][-1]
        else:
            self.mutate_fields(schema["fields"])

    def mutate_fields(self, fields: list[dict[str, Any]]) -> None:
        """Adds, removes, moves or renames a field, or changes its default."""
        name = self.random.choice([it for it in FIELDS if all(it != field["name"] for field in fields)] or FIELDS)
        change = self.random.choice(["add", "add", "remove", "rename", "default", "shuffle"]) if fields else "add"
        if change == "add":
            fields.insert(self.random.randint(0, len(fields)), self.field(name, 1, ""))
            return
        field = self.random.choice(fields)
        if change == "remove":
            fields.remove(field)
        elif change == "rename":
            field.update(name=name, aliases=[field["name"], *self.random.sample(FIELDS, self.random.randrange(2))])
        elif change == "shuffle":
            self.random.shuffle(fields)
        elif field.pop("default", None) is None:
            self.give_default(field)

    def spoil(self, root: list[Any]) -> None:
        """Makes one change that is often a mistake."""
        holder, key = self.random.choice(list(places(root, 0)))
        target = holder[key] if isinstance(holder[key], dict) and self.chance(0.7) else holder
        if isinstance(target, list):
            target[key] = self.random.choice(JUNK)
        elif self.chance(0.2):
            del target[self.random.choice(list(target))]
        else:
            target[self.random.choice(list(target) if self.chance(0.5) else KEYS)] = self.random.choice(JUNK)

    def question(self) -> dict[str, Any]:
        """The texts of a reader and a writer, and of the schemas that both can refer to."""
        imports = [json.dumps(self.named(self.random.choice(["record", "enum"]), 1, ""))] if self.chance(0.1) else []
        first = json.dumps(self.named("record", 3, "") if self.chance(0.7) else self.schema(3, ""))
        root = [json.loads(first)]
        for _ in range(self.random.choice([1, 1, 2, 3])):
            self.mutate(root)
        if self.chance(0.15):
            self.spoil(root)
        reader, writer = self.random.sample([first, json.dumps(root[0])], 2)
        return {"reader": reader, "writer": writer, "imports": imports}
