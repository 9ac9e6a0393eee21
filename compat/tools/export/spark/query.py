"""Prints the column `x` of each topic's directory as Spark reads it with its default settings, in the two ways of the guide."""

import json
import sys
from functools import reduce
from typing import Any

from pyspark.sql import SparkSession


def values(table: Any) -> list[str | None]:
    return [row[0] for row in table.orderBy("record_offset").selectExpr("cast(x as string)").collect()]


def main() -> None:
    settings = {"spark.driver.host": "127.0.0.1", "spark.driver.bindAddress": "127.0.0.1", "spark.ui.enabled": "false",
                "spark.sql.session.timeZone": "UTC", "spark.sql.shuffle.partitions": "1"}
    spark = SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()
    found = {}
    for folder in sys.argv[1:]:
        table = spark.read.parquet(folder)
        if len(table.inputFiles()) > 1:
            files = [spark.read.option("basePath", folder).parquet(it) for it in table.inputFiles()]
            table = reduce(lambda one, other: one.unionByName(other, allowMissingColumns=True), files)
        found[folder] = values(table)
    print(json.dumps(found))


if __name__ == "__main__":
    main()
