"""Turns results into the rows of docs/benchmarks/growth.json, and into the table of growth.md."""

import json
import math

from growth.measuring import Result
from harness import lab, publishing

HEAD = ["scene", "sizes", "interface", "operation", "unit", "CPU in µs", "ratio", "limit", "memory in bytes", "ratio of memory"]
# A run replaces all that follows this line of its page.
FIGURES = "## Figures\n"


def _number(value: float | None) -> str:
    return "–" if value is None else f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def cells(result: Result) -> list[str]:
    """The cells of one row. A ratio or a time above its limit is bold."""
    row, usual, large = result.row, result.usual, result.large
    limits = [f"{row.ratio_max:g}"] * math.isfinite(row.ratio_max) + ([f"{row.micros_max:,.0f} µs"] if row.micros_max else [])
    memory_ratio = f"{large.memory_bytes / usual.memory_bytes:.1f}" if usual.memory_bytes and large.memory_bytes else "–"
    return [result.scene, " → ".join(f"{size:,}" for size in result.sizes), row.interface, row.what, row.unit,
            f"{_number(usual.micros)} → {_number(large.micros)}", f"**{result.ratio:.1f}**" if result.excess > 1 else f"{result.ratio:.1f}",
            ", ".join(limits) or "–", f"{_number(usual.memory_bytes)} → {_number(large.memory_bytes)}", memory_ratio]


def save(name: str, figures: str, table: publishing.Table, measured: str) -> None:
    """Puts the figures on the page with this name, and the table into its JSON file."""
    head, *rows = table
    page = publishing.PAGES / f"{name}.md"
    document = {"measured": measured, "results": [dict(zip(head, it, strict=True)) for it in rows]}
    page.with_suffix(".json").write_text(json.dumps(document, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")

    method = page.read_text(encoding="utf-8").partition(FIGURES)[0]
    page.write_text(f"{method}{FIGURES}\n{figures}\n[{name}.json]({name}.json) has the same figures.\n\n{measured}\n", encoding="utf-8")


def publish(found: list[Result]) -> None:
    """Saves a complete run, with a table for each scene."""
    rows = [cells(it) for it in found]
    figures = f"{sum(it.excess > 1 for it in found)} of {len(found)} rows are above their limits. Their ratios are bold.\n"
    for scene, sizes in dict.fromkeys((it[0], it[1]) for it in rows):
        table = lab.table([HEAD[2:], *(it[2:] for it in rows if it[0] == scene)])
        figures += f"\n### {scene[0].upper()}{scene[1:]}: {sizes}\n\n{table}"
    save("growth", figures, [HEAD, *rows], publishing.circumstances())
